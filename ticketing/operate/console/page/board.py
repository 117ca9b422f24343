"""The steps of a long command: finished ones scroll away, while the current and the coming ones are redrawn.

On a shared terminal nothing is redrawn. A step that lasts is announced, and its news follow as lines of their own.
"""

import threading
import time
from collections.abc import Sequence
from typing import NamedTuple, TextIO

from ticketing.common.advice import Prose, Selection, capitalized
from ticketing.operate.console.numbers import duration
from ticketing.operate.console.ownership import Ownership
from ticketing.operate.console.page.blocks import Block, Item, Verdict, detail
from ticketing.operate.console.page.region import Region
from ticketing.operate.console.page.screen import Screen
from ticketing.operate.console.text import Cell, Tone

_FRAMES_PER_S = 8
_TIMED_FROM_S = 1.0
"""A quicker step shows no time, and is not announced on a shared terminal."""
_STATUS_EVERY_S = 5.0
"""A status can hold a countdown, which would fill a shared terminal."""


class _Appended(NamedTuple):
    """What a shared terminal was last told about the current step."""

    status: Sequence[Prose]
    requests: Sequence[Prose]
    at_s: float

    def is_news_after(self, last: _Appended) -> bool:
        status_is_due = self.status != last.status and self.at_s - last.at_s >= _STATUS_EVERY_S
        return status_is_due or self.requests != last.requests


class Board:
    """Draws on a terminal that has cursor control. A thread of its own keeps it current until `close`."""

    def __init__(self, stream: TextIO, selection: Selection, ownership: Ownership) -> None:
        self._stream, self._selection = stream, selection
        self._region = Region(stream, ownership)
        self._lock = threading.RLock()
        self._closed = threading.Event()
        self._began_s, self._used = 0.0, False
        self._messages: list[Prose] = []
        self._appended: _Appended | None = None
        self.current = ""
        self.coming: Sequence[str] = ()
        self.status: Sequence[Prose] = ()
        """What the current step is waiting for."""
        self.requests: Sequence[Prose] = ()
        """What the operator must do. It stands below all steps."""
        threading.Thread(target=self._keep_current, name="board", daemon=True).start()

    def begin(self, step: str) -> None:
        """Finish the current step and start another. To begin the current step again changes nothing."""
        with self._lock:
            if step != self.current:
                self.end(Tone.GOOD)
                self.coming = [each for each in self.coming if each != step]
                self.current, self._began_s = step, time.monotonic()
                self.refresh()

    def end(self, tone: Tone, outcome: str = "") -> None:
        """Leave the current step on the screen, with the mark of `tone`, and stop drawing until the next one."""
        with self._lock:
            if self.current:
                status = self.status if tone is Tone.BAD else ()
                self._print(self._step([Verdict(tone, self._title(outcome))], status))
            self.current, self.status, self._messages, self._appended = "", (), [], None

    def close(self, tone: Tone) -> None:
        """End the current step, and set the steps apart from what follows."""
        self._closed.set()
        self.end(tone)
        if self._used:
            self._print([""])

    def add_message(self, text: Prose) -> None:
        """Show a message below the current step. It stays there when the step ends."""
        with self._lock:
            if self.current:
                self._messages.append(text)
            else:
                self._print(self._screen().render_message(text))

    def refresh(self) -> None:
        """Show the current step as it is now."""
        with self._lock:
            if not self.current:
                return
            if self._region.redraws:
                self._region.draw(self._region.fitting_end(self._frame()))
            elif time.monotonic() - self._began_s >= _TIMED_FROM_S:
                self._append_news()

    def _keep_current(self) -> None:
        while not self._closed.wait(1 / _FRAMES_PER_S):
            self.refresh()

    def _append_news(self) -> None:
        last, now = self._appended, _Appended(self.status, self.requests, time.monotonic())
        if last and not self._messages and not now.is_news_after(last):
            return
        title = [] if last else [Item(Cell(f"{self._screen().glyphs.gone} ", Tone.BAR), Cell(self.current))]
        status = () if last and now.status == last.status else now.status
        self._print([*self._step(title, status), *self._request_lines(now.requests)])
        self._messages, self._appended = [], now

    def _print(self, lines: Sequence[str]) -> None:
        self._used = True
        self._region.draw(above=lines)

    def _screen(self) -> Screen:
        return Screen(self._stream, self._selection)  # The window may have been resized.

    def _step(self, title: Sequence[Block], status: Sequence[Prose]) -> list[str]:
        screen = self._screen()
        messages = [line for text in self._messages for line in screen.render_message(text, nested=True)]
        return [*screen.render(title), *messages, *screen.render(map(detail, status))]

    def _title(self, outcome: str = "") -> list[Cell]:
        took_s = time.monotonic() - self._began_s
        took = f" ({duration(took_s * 1000)})" if took_s >= _TIMED_FROM_S else ""
        return [Cell(self.current + (f": {outcome}" if outcome else "")), Cell(took, Tone.DIM)]

    def _request_lines(self, requests: Sequence[Prose]) -> list[str]:
        lines = [line for text in requests for line in self._screen().render_message(capitalized(text))]
        return ["", *lines] if lines else []

    def _frame(self) -> list[str]:
        screen = self._screen()
        spinner = screen.glyphs.spinner
        mark = spinner[int(time.monotonic() * _FRAMES_PER_S) % len(spinner)]
        lines = self._step([Item(Cell(f"{mark} ", Tone.BAR), self._title())], self.status)
        dot = Cell(f"{screen.glyphs.gone} ", Tone.DIM)
        lines += screen.render(Item(dot, Cell(step, Tone.DIM)) for step in self.coming)
        return lines + self._request_lines(self.requests)
