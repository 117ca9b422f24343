"""Keep a page at the bottom of a terminal, while other lines scroll past above it."""

import threading
import time
from collections.abc import Sequence
from typing import TextIO

from ticketing.common.advice import Prose, Selection
from ticketing.operate.console.ownership import Ownership
from ticketing.operate.console.page.blocks import Block
from ticketing.operate.console.page.region import Region
from ticketing.operate.console.page.screen import Screen

_QUIET_S = 0.3
"""On a shared terminal, a page is repeated after this pause in the lines, and not after each of them."""


class Footer:
    """Any thread may call it. Unlike `Board`, it draws only on a change, so it leaves a half-typed answer alone.

    On a shared terminal, the lines follow the page. An open question is then always repeated. Another page is
    repeated once, because the change that it reports usually brings some lines with it.
    """

    def __init__(self, stream: TextIO, selection: Selection, ownership: Ownership) -> None:
        self._stream, self._selection = stream, selection
        self._region = Region(stream, ownership)
        self._lock = threading.Lock()
        self._page: Sequence[Block] = ()
        self._prompt = ""
        self._repeated = False
        self._buried_s: float | None = None
        """When the last line was printed below the page."""

    def show(self, page: Sequence[Block], prompt: str = "") -> None:
        """Replace the page. The cursor waits behind `prompt`. Call this regularly, also with the same page."""
        with self._lock:
            if (page, prompt) != (self._page, self._prompt):
                self._page, self._prompt, self._repeated = page, prompt, False
                self._draw([])
            elif (prompt or not self._repeated) and self._is_buried():
                self._repeated = True
                self._draw([])

    def leave(self) -> None:
        """Let the page scroll away. Call this when the user has pressed Enter, which moves the cursor."""
        with self._lock:
            self._page, self._prompt = (), ""
            self._region.leave()

    def add_message(self, text: Prose) -> None:
        """Print a message above the page."""
        self._add(self._screen().render_message(text))

    def add_log_line(self, line: str, *, dim: bool) -> None:
        """Print a line above the page without wrapping it."""
        self._add([self._screen().dimmed(line) if dim else line])

    def _add(self, lines: list[str]) -> None:
        with self._lock:
            if self._region.redraws:
                self._draw(lines)
            else:
                self._region.draw(above=lines)
                self._buried_s = time.monotonic()

    def _is_buried(self) -> bool:
        if self._buried_s is None:
            return self._region.interrupted
        return time.monotonic() - self._buried_s >= _QUIET_S

    def _screen(self) -> Screen:
        return Screen(self._stream, self._selection)  # The window may have been resized.

    def _draw(self, above: list[str]) -> None:
        page = ["", *self._screen().render(self._page)] if self._page else []
        self._region.draw(page, self._prompt, above=above)
        self._buried_s = None
