"""Builds `ticketing-server`. With TICKETING_COMPILE=1, mypyc compiles the modules that pyproject.toml lists."""

from __future__ import annotations

import ast
import os
import tempfile
from pathlib import Path

from setuptools import setup

PROJECT = Path(__file__).parent


def compiled_modules() -> list[str]:
    """Return the paths to compile, relative to the project root."""
    import tomllib  # An old Python must get through this file, so that pip can name the version that it needs.

    project = tomllib.loads((PROJECT / "pyproject.toml").read_text(encoding="utf-8"))
    paths: list[Path] = []
    for pattern in project["tool"]["ticketing"]["compiled"]:
        matches = sorted(PROJECT.glob(pattern))
        if not matches:
            raise FileNotFoundError(f"{pattern} matches no file: update tool.ticketing.compiled")
        paths += (path for path in matches if path.name != "__init__.py" and not _defines_structs(path))
    return [path.relative_to(PROJECT).as_posix() for path in paths]


def _defines_structs(path: Path) -> bool:
    # mypyc drops class keywords such as `array_like`, which would change a struct's encoding.
    classes = (node for node in ast.walk(ast.parse(path.read_bytes())) if isinstance(node, ast.ClassDef))
    return any(ast.unparse(base).rpartition(".")[2] == "Struct" for node in classes for base in node.bases)


if __name__ == "__main__":
    if os.environ.get("TICKETING_COMPILE") == "1":
        from mypyc.build import mypycify

        setup(ext_modules=mypycify(compiled_modules(), opt_level="2", debug_level="0"))
    else:
        # A build/ directory from before a `git pull` would add deleted modules to the wheel.
        with tempfile.TemporaryDirectory() as build:
            setup(options={"build": {"build_base": build}})
