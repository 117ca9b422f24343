"""What happens to the running brokers when the process forks or exits."""

from __future__ import annotations

import atexit
import contextlib
import threading
from typing import Protocol

from ticketing.client.errors import caused_by_closing
from ticketing.client.system.reporter import flush_reports
from ticketing.client.system.threads import after_fork


class Running(Protocol):
    """A broker's runtime."""

    @property
    def inherited(self) -> bool:
        """Whether this is a forked child's copy."""

    def disown(self) -> None:
        """Drop a forked child's copies of the sockets."""

    def prepare_for_exit(self) -> None:
        """Deliver queued releases when the main thread exits."""

    def close(self) -> None:
        """Shut down."""


running: set[Running] = set()
_inherited: list[Running] = []
"""The parent's runtimes, kept alive because their finalizers would modify selectors that the parent still uses."""


def inherit(runtime: Running) -> bool:
    """In a forked child, stop tracking a parent's runtime. Return False if it was not running."""
    if runtime not in running:
        return False
    running.discard(runtime)
    _inherited.append(runtime)
    return True


def _after_fork() -> None:
    for runtime in list(running):
        runtime.disown()


def _end_daemon_threads_quietly() -> None:
    """Hide the errors with which closing a broker at exit ends the daemon threads that use it.

    Python aborts if it freezes a daemon thread in the middle of printing a traceback.
    """
    report = threading.excepthook

    def report_other_errors(failure: threading.ExceptHookArgs) -> None:
        if not (failure.thread and failure.thread.daemon and caused_by_closing(failure.exc_value)):
            report(failure)

    threading.excepthook = report_other_errors


def _after_main_thread() -> None:
    _end_daemon_threads_quietly()
    for runtime in list(running):
        if not runtime.inherited:
            runtime.prepare_for_exit()
    flush_reports()


def _after_all_threads() -> None:
    for runtime in list(running):
        if not runtime.inherited:
            runtime.close()
    flush_reports()


after_fork(_after_fork)
atexit.register(_after_all_threads)
# A `multiprocessing` child runs no `atexit` hook, but it does run this one.
with contextlib.suppress(RuntimeError):  # a thread imports this module after the main thread has exited
    getattr(threading, "_register_atexit", atexit.register)(_after_main_thread)
