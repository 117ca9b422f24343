"""Styled text that is escaped, cut, padded and wrapped by terminal cells."""

import re
import unicodedata
from collections.abc import Sequence
from enum import Enum
from typing import NamedTuple

lazy from rich.cells import cell_len, chop_cells

from ticketing.operate.api_client.keys import display_key
from ticketing.protocol.fields import escaped

UNKNOWN = "-"

LEFT_TO_RIGHT_MARK = "\u200e"
"""An invisible character that ends a right-to-left run, so that the columns after a Hebrew key stay in place."""


class Tone(Enum):
    """The meaning of a piece of text. The theme chooses its style, and no meaning depends on color alone."""

    PLAIN = "plain"
    DIM = "dim"
    GOOD = "good"
    WARN = "warn"
    BAD = "bad"
    HEAD = "head"
    NAME = "name"
    BAR = "bar"
    CHANGED = "changed"


ANSI_STYLES = {
    Tone.DIM: ("default", "dim"),
    Tone.GOOD: ("green", ""),
    Tone.WARN: ("yellow", "bold"),
    Tone.BAD: ("red", "bold"),
    Tone.HEAD: ("default", "bold underline"),
    Tone.NAME: ("default", "bold"),
    Tone.BAR: ("cyan", ""),
    Tone.CHANGED: ("magenta", "bold"),
}
"""Each tone's colour and attributes in the terminal's own palette, which suits its background."""


class Cell(NamedTuple):
    """A piece of a line. Its text is already escaped."""

    text: str
    tone: Tone = Tone.PLAIN


Line = Sequence[Cell]


class Glyphs(NamedTuple):
    """The character set to draw with."""

    ascii: bool
    ellipsis: str
    up: str
    down: str
    alive: str
    gone: str
    bars: str
    """Increasing fill levels of one cell, ending with a full one."""
    empty: str
    sparks: str
    """Increasing heights of one cell."""
    plus_minus: str
    passed: str
    failed: str
    spinner: str

    def safe(self, text: str | None) -> str:
        """Escape untrusted text so that it cannot move the cursor or change the writing direction."""
        return self.drawable(escaped(text.encode("utf-8", "surrogatepass"))) if text else UNKNOWN

    def safe_key(self, key: str) -> str:
        """Like `safe`, but also distinguish the Unicode normalization forms of a key."""
        return self.drawable(display_key(key))

    def drawable(self, text: str) -> str:
        """Adapt escaped text to the character set, and keep right-to-left text in its place."""
        if self.ascii or text.isascii():
            return text.encode("ascii", "backslashreplace").decode()
        if any(unicodedata.bidirectional(char) in ("R", "AL", "AN") for char in text):
            return LEFT_TO_RIGHT_MARK + text + LEFT_TO_RIGHT_MARK
        return text


UNICODE = Glyphs(False, "…", "▲", "▼", "●", "○", "▏▎▍▌▋▊▉█", "░", "▁▂▃▄▅▆▇█", "±", "✓", "✗", "⠋⠙⠹⠸⠼⠴⠦⠧⠇⠏")
ASCII = Glyphs(True, "~", "^", "v", "*", "o", "#", ".", "_.:-=+*#", "+-", "+", "x", "-\\|/")


def width_of(text: str) -> int:
    """Return the width in terminal cells."""
    # Commands that print to a pipe must not wait for rich, and the table of `status` has a ± in its clock column.
    if text.replace("±", "+").isascii():
        return len(text)
    return cell_len(text)


def chop(text: str, width: int) -> list[str]:
    """Split `text` into pieces of at most `width` cells."""
    return chop_cells(text, width)


def fit(text: str, width: int, glyphs: Glyphs, *, right: bool = False, middle: bool = False) -> str:
    """Pad `text` to exactly `width` cells, or cut it with an ellipsis.

    `middle` keeps both ends, because related keys share a prefix and differ at the end.
    """
    if width <= 0:
        return ""
    length = width_of(text)
    if length > width:
        text = _cut(text, width, glyphs, middle)
        length = width_of(text)
    gap = " " * (width - length)
    return gap + text if right else text + gap


def _cut(text: str, width: int, glyphs: Glyphs, middle: bool) -> str:
    available = width - 1
    back = available // 2 if middle and available >= 6 else 0
    front = _head(text, available - back)
    mark = LEFT_TO_RIGHT_MARK if text.startswith(LEFT_TO_RIGHT_MARK) else ""
    return front + mark + glyphs.ellipsis + (_tail(text, back) if back else "")


def _head(text: str, width: int) -> str:
    """Return the longest prefix within `width` cells. Combining marks stay with their letter."""
    if text.isascii():
        return text[: max(0, width)]
    used = 0
    for index, char in enumerate(text):
        used += width_of(char)
        if used > width:
            return text[:index]
    return text


def _tail(text: str, width: int) -> str:
    """Return the longest suffix within `width` cells that does not start with a combining mark."""
    if text.isascii():
        return text[len(text) - width :] if width > 0 else ""
    used = 0
    start = len(text)
    for index in range(len(text) - 1, -1, -1):
        used += width_of(text[index])
        if used > width:
            break
        start = index
    while start < len(text) and unicodedata.combining(text[start]):
        start += 1
    return text[start:]


def plain(line: Line) -> str:
    """Return a line's text without styles or trailing spaces."""
    return "".join(cell.text for cell in line).rstrip()


def fit_line(line: Line, width: int, glyphs: Glyphs) -> list[Cell]:
    """Cut or pad a line to exactly `width` cells."""
    fitted: list[Cell] = []
    left = width
    for cell in line:
        if left <= 0:
            break
        length = width_of(cell.text)
        if length > left:
            fitted.append(Cell(fit(cell.text, left, glyphs), cell.tone))
            left = 0
        else:
            fitted.append(cell)
            left -= length
    if left > 0:
        fitted.append(Cell(" " * left))
    return fitted


def wrap(cell: Cell, width: int, label: Cell) -> list[Line]:
    """Wrap `cell` to `width`, indented after `label`. A `quoted command` stays on one line if it fits."""
    width = max(2, width - len(label.text))
    lines: list[str] = []
    for word in re.findall(r"`[^`]*`\S*|\S+", cell.text):
        if lines and width_of(f"{lines[-1]} {word}") <= width:
            lines[-1] += f" {word}"
        else:
            lines += chop(word, width)
    indent = Cell(" " * len(label.text))
    return [[indent if index else label, Cell(text, cell.tone)] for index, text in enumerate(lines)]
