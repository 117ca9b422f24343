"""Print a command's result repeatedly, for `--watch`."""

from __future__ import annotations

import shutil
import sys
import time
from collections.abc import Callable
from typing import NoReturn

from ticketing.admin.errors import AdminError
from ticketing.advice import ERROR, prose_of
from ticketing.cli.context import Context
from ticketing.cli.watchdog import watchdog
from ticketing.console.errors import (
    CommandFailed,
    ExitCode,
    as_failure,
    audience,
    say,
    usage_error,
    use_color,
)
from ticketing.console.output import write_line
from ticketing.console.result import Result
from ticketing.inputs.values import parse_duration
from ticketing.units import MS

_CLEAR = "\x1b[H\x1b[2J"
_RESIZE_CHECK_S = 0.25


@watchdog()
def repeat(context: Context, fetch: Callable[[], Result], interval_s: float) -> NoReturn:
    """Print the result of `fetch` until the command is interrupted, also through outages.

    On a terminal each text report replaces the previous one.
    """
    clear = not context.json and use_color(sys.stdout.isatty())
    title = f"every {interval_s:g} s; press Ctrl-C to stop"
    last_error = ""
    while True:
        size = shutil.get_terminal_size()
        try:
            result = fetch()
        except (AdminError, CommandFailed) as error:
            if as_failure(error).code != ExitCode.UNREACHABLE:
                raise
            if clear:
                write_line(_CLEAR + title)
            if clear or str(error) != last_error:
                say(ERROR + prose_of(error))
            last_error = str(error)
        else:
            if clear:
                _draw(context, title, result)
            else:
                context.emit(result._replace(json={"time_ms": time.time_ns() // MS, **result.json}))
            last_error = ""
        if clear:
            due_s = time.monotonic() + interval_s
            while (left_s := due_s - time.monotonic()) > 0 and shutil.get_terminal_size() == size:
                time.sleep(min(left_s, _RESIZE_CHECK_S))
        else:
            time.sleep(interval_s)
            if not context.json:
                write_line()


def _draw(context: Context, title: str, result: Result) -> None:
    """Replace the screen. A page that is too long is cut, so that what matters most does not scroll away."""
    from ticketing.console.page.screen import Screen

    if result.page is not None:
        screen = Screen(sys.stdout, audience().selection, ascii_only=result.ascii_only)
        notes = [line for note in result.notes for line in screen.render_message(note.text)]
        lines = screen.render(result.page, wide=result.wide)
        lines = screen.cut(lines, beside=[title, *notes], keep_end=result.newest_last)
        result = result._replace(text=lines, page=None)
    # This follows the fetch, which takes seconds during an outage, so the screen is never blank.
    write_line(_CLEAR + title)
    context.emit(result)


def interval(text: str, low_s: float = 0.1, high_s: float = 3600) -> float:
    """Parse `--interval` and return seconds."""
    try:
        value = parse_duration(text)
    except ValueError as error:
        raise usage_error(f"--interval: {error}") from None
    if not low_s <= value <= high_s:
        limit = f"at least {low_s:g}" if value < low_s else f"at most {high_s:g}"
        raise usage_error(f"--interval must be {limit} seconds, not {text!r}")
    return value
