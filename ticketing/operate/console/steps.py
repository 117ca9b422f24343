"""Report the steps of a long command: as live progress on a terminal, and as plain lines anywhere else.

Each function takes both forms. `plain` goes to standard error when there is no live progress, so scripts depend on it.
"""

import contextlib
import os
import sys
from collections.abc import Iterator, Sequence

from ticketing.common.advice import Prose
from ticketing.operate.console import errors
from ticketing.operate.console.terminal import can_draw
from ticketing.operate.console.text import Tone
lazy from ticketing.operate.console.ownership import watch_ownership
lazy from ticketing.operate.console.page.board import Board

_board: Board | None = None


@contextlib.contextmanager
def showing(*, as_json: bool) -> Iterator[None]:
    """Show the steps inside this block live, if standard error is a terminal. A shared one is only appended to."""
    global _board  # noqa: PLW0603 - it describes the one standard error
    if as_json or not can_draw([sys.stderr], os.environ):
        yield
        return
    with watch_ownership(sys.stderr) as ownership:
        _board = board = Board(sys.stderr, errors.audience().selection, ownership)
        tone = Tone.BAD
        try:
            with errors.addressing(errors.audience()._replace(write=board.add_message)):
                yield
            tone = Tone.GOOD
        except KeyboardInterrupt:
            tone = Tone.WARN
            raise
        finally:
            _board = None
            board.close(tone)


def is_live() -> bool:
    """Return whether steps are shown live."""
    return _board is not None


def plan(coming: Sequence[str]) -> None:
    """List the steps that will follow, in the words that `begin` will get."""
    if _board is not None:
        _board.coming = coming


def begin(step: str, *, plain: str = "") -> None:
    """Start a step, which also finishes the one before it."""
    if _board is not None:
        _board.begin(step)
    elif plain:
        errors.say(plain)


def waiting(*status: Prose, plain: Prose = "") -> None:
    """Say what the current step is waiting for. This replaces what it said before."""
    if _board is not None:
        _board.status = status
    elif plain:
        errors.say(plain)


def request(*actions: Prose) -> None:
    """Keep what the operator must do at the end of the live progress. This replaces the last request."""
    if _board is not None:
        _board.requests = actions


def finish(outcome: str = "", *, plain: str = "") -> None:
    """Finish the current step, if there is one. Call this before asking the user a question."""
    if _board is not None:
        _board.end(Tone.GOOD, outcome)
    elif plain:
        errors.say(plain)


def abandon() -> None:
    """End the current step without a tick."""
    if _board is not None:
        _board.end(Tone.WARN)
