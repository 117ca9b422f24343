"""The parts of a page. A page gives the verdict first, then the evidence, then the next command.

Blocks hold text and tones, never markup. This module is cheap to import, because every command does.
"""

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from ticketing.common.advice import (
    ERROR,
    HINT,
    NOTE,
    WARNING,
    Command,
    Label,
    Phrase,
    Prose,
    Selection,
    render,
)
from ticketing.operate.console.text import Cell, Line, Tone
from ticketing.operate.console.words import sentence

Words = Prose | Cell | Sequence[Cell]
"""Text to wrap. In prose, a `quoted command` is bold and never broken. Put keys and notes in a `Cell` instead."""

_TONES: dict[Label, Tone] = {ERROR: Tone.BAD, WARNING: Tone.WARN, HINT: Tone.BAR, NOTE: Tone.DIM}


class Verdict(NamedTuple):
    """A sentence after the mark of its tone: a tick for GOOD, `!` for WARN, a cross for BAD, and otherwise `-`."""

    tone: Tone
    text: Words


class Item(NamedTuple):
    """Text after a label, such as a time. Its further lines start below its first."""

    label: Cell
    text: Words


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

    def plain(self) -> tuple[list[str], list[list[str]]]:
        """Return the titles and the rows without tones, so that `result.table` can write the same table to a pipe."""
        rows = [[value if isinstance(value, str) else value.text for value in row] for row in self.rows]
        return [column.title for column in self.columns], rows


class Drawn(NamedTuple):
    """A line that is already fitted to the terminal, such as a row of the dashboard."""

    line: Line


Block = Verdict | Item | Command | Facts | Table | Drawn | Cell | Prose
"""A `Command` gets a line of its own, and is never cut or broken. A `Cell` or other prose is a paragraph.

An empty string is a blank line, unless it is first, last or repeated.
"""

Page = Iterable[Block]


def detail(text: Words) -> Item:
    """Return a paragraph that belongs to the verdict above it."""
    return Item(Cell("  "), text)


def done(text: Words, *details: Prose) -> list[Block]:
    """Return the page of a command that has done what it was asked."""
    return [Verdict(Tone.GOOD, text), *map(detail, details)]


def outcome(tone: Tone, lines: Iterable[Prose]) -> Page:
    """Return a page for plain lines, of which the first says what happened."""
    for index, line in enumerate(lines):
        yield detail(sentence(line)) if index else Verdict(tone, sentence(line))


def label_of(text: Prose) -> Label | None:
    """Return the label with which a message begins."""
    return next((part for part in Phrase(text).parts[:1] if isinstance(part, Label)), None)


def message(text: Prose, selection: Selection, *, as_sentence: bool = False) -> list[Block]:
    """Return the page for the first line of a message. An unquoted command at its end gets a line of its own."""
    label = label_of(text)
    *parts, last = Phrase(text).parts[bool(label) :] or [""]
    alone = isinstance(last, Command) and not last.quoted and "\n" not in str(text)
    words = render(Phrase(*parts, "" if alone else last), selection).partition("\n")[0].rstrip()
    first: Block = sentence(words) if as_sentence and words else words
    if label is not None:
        first = Item(Cell(str(label), _TONES[label]), words)
    return [first, last] if alone else [first]
