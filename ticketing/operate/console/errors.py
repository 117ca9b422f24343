"""Exit codes, and messages on standard error."""

import contextlib
import io
import os
import sys
from collections.abc import Callable, Iterator
from enum import IntEnum
from pathlib import Path
from typing import NamedTuple

from ticketing.common.advice import (
    ERROR,
    HINT,
    NO_SELECTION,
    WARNING,
    Prose,
    Selection,
    cmd,
    prose_of,
    render,
    screen_of,
)
from ticketing.common.inputs.problems import ConfigError, without_secrets
from ticketing.common.inputs.syslog import is_journal, with_priority
from ticketing.operate.api_client.errors import AdminError
lazy from ticketing.operate.console.page.screen import Screen


class Audience(NamedTuple):
    """Who reads the messages on standard error."""

    selection: Selection = NO_SELECTION
    as_json: bool = False
    write: Callable[[Prose], None] | None = None
    """Takes the messages while something else draws on the terminal."""


_audiences = [Audience()]


class ExitCode(IntEnum):
    """Exit codes; see docs/reference/exit-codes.md. A command run under a lock passes its own code through."""

    DONE = 0
    FAILURE = 1
    USAGE = 2
    """Invalid arguments or configuration."""
    NOT_ACQUIRED = 3
    """The wait timed out, or the key was held and `--wait` was 0."""
    BUSY = 4
    """The cluster refused the request because of a quota, a limit or the clock check."""
    INDETERMINATE = 5
    INSUFFICIENT_LEASE = 6
    UNREACHABLE = 7
    """No node responds, or no leader is serving."""
    REFUSED = 8
    """A token or certificate was rejected, or the token lacks the rights."""
    UNHEALTHY = 9
    """A health check failed."""
    NOTHING_HELD = 10
    LEASE_RAN_OUT = 11
    """The lease expired or the lock was lost while the command ran."""
    REMOVED = 12
    """The node was removed from the cluster."""
    START_AGAIN = 13
    """The node stopped for a restart and its supervisor should start it again."""
    TIMED_OUT = 124
    """The command reached `--max-time`. timeout(1) uses the same code."""
    NOT_EXECUTABLE = 126
    NOT_FOUND = 127
    INTERRUPTED = 130
    READER_GONE = 141
    """The reader closed the output pipe (128 + SIGPIPE)."""


class CommandFailed(Exception):  # noqa: N818
    """Ends a command with a message, an exit code and a hint about what to do next."""

    def __init__(self, message: Prose, code: int = ExitCode.FAILURE, *, hint: Prose = "") -> None:
        super().__init__(message)
        self.code = code
        self.hint = hint
        self.quiet = False
        """Print nothing on standard error."""
        self.kind = ExitCode(code).name.lower()
        """The error code in JSON output. `--fail-code` changes only `code`."""


def usage_error(message: Prose, *, hint: Prose = "") -> CommandFailed:
    """Return the failure for invalid arguments."""
    return CommandFailed(message, ExitCode.USAGE, hint=hint)


@contextlib.contextmanager
def addressing(new: Audience) -> Iterator[None]:
    """Write the messages inside this block for `new`."""
    _audiences.append(new)
    try:
        yield
    finally:
        _audiences.pop()


def audience() -> Audience:
    """Return who reads the messages now."""
    return _audiences[-1]


def say(text: Prose, level: str = "info", *, wrap: bool = True) -> None:
    """Print a message on standard error. `wrap` fits it to a terminal. A failure does not stop the command."""
    selection, _, write = audience()
    with contextlib.suppress(OSError, ValueError):
        if not _on_terminal():
            selection, wrap = selection.without_paths(), False
        if (hidden := without_secrets(plain := render(text, selection))) != plain:
            text = hidden
        if write is not None:
            write(text)
            return
        line = _fitted(text, selection) if wrap else render(text, selection)
        if level != "info" and is_journal(sys.stderr):
            line = with_priority(level, line)
        sys.stderr.write(line + "\n")  # One write, so that lines from several threads do not mix.
        sys.stderr.flush()


def person_reads() -> bool:
    """Return whether to add messages for people. A terminal merges both streams, so they would spoil JSON."""
    return not audience().as_json and _on_terminal()


def shown_path(path: Path) -> Path:
    """Return a path for a message. A person gets it relative to the working directory, if it is inside that."""
    with contextlib.suppress(ValueError, OSError):
        return path.relative_to(Path.cwd()) if person_reads() else path
    return path


def _on_terminal() -> bool:
    try:
        return sys.stderr.isatty()
    except AttributeError, ValueError:  # The stream is missing or closed.
        return False


def _fitted(text: Prose, selection: Selection) -> str:
    # `run` replaces the stream while it holds a lock, and then has no time to import rich.
    if not isinstance(sys.stderr, io.TextIOWrapper):
        return _unwrapped(text, selection)
    try:
        screen = Screen(sys.stderr, selection)
    except ModuleNotFoundError:  # The client's install has no rich.
        return _unwrapped(text, selection)
    return "\n".join(screen.render_message(text))


def _unwrapped(text: Prose, selection: Selection) -> str:
    words, *commands = screen_of(text)
    return "\n  ".join([render(words, selection), *(command.line(selection) for command in commands)])


def warn(text: Prose) -> None:
    """Print a warning on standard error."""
    say(WARNING + text, "warning")


def admin_failure(error: AdminError) -> CommandFailed:
    """Choose the exit code for a failed admin request."""
    code, hint = ExitCode.FAILURE, error.hint
    if error.refused:
        code = ExitCode.REFUSED
    elif error.code in ("unreachable", "not_an_admin_plane", "no_leader", "not_leader"):
        code, hint = ExitCode.UNREACHABLE, hint or "run " + cmd.STATUS + " to see which nodes are running"
    elif error.code == "indeterminate":
        code = ExitCode.INDETERMINATE
    return CommandFailed(prose_of(error), code, hint=hint)


def as_failure(error: BaseException) -> CommandFailed:
    """Convert any exception. The text of an unexpected one is left out, because it may contain a secret."""
    if isinstance(error, CommandFailed):
        return error
    if isinstance(error, AdminError):
        return admin_failure(error)
    if isinstance(error, ConfigError):
        return usage_error(prose_of(error), hint=error.hint)
    message = f"unexpected {type(error).__name__}"
    if isinstance(error, ImportError):
        message = str(error)  # It names only modules and files, and may say how to repair the install.
    if isinstance(error, OSError) and error.strerror:
        message = (f"{error.filename}: " if error.filename else "") + error.strerror.lower()
    return CommandFailed(message, hint="--debug shows a traceback")


def report_error(error: BaseException) -> int:
    """Print what failed and what to do next, and return the exit code."""
    failure = as_failure(error)
    if failure.quiet:
        return failure.code
    problems = map(str, error.problems) if isinstance(error, ConfigError) else [prose_of(failure)]
    for problem in problems:
        say(ERROR + problem, "error")
    if failure.hint:
        say(HINT + failure.hint, "error")
    return failure.code


def use_color(stream_is_terminal: bool) -> bool:
    """Return whether to use colour: on a capable terminal, unless `NO_COLOR` is set."""
    return stream_is_terminal and not os.environ.get("NO_COLOR") and os.environ.get("TERM") != "dumb"


def whole_number(text: str, option: str, low: int, high: int) -> int:
    """Parse an integer from `low` to `high`."""
    with contextlib.suppress(ValueError):
        if text.strip().isascii() and low <= int(text) <= high:
            return int(text)
    raise usage_error(f"{option} must be a whole number from {low} to {high}, not {text!r}")
