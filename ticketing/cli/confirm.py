"""Ask for confirmation before an irreversible action."""

from __future__ import annotations

import sys

from ticketing.cli.errors import CommandFailed, say, usage_error


def confirm(question: str, *, yes: bool) -> None:
    """Return if the user confirms, and fail the command otherwise. Without a terminal it fails instead of waiting."""
    if yes:
        return
    say(question)
    if sys.stdin is None or not sys.stdin.isatty():
        raise usage_error(
            "cannot ask for confirmation because standard input is not a terminal",
            hint="add --yes to confirm",
        )
    say("Type yes to continue:")
    if sys.stdin.readline().strip().lower() not in ("y", "yes"):
        raise CommandFailed("not confirmed; the action was cancelled")
