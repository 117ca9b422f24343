"""What a command returns, and how it is printed: as JSON, as plain text for a pipe, or as a page for a terminal."""

import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

from ticketing.common.advice import WARNING, Prose, render
from ticketing.operate.console.errors import CommandFailed, ExitCode, audience, say
from ticketing.operate.console.output import is_terminal, write_json, write_line
lazy from ticketing.operate.console.page.blocks import Page
lazy from ticketing.operate.console.page.screen import Screen
lazy from ticketing.operate.console.text import width_of

type _LazyPage = Page
"""A named tuple evaluates its annotations, but not an alias. The lock commands print no page."""


class Note(NamedTuple):
    """A line for standard error."""

    text: Prose
    level: str = "info"


Lines = Iterable[Prose | Note]
"""Plain text, in order: a `Note` goes to standard error, and the rest to standard output."""


class Result(NamedTuple):
    """The outcome of a command, in every output format."""

    json: Mapping[str, object]
    text: Prose | Lines
    """What a pipe gets, so scripts depend on it. A string is one line. A generator runs only if it is printed."""
    code: int = ExitCode.DONE
    notes: Sequence[Note] = ()
    """Printed after every format."""
    failure: CommandFailed | None = None
    """Raised after everything is printed, so its exit code replaces `code`."""
    page: _LazyPage | None = None
    """What a terminal gets instead of `text`. Omit it for output that people copy, such as a token or a file."""
    wide: bool = False
    """Show every column of the page's tables, and cut nothing."""
    ascii_only: bool = False
    """Draw the page with ASCII characters, whatever the terminal can show."""
    newest_last: bool = False
    """The page is a log, so `--watch` keeps its end if it does not fit."""


def print_result(result: Result, *, as_json: bool) -> None:
    """Print a result in the format that suits its reader. Its `code` and `failure` have no effect here."""
    if as_json:
        write_json(result.json)
    elif result.page is not None and is_terminal():
        screen = Screen(sys.stdout, audience().selection, ascii_only=result.ascii_only)
        for line in screen.render(result.page, wide=result.wide):
            write_line(line)
    else:
        _print(result.text)
    _print(result.notes)


def tell(lines: Iterable[str], page: Page) -> None:
    """Print evidence for a question on standard error: the page, with nothing cut, if that is a terminal."""
    if sys.stderr.isatty():
        lines = ["\n".join(Screen(sys.stderr, audience().selection).render(page, wide=True))]
    for line in lines:
        say(line)


def _print(lines: Prose | Lines) -> None:
    for line in [lines] if isinstance(lines, Prose) else lines:
        if isinstance(line, Note):
            say(line.text, line.level)
        else:
            write_line(render(line))


def warning(text: Prose) -> Note:
    """Return the line that `errors.warn` would print."""
    return Note(WARNING + text, "warning")


def table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> Iterator[str]:
    """Yield aligned columns. Lines are never wrapped, because programs read them too."""

    def padded(column: Sequence[str]) -> list[str]:
        if "".join(column).isascii():
            width = max(map(len, column))
            return [cell.ljust(width) for cell in column]
        widths = list(map(width_of, column))
        width = max(widths)
        return [cell + " " * (width - own) for cell, own in zip(column, widths, strict=True)]

    for cells in zip(*map(padded, zip(header, *rows, strict=True)), strict=True):
        yield "  ".join(cells).rstrip()
