"""Options that `token`, `cert` and `config push` share."""

from __future__ import annotations

import shlex
from pathlib import Path
from typing import Annotated

import typer

Dir = Annotated[
    Path | None,
    typer.Option(
        "--dir",
        "--config",
        metavar="DIR",
        help="A cluster or node directory. Default: . or ticketing-cluster.",
    ),
]
Finish = Annotated[
    bool, typer.Option("--finish", help="Applications have the new file: complete the paused rotation.")
]
NoPause = Annotated[
    bool, typer.Option("--yes", "-y", help="Do not pause. Applications with the old file cannot reconnect.")
]


def command_line(words: list[str], directory: Path | None) -> str:
    """Format a follow-up command that acts on the same directory."""
    return shlex.join(["ticketing", *words, *(("--dir", str(directory)) if directory else ())])
