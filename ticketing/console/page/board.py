"""The steps of a long command: finished ones scroll away, while the current and the coming ones are redrawn."""

from __future__ import annotations

import time
from collections.abc import Sequence
from typing import TextIO

from rich.console import Console
from rich.live import Live
from rich.text import Text

from ticketing.advice import Prose, Selection, capitalized
from ticketing.console.numbers import duration
from ticketing.console.page.blocks import Block, Item, Verdict, detail
from ticketing.console.page.screen import Screen
from ticketing.console.text import Cell, Tone

_FRAMES_PER_S = 8
_TIMED_FROM_S = 1.0
"""A quicker step shows no time."""


class Board:
    """Draws on a terminal that has cursor control. It is redrawn by a thread of its own while a step runs."""

    def __init__(self, stream: TextIO, selection: Selection) -> None:
        self._stream, self._selection = stream, selection
        self._console = Console(file=stream, force_terminal=True, force_interactive=True, soft_wrap=True)
        self._live: Live | None = None
        self._began_s, self._used = 0.0, False
        self._messages: list[Prose] = []
        self.current = ""
        self.coming: Sequence[str] = ()
        self.status: Sequence[Prose] = ()
        """What the current step is waiting for."""
        self.requests: Sequence[Prose] = ()
        """What the operator must do. It stands below all steps."""

    def begin(self, step: str) -> None:
        """Finish the current step and start another. To begin the current step again changes nothing."""
        if step != self.current:
            self.end(Tone.GOOD)
            self.coming = [each for each in self.coming if each != step]
            self.current, self._began_s = step, time.monotonic()
        if self._live is None:
            self._live = Live(
                console=self._console,
                get_renderable=self._frame,
                refresh_per_second=_FRAMES_PER_S,
                transient=True,
                redirect_stdout=False,
                redirect_stderr=False,
            )
            self._live.start(refresh=True)
            self._console.show_cursor()  # A signal may end the process before it could restore the cursor.

    def end(self, tone: Tone, outcome: str = "") -> None:
        """Leave the current step on the screen, with the mark of `tone`, and stop drawing until the next one."""
        if self._live is not None:
            self._live.stop()
            self._live = None
        if self.current:
            self._print(
                self._step(Verdict(tone, self._title(outcome)), self.status if tone is Tone.BAD else ())
            )
        self.current, self.status, self._messages = "", (), []

    def close(self, tone: Tone) -> None:
        """End the current step, and set the steps apart from what follows."""
        self.end(tone)
        if self._used:
            self._console.line()

    def add_message(self, text: Prose) -> None:
        """Show a message below the current step. It stays there when the step ends."""
        if self.current:
            self._messages.append(text)
        else:
            self._print(Screen(self._stream, self._selection).render_message(text))

    def _print(self, lines: Sequence[str]) -> None:
        self._used = True
        self._console.print(Text.from_ansi("\n".join(lines)))

    def _step(self, title: Block, status: Sequence[Prose]) -> list[str]:
        screen = Screen(self._stream, self._selection)
        messages = [line for text in self._messages for line in screen.render_message(text, nested=True)]
        return [*screen.render([title]), *messages, *screen.render(map(detail, status))]

    def _title(self, outcome: str = "") -> list[Cell]:
        took_s = time.monotonic() - self._began_s
        took = f" ({duration(took_s * 1000)})" if took_s >= _TIMED_FROM_S else ""
        return [Cell(self.current + (f": {outcome}" if outcome else "")), Cell(took, Tone.DIM)]

    def _frame(self) -> Text:
        screen = Screen(self._stream, self._selection)
        spinner = screen.glyphs.spinner
        mark = spinner[int(time.monotonic() * _FRAMES_PER_S) % len(spinner)]
        lines = self._step(Item(Cell(f"{mark} ", Tone.BAR), self._title()), self.status)
        dot = Cell(f"{screen.glyphs.gone} ", Tone.DIM)
        lines += screen.render(Item(dot, Cell(step, Tone.DIM)) for step in self.coming)
        if requests := self.requests:
            lines += ["", *(line for text in requests for line in screen.render_message(capitalized(text)))]
        return Text.from_ansi("\n".join(lines), overflow="fold", no_wrap=False)
