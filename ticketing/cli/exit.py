"""Turn a command's result or exception into an exit code."""

from __future__ import annotations

from collections.abc import Callable

from ticketing.cli.arguments import Invocation
from ticketing.cli.errors import ExitCode, report_error, say
from ticketing.cli.output import OutputClosed


def run_command(command: Callable[[Invocation], int | None], invocation: Invocation) -> int | None:
    """Run a command and report what it raises. Only `--debug` shows a traceback."""
    try:
        return command(invocation)
    except (OutputClosed, BrokenPipeError):
        return ExitCode.READER_GONE
    except Exception as error:
        if invocation.debug:
            import traceback

            say(traceback.format_exc().rstrip())
        return report_error(error)
