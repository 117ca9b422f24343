"""Write results. No other module writes to standard output."""

from __future__ import annotations

import contextlib
import errno
import os
import sys
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any

from ticketing.cli.errors import CommandFailed
from ticketing.protocol.fields import escaped

_FIRST_MARK = "\u0300"
"""Every character below the first combining mark is one cell wide, so most tables avoid the slow import of rich."""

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


def write_json(value: Any) -> None:
    """Write one JSON object on one line, in ASCII so that it works in every locale."""
    import json

    write_line(json.dumps(value, ensure_ascii=True))


def write_table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> None:
    """Write aligned columns. Lines are never wrapped, because programs read them too."""
    table = [list(header), *(list(row) for row in rows)]
    widths = [max(_width(row[n]) for row in table) for n in range(len(header))]
    for row in table:
        cells = [cell + " " * (width - _width(cell)) for cell, width in zip(row, widths, strict=True)]
        write_line("  ".join(cells).rstrip())


def _width(text: str) -> int:
    """Return the width in terminal cells."""
    if max(text, default="") < _FIRST_MARK:
        return len(text)
    from rich.cells import cell_len

    return cell_len(text)


def printable(text: str) -> str:
    """Escape control characters in a key or name that somebody else chose."""
    return escaped(text.encode("utf-8", "surrogateescape"))


def _discard_output() -> None:
    """Redirect standard output to /dev/null, so that the interpreter's final flush does not fail again."""
    with Path(os.devnull).open("wb") as null, contextlib.suppress(OSError, ValueError):
        os.dup2(null.fileno(), sys.stdout.fileno())
