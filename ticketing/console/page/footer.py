"""Keep a page at the bottom of a terminal, while other lines scroll past above it."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Callable, Sequence
from typing import TextIO

from ticketing.advice import Prose, Selection
from ticketing.console.page.blocks import Block
from ticketing.console.page.screen import Screen


class Footer:
    """Any thread may call it. Unlike `Board`, it draws only on a change, so it leaves a half-typed answer alone."""

    def __init__(self, stream: TextIO, selection: Selection, owns_terminal: Callable[[], bool]) -> None:
        """While `owns_terminal` is false, a shell writes there too, so each page is printed once and never erased."""
        self._stream, self._selection, self._owns_terminal = stream, selection, owns_terminal
        self._lock = threading.Lock()
        self._page: Sequence[Block] = ()
        self._prompt = ""
        self._rows = 0
        """How far the top of the drawn page is above the cursor."""

    def show(self, page: Sequence[Block], prompt: str = "") -> None:
        """Replace the page. The cursor waits behind `prompt`."""
        with self._lock:
            if (page, prompt) != (self._page, self._prompt):
                self._page, self._prompt = page, prompt
                self._draw([], with_page=True)

    def leave(self) -> None:
        """Let the page scroll away. Call this when the user has pressed Enter, which moves the cursor."""
        with self._lock:
            self._page, self._prompt, self._rows = (), "", 0

    def add_message(self, text: Prose) -> None:
        """Print a message above the page."""
        self._add(self._screen().render_message(text))

    def add_log_line(self, line: str, *, dim: bool) -> None:
        """Print a line above the page without wrapping it."""
        self._add([self._screen().dimmed(line) if dim else line])

    def _add(self, lines: list[str]) -> None:
        with self._lock:
            self._draw(lines, with_page=self._owns_terminal())

    def _screen(self) -> Screen:
        return Screen(self._stream, self._selection)  # The window may have been resized.

    def _draw(self, above: list[str], *, with_page: bool) -> None:
        screen, owned = self._screen(), self._owns_terminal()
        erase = f"\r\x1b[{self._rows}A\x1b[J" if self._rows and owned else ""
        page = ["", *screen.render(self._page)] if self._page and with_page else []
        prompt = self._prompt if owned else ""
        self._rows = sum(map(screen.rows_of, [*page, prompt])) - 1 if owned else 0
        with contextlib.suppress(OSError, ValueError):  # The terminal has hung up.
            self._stream.write(erase + "\n".join([*above, *page, prompt]))
            self._stream.flush()
