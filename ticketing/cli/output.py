"""Results, and the only place that writes to standard output."""

from __future__ import annotations

import errno
import os
import sys
from collections.abc import Iterable, Sequence
from typing import Any

from ticketing.cli.errors import CommandFailed
from ticketing.protocol.fields import escaped

FORMATS = ("text", "json")
_FIRST_MARK = "\u0300"
"""Before the first mark that combines every letter takes one cell. To know of the others takes longer to load than
most commands take.
"""


class OutputClosed(Exception):  # noqa: N818 - not an error of ours
    """Whoever read our output has closed the pipe: the command ends quietly."""


def write_line(text: str = "") -> None:
    """One line of a result, written at once; `OutputClosed` or `CommandFailed` where it cannot be."""
    try:
        sys.stdout.write(text + "\n")
        sys.stdout.flush()
    except OSError as error:
        silence()
        if error.errno == errno.EPIPE:
            raise OutputClosed from None
        raise unwritten(error) from None


def unwritten(error: OSError) -> CommandFailed:
    """Standard output cannot be written."""
    return CommandFailed(f"cannot write the result: {(error.strerror or str(error)).lower()}")


def write_json(value: Any) -> None:
    """One JSON object on one line, ASCII alone, so that any locale and any reader can take it."""
    import json

    write_line(json.dumps(value, ensure_ascii=True))


def write_table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> None:
    """Columns aligned by spaces. Never wrapped: lines are read by other programs too."""
    table = [list(header), *(list(row) for row in rows)]
    widths = [max(_width(row[n]) for row in table) for n in range(len(header))]
    for row in table:
        cells = [cell + " " * (width - _width(cell)) for cell, width in zip(row, widths, strict=True)]
        write_line("  ".join(cells).rstrip())


def _width(text: str) -> int:
    """In cells of a terminal: a Chinese letter takes two, a mark that combines none."""
    if max(text, default="") < _FIRST_MARK:
        return len(text)
    from rich.cells import cell_len

    return cell_len(text)


def printable(text: str) -> str:
    """A key or name of a user's for a person's eyes: what could move the cursor is escaped."""
    return escaped(text.encode("utf-8", "surrogateescape"))


def silence() -> None:
    """Standard output becomes a hole, so that the interpreter's flush at exit has nothing to complain of."""
    hole = os.open(os.devnull, os.O_WRONLY)
    try:
        os.dup2(hole, sys.stdout.fileno())
    except (OSError, ValueError):
        pass
    finally:
        os.close(hole)
