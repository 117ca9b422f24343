"""The last lines of a terminal, which a live display replaces.

Invariant: only lines that this command wrote are erased, and only if nobody else can have written since.
"""

import contextlib
import os
from collections.abc import Sequence
from typing import TextIO

from rich.text import Text

from ticketing.operate.console.ownership import Ownership
from ticketing.operate.console.terminal import terminal_size

_UNKNOWN_SIZE = os.terminal_size((10_000, 10_000))
"""So large that no line counts as wrapped."""


class Region:
    """On a shared terminal it erases nothing, so callers should draw less often there. They also do the locking."""

    def __init__(self, stream: TextIO, ownership: Ownership) -> None:
        self._stream, self._ownership = stream, ownership
        self._erasable: Sequence[str] = ()
        """The lines of the last drawing, of which the last holds the cursor."""
        self._columns = 0
        self._suspensions = ownership.suspensions
        self._behind_prompt = False

    @property
    def redraws(self) -> bool:
        """Whether a drawing replaces the one before it."""
        return self._ownership.is_exclusive()

    @property
    def interrupted(self) -> bool:
        """Whether the command has been stopped since the last drawing."""
        return self._suspensions != self._ownership.suspensions

    def draw(self, lines: Sequence[str] = (), prompt: str = "", *, above: Sequence[str] = ()) -> None:
        """Replace the last drawing, or else append. The lines `above` stay, and the cursor waits behind `prompt`."""
        suspensions, redraws, columns = self._ownership.suspensions, self.redraws, self._size().columns
        if self.interrupted:
            self.leave()
        start = "\n" if self._behind_prompt else ""
        if redraws and any(self._erasable):
            # Only some terminals rewrap lines after a resize. Count at the larger width, to never erase too many rows.
            up = _rows(self._erasable, max(columns, self._columns)) - 1
            start = f"\r\x1b[{up}A\x1b[J" if up else "\r\x1b[J"
        self._erasable = [*lines, prompt] if redraws else ()
        self._columns, self._suspensions, self._behind_prompt = columns, suspensions, bool(prompt)
        with contextlib.suppress(OSError, ValueError):  # The terminal has hung up.
            self._stream.write(start + "\n".join([*above, *lines, prompt]))
            self._stream.flush()

    def leave(self) -> None:
        """Let the last drawing scroll away, because something else has moved the cursor to a new line."""
        self._erasable, self._behind_prompt = (), False

    def fitting_end(self, lines: Sequence[str]) -> Sequence[str]:
        """Return the last lines that fit on the screen. What scrolls off the top can no longer be erased."""
        columns, rows = self._size()
        while len(lines) > 1 and _rows(lines, columns) >= rows:
            lines = lines[1:]
        return lines

    def _size(self) -> os.terminal_size:
        """Ask the terminal and not `COLUMNS`. With too small a number, we would erase more rows than we drew."""
        size = terminal_size(self._stream)
        return size if all(size) else _UNKNOWN_SIZE


def _rows(lines: Sequence[str], columns: int) -> int:
    return sum(-(-Text.from_ansi(line).cell_len // columns) or 1 for line in lines)
