"""Print a command's result repeatedly, for `--watch`."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable
from typing import NoReturn

from ticketing.admin.errors import AdminError
from ticketing.advice import ERROR, prose_of
from ticketing.cli.context import Context
from ticketing.console.errors import CommandFailed, ExitCode, as_failure, say, usage_error, use_color
from ticketing.console.output import write_line
from ticketing.console.result import Result
from ticketing.inputs.values import parse_duration
from ticketing.units import MS

_CLEAR = "\x1b[H\x1b[2J"


def repeat(context: Context, fetch: Callable[[], Result], interval_s: float) -> NoReturn:
    """Print the result of `fetch` until the command is interrupted, also through outages.

    On a terminal each text report replaces the previous one.
    """
    clear = not context.json and use_color(sys.stdout.isatty())

    def begin() -> None:
        # This follows the fetch, which takes seconds during an outage, so the screen is never blank.
        if clear:
            write_line(f"{_CLEAR}every {interval_s:g} s; press Ctrl-C to stop")

    last_error = ""
    while True:
        try:
            result = fetch()
        except (AdminError, CommandFailed) as error:
            if as_failure(error).code != ExitCode.UNREACHABLE:
                raise
            begin()
            if clear or str(error) != last_error:
                say(ERROR + prose_of(error))
            last_error = str(error)
        else:
            begin()
            context.emit(result._replace(json={"time_ms": time.time_ns() // MS, **result.json}))
            last_error = ""
        time.sleep(interval_s)
        if not clear and not context.json:
            write_line()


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
