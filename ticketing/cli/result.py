"""What a command returns. `Context.emit` prints it."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

from ticketing.cli.errors import CommandFailed, ExitCode

_FIRST_MARK = "\u0300"
"""Every character below the first combining mark is one cell wide, so most tables avoid the slow import of rich."""


class Note(NamedTuple):
    """A line for standard error."""

    text: str
    level: str = "info"


Lines = Iterable[str | Note]
"""Text for people, in order: a string goes to standard output, and a `Note` to standard error."""


class Result(NamedTuple):
    """The outcome of a command, in both output formats."""

    json: Mapping[str, object]
    text: Lines
    """Printed instead of `json`. A string is one line. A generator does not run if the user asked for JSON."""
    code: int = ExitCode.DONE
    notes: Sequence[Note] = ()
    """Printed after either format."""
    failure: CommandFailed | None = None
    """Raised after everything is printed, so its exit code replaces `code`."""


def warning(text: str) -> Note:
    """Return the line that `errors.warn` would print."""
    return Note(f"warning: {text}", "warning")


def table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> Iterator[str]:
    """Yield aligned columns. Lines are never wrapped, because programs read them too."""
    lines = [list(header), *(list(row) for row in rows)]
    widths = [max(_width(row[n]) for row in lines) for n in range(len(header))]
    for row in lines:
        cells = [cell + " " * (width - _width(cell)) for cell, width in zip(row, widths, strict=True)]
        yield "  ".join(cells).rstrip()


def _width(text: str) -> int:
    """Return the width in terminal cells."""
    if max(text, default="") < _FIRST_MARK:
        return len(text)
    from rich.cells import cell_len

    return cell_len(text)
