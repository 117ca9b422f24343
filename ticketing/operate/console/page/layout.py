"""Fit a page to a width. Only a command or a path that is longer than a whole line may exceed it."""

import re
from collections.abc import Iterator, Sequence
from itertools import zip_longest

from ticketing.common.advice import NO_SELECTION, Command, NextStep, Prose, Selection, render
from ticketing.operate.console.columns import Span, fit_columns, overflow
from ticketing.operate.console.numbers import with_durations
from ticketing.operate.console.page.blocks import (
    WIDE,
    Block,
    Column,
    Drawn,
    Facts,
    Item,
    Page,
    State,
    Table,
    Verdict,
    Words,
)
from ticketing.operate.console.page.wrapping import prose_pieces, value_pieces, wrap_pieces
from ticketing.operate.console.text import Cell, Glyphs, Line, Tone, fit, width_of
from ticketing.operate.console.words import listed

PROSE_WIDTH_MAX = 100
"""Longer lines of prose are hard to read, however wide the terminal is."""

_GAP = "  "
_CONTROL = re.compile(r"[\x00-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069\ud800-\udfff]")
_BLANK: Line = ()


class Layout:
    """Turns blocks into lines. With `wide`, tables keep every column and every character."""

    def __init__(
        self, width: int, glyphs: Glyphs, selection: Selection = NO_SELECTION, *, wide: bool = False
    ) -> None:
        self._width, self._glyphs, self._selection, self._wide = width, glyphs, selection, wide

    def lines(self, page: Page) -> list[Line]:
        """Return the lines of a page."""
        lines: list[Line] = []
        for block in page:
            if block != "":
                lines += self._block(block)
            elif lines and lines[-1] is not _BLANK:
                lines.append(_BLANK)
        return lines[:-1] if lines and lines[-1] is _BLANK else lines

    def _block(self, block: Block) -> Sequence[Line]:
        match block:
            case Verdict(tone, text):
                marks = {Tone.GOOD: self._glyphs.passed, Tone.WARN: "!", Tone.BAD: self._glyphs.failed}
                return self._labelled(Cell(marks.get(tone, "-") + " ", tone), text)
            case Item(label, text):
                return self._labelled(self._safe(label), text)
            case Command():
                return [[Cell(_GAP), self._safe(Cell(block.line(self._selection), Tone.NAME))]]
            case NextStep():
                return self.lines(block.screen)
            case Facts(rows):
                return self._facts(rows, _GAP)
            case Table():
                return self._table(block)
            case Drawn(line):
                return [list(map(self._safe, line))]
            case _:
                return self._labelled(Cell(""), block)

    def _safe(self, cell: Cell) -> Cell:
        """Escape what a terminal would obey, even if the command forgot to."""
        text = _CONTROL.sub(lambda found: found[0].encode("unicode_escape").decode(), cell.text)
        return Cell(self._glyphs.drawable(text.replace("±", self._glyphs.plus_minus)), cell.tone)

    # --- prose

    def _labelled(self, label: Cell, text: Words, *, prose: bool = True) -> list[Line]:
        indent = width_of(label.text)
        lines = self._wrap(text, (min(self._width, PROSE_WIDTH_MAX) if prose else self._width) - indent)
        return [[Cell(" " * indent) if index else label, *line] for index, line in enumerate(lines)]

    def _facts(self, rows: Sequence[tuple[str, Words]], indent: str) -> list[Line]:
        shown = [
            (label, value) for label, value in rows if (value.text if isinstance(value, Cell) else value)
        ]
        width = max((len(label) for label, _ in shown), default=0)
        return [
            line
            for label, value in shown
            for line in self._labelled(Cell(indent + label.ljust(width) + _GAP, Tone.DIM), value, prose=False)
        ]

    def _wrap(self, text: Words, width: int) -> list[list[Cell]]:
        if isinstance(text, Prose):
            words = render(with_durations(text), self._selection)
            return wrap_pieces(prose_pieces(self._safe(Cell(words)).text), width)
        return wrap_pieces(value_pieces(map(self._safe, [text] if isinstance(text, Cell) else text)), width)

    # --- tables

    def _table(self, table: Table) -> list[Line]:
        values: dict[Column, list[Cell]] = {}
        for index, column in enumerate(table.columns):
            cells = [self._value(row[index]) for row in table.rows]
            if (self._wide or column.rank < WIDE) and any(cell.text for cell in cells):
                dotted = isinstance(table.rows[0][index], State)
                values[column._replace(title="  " * dotted + column.title)] = cells
        if not values:
            return []
        widths = self._widths(values)
        if widths is None:
            return self._records(values)
        rows = zip(*([Cell(column.title, Tone.HEAD), *values[column]] for column in widths), strict=True)
        return [*(line for row in rows for line in self._row(widths, row)), *self._omissions(values, widths)]

    def _omissions(self, values: dict[Column, list[Cell]], widths: dict[Column, int]) -> list[Line]:
        omitted = [column.title for column in values if column not in widths]
        cuttable = [column for column in widths if column.cut_to and not column.wraps]
        if any(width_of(cell.text) > widths[column] for column in cuttable for cell in values[column]):
            omitted.append("whole values")
        note = Cell(f"Add --wide to see {listed(omitted)}.", Tone.DIM)
        return self._labelled(Cell(""), note) if omitted else []

    def _value(self, value: str | Cell | State) -> Cell:
        if isinstance(value, State):
            dot = self._glyphs.gone if value.tone is Tone.BAD else self._glyphs.alive
            return Cell(f"{dot} {self._safe(Cell(value.text)).text}", value.tone)
        return self._safe(Cell(value) if isinstance(value, str) else value)

    def _widths(self, values: dict[Column, list[Cell]]) -> dict[Column, int] | None:
        """Choose the columns and their widths, or return None if the required ones do not fit."""
        spans: dict[Column, Span] = {}
        for column, cells in values.items():
            full = max(len(column.title), *(width_of(cell.text) for cell in cells))
            may_shrink = column.cut_to and (column.wraps or not self._wide)
            least = min(full, max(column.cut_to, len(column.title))) if may_shrink else full
            spans[column] = Span(least, full, 0 if self._wide else column.rank)
        widths = fit_columns(spans, self._width, len(_GAP))
        return None if overflow(widths, self._width, len(_GAP)) > 0 else widths

    def _row(self, widths: dict[Column, int], row: Sequence[Cell]) -> Iterator[Line]:
        stacks = [
            ["".join(piece.text for piece in line) for line in self._wrap(cell, width)]
            if column.wraps
            else [cell.text]
            for (column, width), cell in zip(widths.items(), row, strict=True)
        ]
        for texts in zip_longest(*stacks, fillvalue=""):
            line: list[Cell] = []
            for (column, width), cell, text in zip(widths.items(), row, texts, strict=True):
                padded = fit(text, width, self._glyphs, right=column.right, middle=True)
                before, shown, after = padded.partition(padded.strip(" ") or padded)
                line += [Cell(before), Cell(shown, cell.tone), Cell(after + _GAP)]
            yield line

    def _records(self, values: dict[Column, list[Cell]]) -> list[Line]:
        lines: list[Line] = []
        for row in zip(*values.values(), strict=True):
            facts = [(column.title.strip(), cell) for column, cell in zip(values, row, strict=True)]
            lines += [_BLANK, *self._facts(facts, "")]
        return lines[1:]
