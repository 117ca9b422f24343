"""System requirements of the slow tests."""

from __future__ import annotations

import os
import shutil
import socket
from pathlib import Path

import pytest

_FAKETIME = (
    "/usr/lib/x86_64-linux-gnu/faketime/libfaketime.so.1",
    "/usr/lib/aarch64-linux-gnu/faketime/libfaketime.so.1",
    "/usr/lib/faketime/libfaketime.so.1",
    "/usr/lib64/faketime/libfaketime.so.1",
)


def missing(what: str) -> None:
    """Skip the test, or fail it if `TICKETING_TESTS_COMPLETE` is set."""
    if os.environ.get("TICKETING_TESTS_COMPLETE"):
        pytest.fail(what)
    pytest.skip(what)


def need_namespaces() -> None:
    """Require root and iproute2."""
    if os.geteuid() != 0:
        missing("network namespaces need root")
    if shutil.which("ip") is None:
        missing("network namespaces need the command `ip` (Debian: apt-get install iproute2)")


def need_second_loopback_address() -> None:
    """Skip the test unless 127.0.0.2 is local. On macOS, only 127.0.0.1 is."""
    try:
        socket.create_server(("127.0.0.2", 0)).close()
    except OSError:
        pytest.skip("the loopback interface has only one address")


def libfaketime() -> str:
    """Require libfaketime and return its path."""
    try:
        return faketime_library()
    except FileNotFoundError as error:
        missing(str(error))
        raise


def faketime_library() -> str:
    """Return the path of libfaketime, or raise `FileNotFoundError`."""
    for path in _FAKETIME:
        if Path(path).exists():
            return path
    raise FileNotFoundError("faked clocks need libfaketime (Debian: apt-get install faketime)")
