"""Write to standard output. No other module does."""

import contextlib
import errno
import io
import os
import sys
from pathlib import Path
from typing import Any
lazy import json

from ticketing.common.advice import render
from ticketing.operate.console.errors import CommandFailed
from ticketing.protocol.fields import escaped

lines_written = 0


class OutputClosed(Exception):  # noqa: N818
    """The reader closed the pipe. The command ends without a message."""


def write_line(text: str = "") -> None:
    """Write and flush one line. Raise `OutputClosed` or `CommandFailed` if that fails."""
    global lines_written  # noqa: PLW0603 - it describes the one standard output
    lines_written += 1
    try:
        sys.stdout.write(text + "\n")
        sys.stdout.flush()
    except OSError as error:
        _discard_output()
        if error.errno == errno.EPIPE:
            raise OutputClosed from None
        raise CommandFailed(f"cannot write the result: {(error.strerror or str(error)).lower()}") from None


def is_terminal() -> bool:
    """Return whether a person reads standard output."""
    return not getattr(sys.stdout, "closed", False) and sys.stdout.isatty()


def use_utf8() -> None:
    """Write UTF-8 from now on, whatever the locale, because the output is a file format."""
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(encoding="utf-8")


def write_json(value: Any) -> None:
    """Write one JSON object on one line, in ASCII so that it works in every locale. A `Phrase` becomes plain text."""
    write_line(json.dumps(value, ensure_ascii=True, default=render))


def printable(text: str) -> str:
    """Escape control characters in a key or name that somebody else chose."""
    return escaped(text.encode("utf-8", "surrogateescape"))


def _discard_output() -> None:
    """Redirect standard output to /dev/null, so that the interpreter's final flush does not fail again."""
    with Path(os.devnull).open("wb") as null, contextlib.suppress(OSError, ValueError):
        os.dup2(null.fileno(), sys.stdout.fileno())
