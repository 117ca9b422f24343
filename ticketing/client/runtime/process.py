"""What happens to the running brokers when the process forks or exits."""

from __future__ import annotations

import atexit
import contextlib
import threading

from ticketing.client.errors import caused_by_closing
from ticketing.client.runtime.runtime import running
from ticketing.client.system.reporter import flush_reports
from ticketing.client.system.threads import after_fork


def install_hooks() -> None:
    """Register the hooks for forks and for the exit. Call this once."""
    after_fork(_after_fork)
    atexit.register(_after_all_threads)
    # A `multiprocessing` child runs no `atexit` hook, but it does run this one.
    with contextlib.suppress(RuntimeError):  # a thread imports the client after the main thread has exited
        getattr(threading, "_register_atexit", atexit.register)(_after_main_thread)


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
