"""The parts of a page. A page gives the verdict first, then the evidence, then the next command.

Blocks hold text and tones, never markup. This module is cheap to import, because every command does.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple

from ticketing.console.text import Cell, Line, Tone
from ticketing.console.words import sentence

Words = str | Cell | Sequence[Cell]
"""Text to wrap. In a string, a `quoted command` is bold and never broken. Put keys and notes in a `Cell` instead."""

_LABELS = {"error": Tone.BAD, "warning": Tone.WARN, "hint": Tone.BAR, "note": Tone.DIM}
_LAST_COMMAND = re.compile(
    r"(?:^|: +)((?:TICKETING_CONFIG=\S+|ticketing|kubectl|helm|docker|systemctl|sudo|chmod|chown) [^`]*[^`.])$"
)


class Verdict(NamedTuple):
    """A sentence after the mark of its tone: a tick for GOOD, `!` for WARN, a cross for BAD, and otherwise `-`."""

    tone: Tone
    text: Words


class Item(NamedTuple):
    """Text after a label, such as a time. Its further lines start below its first."""

    label: Cell
    text: Words


class Command(NamedTuple):
    """A command to copy, on a line of its own. It is never cut or broken."""

    text: str


class Facts(NamedTuple):
    """Labelled values, one below the other. An empty value is left out."""

    rows: Sequence[tuple[str, Words]]


class Column(NamedTuple):
    """A column of a `Table`. One that is empty in every row is left out."""

    title: str
    rank: int = 0
    """If the table is too wide, the highest rank is dropped first. Rank 0 stays, and `WIDE` needs `--wide`."""
    right: bool = False
    cut_to: int = 0
    """The width down to which values may lose their middle. The default protects tokens and numbers."""
    wraps: bool = False
    """Continue a long value on the next lines instead of cutting it. `cut_to` is then the least width."""


WIDE = 100


class State(NamedTuple):
    """A table value after a dot, which is hollow if the tone is BAD."""

    text: str
    tone: Tone


class Table(NamedTuple):
    """Rows in aligned columns. If the columns that must stay do not fit, each row is shown as `Facts`."""

    columns: Sequence[Column]
    rows: Sequence[Sequence[str | Cell | State]]


class Drawn(NamedTuple):
    """A line that is already fitted to the terminal, such as a row of the dashboard."""

    line: Line


Block = Verdict | Item | Command | Facts | Table | Drawn | Cell | str
"""A `Cell` or a string is a paragraph. An empty string is a blank line, unless it is first, last or repeated."""

Page = Iterable[Block]


def detail(text: Words) -> Item:
    """Return a paragraph that belongs to the verdict above it."""
    return Item(Cell("  "), text)


def done(text: Words, *details: str) -> list[Block]:
    """Return the page of a command that has done what it was asked."""
    return [Verdict(Tone.GOOD, text), *map(detail, details)]


def outcome(tone: Tone, lines: Iterable[str]) -> Page:
    """Return a page for plain lines, of which the first says what happened."""
    for index, line in enumerate(map(sentence, lines)):
        yield detail(line) if index else Verdict(tone, line)


def reworded(page: Page, change: Callable[[str], str]) -> Page:
    """Apply `change` to the page's own prose and commands, but not to cells, which may hold keys and notes."""
    for block in page:
        if isinstance(block, str):
            yield change(block)
        elif isinstance(block, Verdict | Item | Command) and isinstance(block.text, str):
            yield block._replace(text=change(block.text))
        else:
            yield block


def message(text: str, *, as_sentence: bool = False) -> list[Block]:
    """Return the page for a line on standard error, such as `error: ...`. A command at its end gets its own line."""
    label, _, rest = text.partition(": ")
    if label not in _LABELS:
        return [sentence(part) if as_sentence and isinstance(part, str) else part for part in _advice(text)]
    first, *others = _advice(rest)
    return [
        Item(Cell(f"{label}: ", _LABELS[label]), first if isinstance(first, str) else f"`{rest}`"),
        *others,
    ]


def _advice(text: str) -> list[Block]:
    """Return a paragraph. If it ends in an unquoted command, that gets its own line, so that it is not broken."""
    found = _LAST_COMMAND.search(text)
    if found is None:
        return [text]
    return [*filter(None, [text[: found.start(1)].rstrip()]), Command(found[1])]
