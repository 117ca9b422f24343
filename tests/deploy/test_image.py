"""The Dockerfile and its pins. tests/deploy/lab builds the image, which fails if an indirect dependency has no pin."""

import re
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest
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


@pytest.mark.slow
def test_the_last_stage_compiles_the_standard_library(tmp_path):
    """The base image has no bytecode, and the image's user cannot write any."""
    stage = (PROJECT / "Dockerfile").read_text().rpartition("\nFROM ")[2].replace("\\\n", "")
    (command,) = re.findall(r"(?m)^RUN (.*compileall.*)", stage.partition("\nUSER ")[0])
    variables = {"PATH": str(Path(sys.executable).parent), "PYTHONPYCACHEPREFIX": str(tmp_path)}
    subprocess.run(["/bin/sh", "-c", command], env=variables | {"PYTHONDONTWRITEBYTECODE": "1"}, check=True)
    compiled = {path.name.partition(".")[0] for path in tmp_path.rglob("*.pyc")}
    assert {"ssl", "base_events", "dataclasses"} <= compiled
