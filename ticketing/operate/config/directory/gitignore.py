"""Keep new secrets out of `git add .`."""

import os
import re
from collections.abc import Iterable
from pathlib import Path

from ticketing.common.inputs.files import read_bytes
from ticketing.common.inputs.problems import ConfigError, config_error
from ticketing.common.paths import exists
from ticketing.operate.config.edit import replace_file

FILE = ".gitignore"
EVERYTHING = b"""\
# This directory holds secrets, so git ignores all of it.
# To version it on purpose, in a repository that is encrypted or restricted, replace * with state/ and node.log*
*
"""
"""For the root of a new directory. Below such a root it would hide files from someone who versions the directory."""
_SPECIAL = re.compile(rb"[\\*?[ ]")


def ignore(folder: Path, names: Iterable[str]) -> None:
    """Add some files of a folder to its `.gitignore`, and keep what that has.

    A failure raises `ConfigError` only in a git repository. Elsewhere, as in /tmp, the file may be another user's.
    """
    file = folder / FILE
    new = [b"/" + _SPECIAL.sub(rb"\\\g<0>", os.fsencode(name)) for name in names]
    try:
        lines = read_bytes(file).splitlines() if exists(file) else []
        if new := [line for line in new if line not in lines]:
            replace_file(file, b"\n".join([*lines, *new, b""]))
            file.chmod(0o644)
    except ConfigError as error:
        if new and any(exists(each / ".git") for each in (folder.resolve() / FILE).parents):
            problem = f"cannot hide a new secret from git: {error.problems[0].message}"
            hint = f"add {' and '.join(map(os.fsdecode, new))} to this file, or pass another --out"
            raise config_error(problem, file=file, hint=hint) from None
