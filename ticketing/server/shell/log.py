"""The node's log: one line per event, as text on a terminal and as JSON elsewhere.

Logging never blocks the event loop. A thread writes the lines, and a full queue drops and counts new ones.
"""

import contextlib
import json
import logging
import queue
import threading
import time
from collections.abc import Callable
from datetime import UTC, datetime
from logging.handlers import QueueHandler
from typing import TextIO

import msgspec

from ticketing.common.inputs.syslog import is_journal, with_priority
from ticketing.server.shell.log_text import describe

LEVELS = {"debug": 10, "info": 20, "warning": 30, "error": 40, "audit": 50}
BURST = 20
"""Lines of one event that may be logged at once. After that, the limit is one per second."""
EVENTS_MAX = 1_000
"""Distinct events that the rate limit tracks."""
BACKLOG_MAX = 10_000
"""Lines that may wait for the writer thread."""


class Log:
    """A structured logger, called from the loop's thread as `log(level, event, **fields)`."""

    def __init__(
        self,
        stream: TextIO,
        *,
        form: str = "auto",
        level: str = "info",
        place: str = "",
        clock_s: Callable[[], float] = time.monotonic,
    ) -> None:
        self._level = LEVELS[level]
        self._handler = _BackgroundHandler(stream)
        self._handler.addFilter(_RateLimit(clock_s))
        as_json = form == "json" or (form == "auto" and not stream.isatty())
        self._handler.setFormatter(_Formatter(place, as_json=as_json))
        self.on_audit: Callable[[str, dict[str, object]], None] | None = None
        """Receives the event and the JSON-ready fields of each audit line."""

    def __call__(self, level: str, event: str, **fields: object) -> None:
        """Log one line. Fields are written as given, so never pass a secret.

        `event` is a stable identifier for programs. A `message` field is a sentence for people. `log_text` words the
        text format.
        """
        if level == "audit" and self.on_audit is not None:
            self.on_audit(event, {name: _json_value(value) for name, value in fields.items()})
        if LEVELS[level] >= self._level:
            record = {"levelno": LEVELS[level], "levelname": level, "msg": event, "fields": fields}
            self._handler.handle(logging.makeLogRecord(record))

    def flush(self) -> None:
        """Wait up to one second for queued lines to be written."""
        self._handler.drain()

    def close(self) -> None:
        """Flush, then stop the writer thread."""
        self._handler.stop()


class _RateLimit:
    """A token bucket per event, so that one flood hides no other event. Errors and audit lines always pass."""

    def __init__(self, clock_s: Callable[[], float]) -> None:
        self._clock_s = clock_s
        self._buckets: dict[str, tuple[float, float, int]] = {}

    def filter(self, record: logging.LogRecord) -> bool:
        if record.levelno >= logging.ERROR:
            return True
        if len(self._buckets) > EVENTS_MAX:
            self._buckets.clear()
        now_s = self._clock_s()
        tokens, updated_s, suppressed = self._buckets.get(record.msg, (BURST, now_s, 0))
        tokens = min(BURST, tokens + now_s - updated_s)
        if tokens < 1:
            self._buckets[record.msg] = tokens, now_s, suppressed + 1
            return False
        self._buckets[record.msg] = tokens - 1, now_s, 0
        if suppressed:
            vars(record)["fields"]["held_back"] = suppressed
        return True


class _Formatter(logging.Formatter):
    def __init__(self, node_name: str, *, as_json: bool) -> None:
        super().__init__()
        self._node_name = node_name
        self._as_json = as_json

    def format(self, record: logging.LogRecord) -> str:
        fields, level = vars(record)["fields"], record.levelname
        when = datetime.fromtimestamp(record.created, UTC).strftime("%Y-%m-%dT%H:%M:%S.%f")[:-3] + "Z"
        if not self._as_json:
            return f"{when} {level:7} {_escape(describe(record.msg, fields, self._node_name))}"
        line: dict[str, object] = {
            "time": when,
            "level": level,
            "place": self._node_name,
            "event": record.msg,
        }
        for name, value in fields.items():
            # A field about another node must not overwrite the name of the node that logs it.
            line[name if line.get(name, value) == value else f"of_{name}"] = _json_value(value)
        text = msgspec.json.encode(line).decode()
        # JSON escapes only ASCII controls. A terminal also obeys others, and clients choose keys and names.
        return (
            text
            if text.isprintable()
            else "".join(c if c.isprintable() else json.dumps(c)[1:-1] for c in text)
        )


def _json_value(value: object) -> object:
    """Convert unknown types to strings, and also integers that JSON readers would round."""
    if isinstance(value, msgspec.Struct):
        return msgspec.to_builtins(value)
    if isinstance(value, list | tuple):
        return [_json_value(item) for item in value]
    exact = isinstance(value, float | str | None) or (isinstance(value, int) and abs(value) < 2**53)
    return value if exact else str(value)


def _escape(text: str) -> str:
    """Escape characters that could move the cursor or forge a log line."""
    return text if text.isprintable() else text.encode("unicode_escape").decode()


class _BackgroundHandler(QueueHandler):
    """A bounded queue and its writer thread.

    `QueueListener.stop` and `StreamHandler` (at exit) wait without a timeout. With them, a stderr pipe that
    nobody reads would keep a failed node from exiting.
    """

    def __init__(self, stream: TextIO) -> None:
        self._lines: queue.Queue[str | None] = queue.Queue()
        super().__init__(self._lines)
        self._dropped = 0
        self._to_journal = is_journal(stream)
        threading.Thread(target=self._write, args=(stream,), name="log", daemon=True).start()

    def prepare(self, record: logging.LogRecord) -> str:
        if self._dropped:
            vars(record)["fields"]["dropped_lines"], self._dropped = self._dropped, 0
        line = self.format(record)
        return (with_priority(record.levelname, line) if self._to_journal else line) + "\n"

    def emit(self, record: logging.LogRecord) -> None:
        if self._lines.qsize() < BACKLOG_MAX:
            super().emit(record)
        else:
            self._dropped += 1

    def drain(self) -> None:
        with self._lines.all_tasks_done:
            self._lines.all_tasks_done.wait_for(lambda: not self._lines.unfinished_tasks, 1.0)

    def stop(self) -> None:
        self.drain()
        self._lines.put(None)

    def _write(self, stream: TextIO) -> None:
        for line in iter(self._lines.get, None):
            with contextlib.suppress(OSError, ValueError):  # A node keeps serving without its stderr.
                stream.write(line)
                stream.flush()
            self._lines.task_done()
        self._lines.task_done()
