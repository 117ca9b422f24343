"""The pins of the image. tests/deploy/lab builds the image, which fails if an indirect dependency has no pin."""

import tomllib

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from tests.support.source_tree import PROJECT


def test_pins_satisfy_the_project():
    project = tomllib.loads((PROJECT / "pyproject.toml").read_text())
    lines = (PROJECT / "constraints.txt").read_text().splitlines()
    pairs = (line.split("==") for line in lines if not line.startswith("#"))
    pins = {canonicalize_name(name): version for name, version in pairs}
    for text in (*project["project"]["dependencies"], *project["build-system"]["requires"], "mypy"):
        wanted = Requirement(text)
        if wanted.marker and not wanted.marker.evaluate({"sys_platform": "linux"}):
            continue
        pin = pins.get(canonicalize_name(wanted.name))
        assert pin, f"{wanted.name} has no pin: run `make constraints`"
        assert pin in wanted.specifier, f"the pin {pin} does not satisfy {text}: run `make constraints`"
