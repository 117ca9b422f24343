"""Draw pages on a terminal with rich. Import this module only when there is a terminal, because rich loads slowly."""

import os
import shutil
from itertools import accumulate, takewhile
from typing import TextIO

from rich.color import ColorSystem
from rich.style import Style
lazy from rich.text import Text

from ticketing.common.advice import ERROR, WARNING, Prose, Selection, render, screen_of
from ticketing.operate.console.numbers import with_durations
from ticketing.operate.console.page.blocks import Page, label_of, message
from ticketing.operate.console.page.layout import Layout
from ticketing.operate.console.terminal import glyphs_for, has_ascii_locale, width_of_terminal
from ticketing.operate.console.text import ANSI_STYLES, Cell, Line, Tone

_STYLES = {
    tone: Style.parse(f"{attributes} {color}".removesuffix("default"))
    for tone, (color, attributes) in ANSI_STYLES.items()
}


class Screen:
    """A terminal's width, character set and use of colour. Commands on it are pointed at `selection`."""

    def __init__(self, stream: TextIO, selection: Selection, *, ascii_only: bool = False) -> None:
        self._selection = selection
        self.width = width_of_terminal(stream, os.environ)
        self.glyphs = glyphs_for(
            stream.encoding, os.environ, ascii_only=ascii_only or has_ascii_locale(os.environ)
        )
        self._styled = not os.environ.get("NO_COLOR") and os.environ.get("TERM") != "dumb"

    def render(self, page: Page, *, wide: bool = False) -> list[str]:
        """Return the lines to write, with their escape sequences."""
        return self._lines(page, self.width, wide=wide)

    def render_message(self, text: Prose, *, nested: bool = False) -> list[str]:
        """Wrap and colour a message. Text of several lines, or with an indent, is already laid out.

        A `nested` message belongs to the line above it, so it is indented and reads as a sentence.
        """
        indent = "  " * nested
        text, *commands = screen_of(text)
        text = with_durations(text)
        first, *others = render(text, self._selection).split("\n")
        if not first[:1].strip() or (others and label_of(text) not in (ERROR, WARNING)):
            lines = [first]
        else:
            lines = self._lines(message(text, self._selection, as_sentence=nested), self.width - len(indent))
        return [indent + line for line in (*lines, *others, *self.render(commands))]

    def dimmed(self, line: str) -> str:
        """Return a line in the tone of less important text."""
        return self._paint([Cell(line, Tone.DIM)])

    def rows_of(self, line: str) -> int:
        """Return how many rows a rendered line takes when the terminal wraps it."""
        return -(-Text.from_ansi(line).cell_len // self.width) or 1

    def cut(self, lines: list[str], *, beside: list[str], keep_end: bool) -> list[str]:
        """Return the rendered lines that fit on standard output's terminal, with `beside` and the cursor's row."""

        def fitting(room: int) -> int:
            heights = map(self.rows_of, reversed(lines) if keep_end else lines)
            return len(list(takewhile(lambda used: used <= room, accumulate(heights))))

        height = shutil.get_terminal_size((0, 0)).lines
        room = height - 1 - sum(map(self.rows_of, beside))
        if not height or fitting(room) == len(lines):
            return lines
        shown = max(1, fitting(room - 1))
        mark = f"{shown} of {len(lines)} lines; enlarge the window"[: self.width]
        return [mark, *lines[-shown:]] if keep_end else [*lines[:shown], mark]

    def _lines(self, page: Page, width: int, *, wide: bool = False) -> list[str]:
        return list(map(self._paint, Layout(width, self.glyphs, self._selection, wide=wide).lines(page)))

    def _paint(self, line: Line) -> str:
        return "".join(
            _STYLES[tone].render(text, color_system=ColorSystem.STANDARD)
            if self._styled and tone in _STYLES and text.strip()
            else text
            for text, tone in line
        ).rstrip(" ")
