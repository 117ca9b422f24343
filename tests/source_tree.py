"""The part of a checkout that `pip install .` needs. The allow list in `.dockerignore` is the only list of it."""

import shutil
from pathlib import Path

PROJECT = Path(__file__).parents[1]
SOURCES = tuple(
    line.removeprefix("!")
    for line in (PROJECT / ".dockerignore").read_text().splitlines()
    if line.startswith("!")
)


def copy_sources(target, *others):
    """Copy the sources, and other paths of the checkout, into `target`."""
    ignore = shutil.ignore_patterns("__pycache__", "build", "*.egg-info")
    for name in (*SOURCES, *others):
        (target / name).parent.mkdir(parents=True, exist_ok=True)
        if (PROJECT / name).is_dir():
            shutil.copytree(PROJECT / name, target / name, symlinks=True, ignore=ignore)
        else:
            shutil.copy(PROJECT / name, target / name)
