"""Keep new secrets out of `git add .`."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable
from pathlib import Path

from ticketing.config.edit import replace_file
from ticketing.paths import exists

FILE = ".gitignore"
EVERYTHING = b"""\
# This directory holds secrets, so git ignores all of it.
# To version it on purpose, in a repository that is encrypted or restricted, replace * with state/ and node.log*
*
"""
"""For the root of a new directory. Below such a root it would hide files from someone who versions the directory."""
_SPECIAL = re.compile(rb"[\\*?[ ]")


def ignore(folder: Path, names: Iterable[str]) -> None:
    """Add some files of a folder to its `.gitignore`, and keep what that has. Raises `OSError`."""
    file = folder / FILE
    lines = file.read_bytes().splitlines() if exists(file) else []
    patterns = (b"/" + _SPECIAL.sub(rb"\\\g<0>", os.fsencode(name)) for name in names)
    if new := [line for line in patterns if line not in lines]:
        replace_file(file, b"\n".join([*lines, *new, b""]))
        file.chmod(0o644)
