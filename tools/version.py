"""Copy `ticketing.__version__` into the manifests and pages that cannot read it. `make docs` runs this."""

import re
from pathlib import Path

from ticketing import __version__

PROJECT = Path(__file__).parents[1]
VERSION = r"\d+\.\d+\.\d+"
_MAVEN = r"<artifactId>ticketing-\w+</artifactId>\s*<version>"
_STATUS_ROW = r"^● node-\d .* "
PLACES = {
    # An old Python cannot parse the package, and must still get as far as pip's check of `requires-python`.
    "pyproject.toml": r'^version = "',
    "clients/python/pyproject.toml": r'^version = "',
    "clients/rust/Cargo.*": r'name = "ticketing"\nversion = "',
    "tests/libraries/rust/shop/Cargo.lock": r'name = "ticketing"\nversion = "',
    "clients/typescript/package*.json": r'"name": "ticketing-client",\s*"version": "',
    "clients/jvm/pom.xml": _MAVEN,
    "clients/jvm/*/pom.xml": _MAVEN,
    "benchmarks/native/jvm/pom.xml": _MAVEN,
    "examples/service/java/*.xml": _MAVEN,
    "examples/shops/spring/*.xml": _MAVEN,
    "tests/libraries/jvm/shop/pom.xml": _MAVEN,
    "ticketing/deploy/chart/Chart.yaml": r"^(?:version|appVersion): ",
    "clients/jvm/README.md": _MAVEN,
    "clients/jvm/spring/README.md": _MAVEN,
    "docs/getting-started.md": f"{_STATUS_ROW}|^ticketing ",
    "docs/packages.md": r"`ticketing\S*-",
    "clients/rust/README.md": r'"ticketing-',
}
"""File patterns, each with a regular expression for the text before the version."""


def outdated() -> dict[Path, str]:
    """Return the new text of each file that names another version. Raise `LookupError` if a pattern finds nothing."""
    changes = {}
    for files, before in PLACES.items():
        for path in sorted(PROJECT.glob(files)) or [PROJECT / files]:
            text = path.read_text(encoding="utf-8")
            new, count = re.subn(f"({before}){VERSION}", rf"\g<1>{__version__}", text, flags=re.MULTILINE)
            if not count:
                raise LookupError(f"found no version in {path}: update PLACES in tools/version.py")
            if new != text:
                changes[path] = new
    return changes


if __name__ == "__main__":
    for path, text in outdated().items():
        path.write_text(text, encoding="utf-8")
        print(f"wrote version {__version__} to {path.relative_to(PROJECT)}")
