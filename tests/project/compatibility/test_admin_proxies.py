"""The admin client works behind HTTP proxies."""

import asyncio
import contextlib

import pytest

from ticketing import __version__
from ticketing.operate.api_client import client, names, transport
from ticketing.operate.api_client.client import AdminAccess, AdminClient

OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}"
IDLE = b"HTTP/1.1 408 Request Timeout\r\nConnection: close\r\nContent-Length: 0\r\n\r\n"
PATIENT_S = 60


@contextlib.asynccontextmanager
async def proxy(monkeypatch, *answers, tls="off"):
    """Stand in for every address. Yield a client, the requests' headers, and the client's side of each connection."""
    script, requests, readers, writers = iter(answers), [], [], []

    async def serve(reader, writer):
        writers.append(writer)
        with contextlib.suppress(asyncio.IncompleteReadError, OSError):
            while head := await reader.readuntil(b"\r\n\r\n"):
                requests.append(dict(line.split(": ", 1) for line in head.decode().splitlines()[1:-1]))
                writer.write(next(script))

    async def connect(*_):
        reader, writer = await asyncio.open_connection(*server.sockets[0].getsockname())
        readers.append(reader)
        return reader, writer

    monkeypatch.setattr(transport, "KEEPALIVE_S", 3600)
    monkeypatch.setattr(names, "open_connection", connect)
    monkeypatch.setattr(names, "prepare", lambda _: asyncio.sleep(0))
    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        try:
            async with AdminClient(AdminAccess((), "token", tls)) as admin:
                yield admin, requests, readers
        finally:
            for writer in writers:
                writer.close()


@pytest.mark.parametrize(
    ("address", "tls", "host"),
    [
        ("locks.example:443", "insecure-skip-verify", "locks.example"),
        ("locks.example:80", "insecure-skip-verify", "locks.example:80"),
        ("locks.example:80", "off", "locks.example"),
        ("locks.example:443", "off", "locks.example:443"),
        ("Locks.Example.:8080", "off", "locks.example:8080"),
        ("[::1]:80", "off", "[::1]"),
    ],
)
async def test_request_headers(monkeypatch, address, tls, host):
    async with proxy(monkeypatch, OK, tls=tls) as (admin, requests, _):
        await admin.call(address, "GET", "/x", timeout_s=PATIENT_S)
    assert requests == [
        {
            "Host": host,
            "User-Agent": f"ticketing/{__version__}",
            "Accept": "application/json",
            "Accept-Encoding": "identity",
            "Ticketing-Operator": client.operator(),
            "Authorization": "Bearer token",
        }
    ]


@pytest.mark.parametrize("unread", [IDLE, b"\r\n"], ids=["408", "stray bytes"])
async def test_a_connection_with_unread_bytes_is_not_reused(monkeypatch, unread):
    async with proxy(monkeypatch, OK, OK) as (admin, requests, readers):
        await admin.call("127.0.0.1:1", "GET", "/x", timeout_s=PATIENT_S)
        readers[0].feed_data(unread)
        assert await admin.call("127.0.0.1:1", "POST", "/x", timeout_s=PATIENT_S) == {}
    assert (len(requests), len(readers)) == (2, 2)


async def test_a_request_that_crosses_an_idle_timeout_is_sent_again(monkeypatch):
    async with proxy(monkeypatch, OK, IDLE, OK) as (admin, requests, readers):
        for _ in range(2):
            assert await admin.call("127.0.0.1:1", "POST", "/x", timeout_s=PATIENT_S) == {}
    assert (len(requests), len(readers)) == (3, 2)
