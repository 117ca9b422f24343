"""Handles uncaught exceptions: a bug in the node stops the process, and anything else is logged."""

import mmap
import os
import traceback
from collections.abc import Callable
from typing import Any

from ticketing.server.shell.log import Log

EXIT_STATUS = 1
_RESERVE_BYTES = 4 * 1024 * 1024
"""Address space for the report of a `MemoryError`. Without any, logging fails or never returns."""
_ADMIN = "ticketing.server.admin"
_READ_ONLY = frozenset(
    f"ticketing.server.node.management.{name}" for name in ("history", "queries", "status")
)
"""Modules that only read state. A bug in them spoils one response but cannot corrupt the node."""


class ExceptionHandler:
    """The event loop's exception handler.

    After an exception in the node's own code its state cannot be trusted, so the process exits at once without a
    graceful shutdown. Exceptions in the admin API and its queries only cause a 500 response.
    """

    def __init__(self, log: Log, die: Callable[[int], None] = os._exit) -> None:
        self._log = log
        self._die = die
        self._reserve = mmap.mmap(-1, _RESERVE_BYTES, flags=mmap.MAP_PRIVATE)

    def __call__(self, _loop: object, context: dict[str, Any]) -> None:
        """Handle a call from `loop.call_exception_handler`."""
        self.report(context.get("exception"), str(context.get("message", "")))

    def report(self, error: BaseException | None, message: str) -> None:
        """Log an unexpected exception, and exit if it came from the node's own code."""
        if isinstance(error, MemoryError):
            self._reserve.close()
        if error is None or not is_fatal(error):
            self._log_bug(error, message)
            return
        try:
            if isinstance(error, MemoryError):  # Formatting its traceback would need more memory.
                reason = "out of memory; raise the process's memory limit, and start the node again"
            else:
                self._log_bug(error, message)
                reason = f"internal fault: {error!r}"
            self._log("error", "stopped", status=EXIT_STATUS, reason=reason)
            self._log.close()
        finally:
            self._die(EXIT_STATUS)

    def _log_bug(self, error: BaseException | None, message: str) -> None:
        text = "" if error is None else "".join(traceback.format_exception(error))
        self._log("error", "internal fault", message=f"Bug (internal fault): {message}", traceback=text)


def is_fatal(error: BaseException) -> bool:
    """Return whether the error may have passed through this package, apart from the admin API and its queries."""
    entry = error.__traceback__
    # Without memory, Python leaves frames out of a traceback, and those may be ours.
    suspect = isinstance(error, MemoryError)
    while entry is not None:
        name = str(entry.tb_frame.f_globals.get("__name__", ""))
        if name in _READ_ONLY:
            return False
        if name.startswith(_ADMIN):
            suspect = False
        elif name.startswith("ticketing."):
            return True
        entry = entry.tb_next
    return suspect
