"""Invalid and excessive admin API requests, with and without the token."""

import asyncio
import time

from tests.processes.hostile.cases import STANDALONE, STANDALONE_TLS, THREE_TLS, Case, Target
from tests.processes.hostile.client_port import close
from tests.processes.hostile.connections import (
    SOURCES,
    RawConnection,
    RawTlsConnection,
    dial_all,
    dribble,
    for_seconds,
)
from tests.processes.hostile.tls_input import client_hello

OPERATOR_S = 10.0
"""The timeout for a valid request during a case."""
REFUSED_S = 1.0
"""The delay before the response to a wrong token."""
TRICKS = (
    "/v1/status",
    "//livez",
    "/livez/",
    "/livez%2f",
    "/livez/../v1/status",
    "/livez/..%2fv1/status",
    "/LIVEZ",
    "/livez;/v1/status",
    "/%2e/livez",
    "/v1/locks/..%2f..%2flivez",
    "/v1/locks/%00",
    "/v1/%ff%fe",
    "/metrics",
)


async def dial(target: Target, source: str = "127.0.0.1") -> RawConnection | RawTlsConnection:
    context = target.tls
    if context is None:
        return await RawConnection.dial(target.node.admin, source=source)
    return await RawTlsConnection.dial(target.node.admin, context, source=source)


async def request(target: Target, head: bytes, source: str = "127.0.0.1") -> bytes:
    """Send raw bytes and return the start of the response, or nothing if the connection closes."""
    connection = await dial(target, source)
    try:
        await connection.send(head)
        return await connection.read()
    finally:
        connection.close()


async def operator_is_served(target: Target) -> float:
    """Make a valid request and return its duration in seconds."""
    began = time.monotonic()
    async with asyncio.timeout(OPERATOR_S):
        await target.node.admin_request("GET", "/v1/status")
    return time.monotonic() - began


async def without_token(target: Target, seconds: float) -> str:
    def head(path: str, more: str = "") -> bytes:
        return f"GET {path} HTTP/1.1\r\nHost: x\r\n{more}Connection: close\r\n\r\n".encode()

    responses = await asyncio.gather(*(request(target, head(path)) for path in TRICKS))
    assert all(response.split()[1:2] == [b"401"] for response in responses), list(
        zip(TRICKS, responses, strict=True)
    )
    odd = b"GET /v1/status HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer \xff\xfe\r\nConnection: close\r\n\r\n"
    assert (await request(target, odd)).split()[1:2] == [b"401"]

    async def once(number: int) -> None:
        token = f"Authorization: Bearer {number:064x}\r\n"
        response = await request(target, head("/v1/status", token), SOURCES[number % len(SOURCES)])
        assert response.split()[1:2] in ([b"401"], []), response

    began = time.monotonic()
    tries = await for_seconds(seconds, 40, once)
    assert tries <= 40 * (int((time.monotonic() - began) / REFUSED_S) + 1), "a wrong token is answered late"
    took = await operator_is_served(target)
    return f"{len(TRICKS)} paths, {tries} wrong tokens in {seconds:g} s, an operator was answered in {took:.2f} s"


async def no_http(target: Target, _seconds: float) -> str:
    payloads = (
        b"\x00\x01garbage\r\n\r\n",
        b"GET / HTTP/9.9\r\n\r\n",
        b"GET /" + b"a" * 100_000,
        b"GET / HTTP/1.1\r\nHost: x\r\nX: " + b"a" * 100_000,
        b"GET / HTTP/1.1\r\n" + b"X: y\r\n" * 20_000,
        b"POST /v1/form HTTP/1.1\r\nHost: x\r\nContent-Length: -5\r\n\r\n",
        b"POST /v1/form HTTP/1.1\r\nHost: x\r\nContent-Length: 99999999999999\r\n\r\n" + b"x" * 200_000,
        b"POST /v1/form HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\nFFFFFFFFFFFFFFFFF\r\n",
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
    )
    responses = await asyncio.gather(*(request(target, payload) for payload in payloads * 3))
    assert not any(response.startswith(b"HTTP/1.1 200") for response in responses), responses
    return f"{len(responses)} malformed requests"


async def endless_input(target: Target, _seconds: float) -> str:
    """Send megabytes of non-HTTP data on almost every available connection at once."""
    connections = await asyncio.gather(*(dial(target) for _ in range(60)))
    await asyncio.gather(*(connection.send(b"\0" * 3_000_000) for connection in connections))
    took = await operator_is_served(target)
    for connection in connections:
        connection.close()
    return f"{len(connections)} times 3 MB, an operator was answered in {took:.2f} s"


async def with_token(target: Target, _seconds: float) -> str:
    """Send bodies that are too large, too deeply nested or out of range."""
    token = target.node.admin_token
    bearer = f"POST /v1/form HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {token}\r\nConnection: close\r\n"
    bodies = (
        b"x" * 65_537,
        b"[" * 60_000,
        b'{"first_token":' + b"[" * 60_000,
        b'{"first_token": ' + b"9" * 60_000 + b"}",
        b'{"first_token": 1e999}',
        b'{"first_token": -1}',
        b'{"reason": "\\ud800"}',
        b'{"reason": "\\u001b[2J"}',
        b"\xff\xfe",
    )
    for body in bodies:
        head = f"{bearer}Content-Length: {len(body)}\r\n\r\n".encode()
        response = await request(target, head + body)
        assert response.split()[1:2] in ([b"400"], [b"413"]), (body[:40], response)
    return f"{len(bodies)} bodies"


async def slow_requests(target: Target, _seconds: float) -> str:
    """Trickle bytes on more connections than the port allows."""
    connections = await dial_all(target.node.admin, 100, SOURCES)
    payload = client_hello(target) if target.tls is not None else b"GET /livez HTTP/1.1\r\nX: " + b"a" * 80
    tasks = [asyncio.create_task(dribble(connection, payload, 0.4)) for connection in connections]
    await asyncio.sleep(1)
    took = await operator_is_served(target)
    await asyncio.gather(*(connection.ended(15) for connection in connections))
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
    close(connections)
    return f"{len(connections)} connections, an operator was answered in {took:.2f} s"


async def stalled_tls(target: Target, _seconds: float) -> str:
    hello = client_hello(target)
    connections = await dial_all(target.node.admin, 100, SOURCES)
    for connection in connections:
        await connection.send(hello)
    took = await operator_is_served(target)
    close(connections)
    return f"{len(connections)} handshakes, an operator was answered in {took:.2f} s"


async def health_flood(target: Target, seconds: float) -> str:
    """Flood an unauthenticated route from 32 connections."""
    head = b"GET /readyz HTTP/1.1\r\nHost: x\r\n\r\n"
    connections = await asyncio.gather(*(dial(target) for _ in range(32)))

    async def once(number: int) -> None:
        await connections[number].send(head)
        assert await connections[number].read(), "ended"

    times = await for_seconds(seconds, len(connections), once)
    for connection in connections:
        connection.close()
    return f"{times} requests in {seconds:g} s"


async def events_never_read(target: Target, _seconds: float) -> str:
    head = f"GET /v1/events?after=0 HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {target.node.admin_token}\r\n\r\n"
    readers = await asyncio.gather(*(dial(target) for _ in range(20)))
    for reader in readers:
        await reader.send(head.encode())
    await asyncio.sleep(2)
    took = await operator_is_served(target)
    for reader in readers:
        reader.close()
    return f"20 readers that read nothing, an operator was answered in {took:.2f} s"


CASES = (
    Case("admin: without token", without_token, (STANDALONE, THREE_TLS), log="admin token refused"),
    Case("admin: no HTTP", no_http, (STANDALONE, STANDALONE_TLS), log="no HTTP request"),
    Case("admin: endless bytes", endless_input, (STANDALONE, STANDALONE_TLS), log="no HTTP request"),
    Case("admin: wrong bodies", with_token, (STANDALONE_TLS,)),
    Case("admin: slow requests", slow_requests, log="no admin request in time", waits=True),
    Case("admin: TLS that stalls", stalled_tls, (STANDALONE_TLS,), log="admin connection turned away"),
    Case("admin: health check flood", health_flood, (STANDALONE_TLS,)),
    Case("admin: events that are never read", events_never_read, (STANDALONE,)),
)
