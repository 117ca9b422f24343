"""Exit codes, and messages on standard error."""

from __future__ import annotations

import contextlib
import io
import os
import re
import sys
from collections.abc import Callable, Iterator, Sequence
from enum import IntEnum

from ticketing.admin.errors import AdminError
from ticketing.inputs.problems import ConfigError
from ticketing.inputs.syslog import is_journal, with_priority

CONFIG_VARIABLE = "TICKETING_CONFIG"
ADDRS_VARIABLE = "TICKETING_ADDRS"
CONTEXT_VARIABLE = "TICKETING_CONTEXT"

_COMMAND = r"(?m)(?:^ *|`|: )ticketing (?=([^`\n]*))"
_NAMES_NO_CLUSTER = r"(?!.*--(?:config|dir|admin-config|context|help)\b|node start$|config check)"
"""A bare `node start` is for the node's own host, which has neither this machine's contexts nor its paths."""
_READS_FILES = r"(?:token|cert|config|deploy|node start)\b"
_CALLS_ADMIN_API = r"(?:status|doctor|clock|top|events|clients|locks|node|form|resize|support-bundle)\b"

_selection: dict[str, str] = {}
_as_json = False
_writers: list[Callable[[str], None]] = []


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

    def __init__(self, message: str, code: int = ExitCode.FAILURE, *, hint: str = "") -> None:
        super().__init__(message)
        self.code = code
        self.hint = hint
        self.quiet = False
        """Print nothing on standard error."""
        self.kind = ExitCode(code).name.lower()
        """The error code in JSON output. `--fail-code` changes only `code`."""


def usage_error(message: str, *, hint: str = "") -> CommandFailed:
    """Return the failure for invalid arguments."""
    return CommandFailed(message, ExitCode.USAGE, hint=hint)


def suggest_cluster(
    *,
    context: object = None,
    config: object = None,
    admin_config: object = None,
    addrs: Sequence[str] | None = None,
    finds_cluster: bool = True,
) -> None:
    """Repeat what selected the cluster in suggested commands from now on, or they could act on another cluster.

    `addrs` is None if the command has no `--addr`. The variables count too, because they may have been set for this one
    command, but not for a command that looks for no cluster, such as `init`.
    """
    global _selection  # noqa: PLW0603 - a process runs one command
    given = {"--context": context, "--config": None if context else config, "--admin-config": admin_config}
    if finds_cluster and not (context or config):
        # The variable stays a variable, because `node start` and `deploy` rank it below the local nodes.
        given[CONFIG_VARIABLE] = os.environ.get(CONFIG_VARIABLE)
    if (
        addrs is not None
        and not any(given.values())
        and (addrs or os.environ.get(ADDRS_VARIABLE, "").strip())
    ):
        # The suggested commands take no client address, so the user must say where that cluster's files are.
        given["--config"] = "CLUSTER_DIR"
    if finds_cluster and not any(given.values()):
        given["--context"] = os.environ.get(CONTEXT_VARIABLE)
    _selection = {flag: str(value) for flag, value in given.items() if value}


def with_cluster(text: str, *, terminal: bool = True) -> str:
    """Point the commands in a message at the selected cluster. A pipe gets no paths, because scripts match its text."""
    given = {flag: value for flag, value in _selection.items() if terminal or flag == "--context"}
    if not given:
        return text
    import shlex

    def with_options(found: re.Match[str]) -> str:
        options = dict(given)
        if not re.match(f"{_NAMES_NO_CLUSTER}(?:{_READS_FILES}|{_CALLS_ADMIN_API})", found[1]):
            return found[0]
        if re.match(_READS_FILES, found[1]) and (admin_config := options.pop("--admin-config", "")):
            options = options or {"--config": admin_config}
        path = options.pop(CONFIG_VARIABLE, "")
        variable = path and f"{CONFIG_VARIABLE}={shlex.quote(path)} "
        flags = "".join(f"{flag} {shlex.quote(value)} " for flag, value in options.items())
        return f"{found[0].removesuffix('ticketing ')}{variable}ticketing {flags}"

    return re.sub(_COMMAND, with_options, text)


def say(text: str, level: str = "info", *, wrap: bool = True) -> None:
    """Print a message on standard error. `wrap` fits it to a terminal. A failure does not stop the command."""
    text = with_cluster(text, terminal=_on_terminal())
    if level != "info" and is_journal(sys.stderr):
        text = with_priority(level, text)
    with contextlib.suppress(OSError, ValueError):
        if _writers:
            _writers[-1](text)
        else:
            # One write, so that lines from several threads do not mix.
            sys.stderr.write((_fitted(text) if wrap else text) + "\n")
            sys.stderr.flush()


def note_format(*, as_json: bool) -> None:
    """Record the output format of the command, for `person_reads`."""
    global _as_json  # noqa: PLW0603 - a process runs one command
    _as_json = as_json


def person_reads() -> bool:
    """Return whether to add messages for people. A terminal merges both streams, so they would spoil JSON."""
    return not _as_json and _on_terminal()


def _on_terminal() -> bool:
    try:
        return sys.stderr.isatty()
    except (AttributeError, ValueError):  # The stream is missing or closed.
        return False


def _fitted(text: str) -> str:
    # `run` replaces the stream while it holds a lock, and then has no time to import rich.
    if not (isinstance(sys.stderr, io.TextIOWrapper) and _on_terminal()):
        return text
    try:
        from ticketing.console.page.screen import Screen
    except ModuleNotFoundError:  # The client's install has no rich.
        return text
    return "\n".join(Screen(sys.stderr).render_message(text))


@contextlib.contextmanager
def written_by(write: Callable[[str], None]) -> Iterator[None]:
    """Hand all messages inside this block to `write`, which draws on standard error too."""
    _writers.append(write)
    try:
        yield
    finally:
        _writers.pop()


def warn(text: str) -> None:
    """Print a warning on standard error."""
    say(f"warning: {text}", "warning")


def admin_failure(error: AdminError) -> CommandFailed:
    """Choose the exit code for a failed admin request."""
    code, hint = ExitCode.FAILURE, error.hint
    if error.refused:
        code = ExitCode.REFUSED
    elif error.code in ("unreachable", "not_an_admin_plane", "no_leader", "not_leader"):
        code, hint = ExitCode.UNREACHABLE, hint or "run `ticketing status` to see which nodes are running"
    elif error.code == "indeterminate":
        code = ExitCode.INDETERMINATE
    return CommandFailed(str(error), code, hint=hint)


def as_failure(error: BaseException) -> CommandFailed:
    """Convert any exception. The text of an unexpected one is left out, because it may contain a secret."""
    if isinstance(error, CommandFailed):
        return error
    if isinstance(error, AdminError):
        return admin_failure(error)
    if isinstance(error, ConfigError):
        return usage_error("\n".join(map(str, error.problems)), hint=error.hint)
    message = f"unexpected {type(error).__name__}"
    if isinstance(error, OSError) and error.strerror:
        message = (f"{error.filename}: " if error.filename else "") + error.strerror.lower()
    return CommandFailed(message, hint="--debug shows a traceback")


def report_error(error: BaseException) -> int:
    """Print what failed and what to do next, and return the exit code."""
    failure = as_failure(error)
    if failure.quiet:
        return failure.code
    for problem in error.problems if isinstance(error, ConfigError) else [failure]:
        say(f"error: {problem}", "error")
    if failure.hint:
        say(f"hint: {failure.hint}", "error")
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
