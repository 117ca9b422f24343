"""Adapters that run aiohttp over `Connection` and `Log`, for the admin API and the gateway."""

import asyncio
import logging
import ssl
from collections.abc import Iterable
from typing import Any

from aiohttp.http_exceptions import HttpProcessingError

from ticketing.server.shell.log import Log
from ticketing.server.shell.net.connection import Connection, State


class HttpConnection(Connection):
    """A connection that can carry a `PlainTransport`."""

    __slots__ = ("tls_context",)

    tls_context: ssl.SSLContext | None
    """aiohttp uses this to detect HTTPS."""

    def set_reading(self, *, paused: bool) -> None:
        """Handle aiohttp's flow control."""


class PlainTransport(asyncio.Transport):
    """The transport that aiohttp sees. It carries decrypted bytes."""

    def __init__(self, connection: HttpConnection) -> None:
        super().__init__()
        self.connection = connection

    def write(self, data: bytes | bytearray | memoryview[Any]) -> None:  # noqa: D102
        self.connection.write(bytes(data))

    def writelines(self, list_of_data: Iterable[bytes | bytearray | memoryview[Any]]) -> None:  # noqa: D102
        self.connection.write(b"".join(list_of_data))

    def close(self) -> None:  # noqa: D102
        if not self.is_closing():
            self.connection.finish(b"")

    def abort(self) -> None:  # noqa: D102
        self.connection.abort()

    def is_closing(self) -> bool:  # noqa: D102
        return self.connection.state >= State.FINISHING

    def get_extra_info(self, name: str, default: Any = None) -> Any:  # noqa: D102
        transport = self.connection.transport
        if name == "sslcontext":
            return self.connection.tls_context
        return default if transport is None else transport.get_extra_info(name, default)

    def pause_reading(self) -> None:  # noqa: D102
        self.connection.set_reading(paused=True)

    def resume_reading(self) -> None:  # noqa: D102
        self.connection.set_reading(paused=False)

    def get_write_buffer_size(self) -> int:  # noqa: D102
        return self.connection.pending()


def http_log(log: Log, event: str) -> logging.Logger:
    """Return a logger that sends aiohttp's messages to `log` as `event`. Bad requests get no traceback."""
    logger = logging.Logger("ticketing.http", logging.WARNING)  # noqa: LOG001 - one logger per server
    logger.addHandler(_HttpLog(log, event))
    return logger


class _HttpLog(logging.Handler):
    def __init__(self, log: Log, event: str) -> None:
        super().__init__()
        self._log = log
        self._event = event

    def emit(self, record: logging.LogRecord) -> None:
        error = record.exc_info[1] if record.exc_info else None
        if isinstance(error, HttpProcessingError):
            remote = record.args[0] if isinstance(record.args, tuple) and record.args else ""
            lines = str(error.message).split("\n")
            self._log("warning", "no HTTP request", remote=str(remote), reason=lines[0][:80])
        else:
            self._log("warning", self._event, message=self.format(record))
