"""Stalled and excessive TLS input on the client port."""

import asyncio
import ctypes
import ssl
lazy import _ssl

from tests.processes.hostile.cases import STANDALONE_TLS, THREE_TLS, TLS, Case, Target
from tests.processes.hostile.client_port import close
from tests.processes.hostile.connections import (
    SOURCES,
    RawConnection,
    RawTlsConnection,
    dial_all,
    for_seconds,
)
from ticketing.protocol.fields import split_address
from ticketing.server.shell.net.tls import TlsStream


def client_hello(target: Target) -> bytes:
    context = target.tls
    assert context is not None
    stream = TlsStream(context, dialled_host=split_address(target.node.client)[0])
    stream.advance(b"")
    return stream.outgoing()


async def stalled_handshakes(target: Target, _seconds: float) -> str:
    """Half of the clients stall after their hello, and half in the middle of it."""
    hello = client_hello(target)
    connections = await dial_all(target.node.client, 300, SOURCES[4:6])
    for number, connection in enumerate(connections):
        await connection.send(hello if number % 2 else hello[:100])
    session = await target.session()
    session.close()
    await asyncio.gather(*(connection.ended() for connection in connections))
    close(connections)
    return f"{len(connections)} handshakes; a client came in meanwhile"


async def hellos(target: Target, address: str, at_once: int, seconds: float) -> str:
    """Start and abandon handshakes, `at_once` at a time."""
    hello = client_hello(target)

    async def once(number: int) -> None:
        with await RawConnection.dial(address, source=SOURCES[number % len(SOURCES)]) as connection:
            await connection.send(hello)
            await connection.read(2)
            connection.reset()

    return f"{await for_seconds(seconds, at_once, once)} handshakes in {seconds:g} s"


async def handshake_flood(target: Target, seconds: float) -> str:
    return await hellos(target, target.node.client, 64, seconds)


async def endless_first_record(target: Target, _seconds: float) -> str:
    connections = await dial_all(target.node.client, 200, SOURCES[:2])
    payload = b"\x16\x03\x01\x40\x00" + bytes(250_000)
    await asyncio.gather(*(connection.send(payload, 2) for connection in connections))
    close(connections)
    return f"{len(connections)} times 250 kB"


async def key_updates(target: Target, _seconds: float) -> str:
    """TLS 1.3 allows unlimited key updates, and each costs the receiver tens of microseconds."""
    context = target.tls
    assert context is not None

    async def one(number: int) -> None:
        connection = await RawTlsConnection.dial(target.node.client, context, source=SOURCES[number % 4])
        try:
            await connection.line()
            await connection.plain.send(many_key_updates(connection.stream, 4_000), 3)
            await connection.ended()
        finally:
            connection.close()

    for _ in range(5):
        await asyncio.gather(*(one(number) for number in range(4)))
    return "20 connections with 4,000 key updates each"


def many_key_updates(stream: TlsStream, count: int) -> bytes:
    """Return the ciphertext of `count` key updates. Python's `ssl` has no API for them."""
    library = _openssl()
    inner: object = stream._object._sslobj  # type: ignore[attr-defined]
    # CPython's PySSLSocket starts with a two-word header and a weak reference, followed by the SSL pointer.
    pointer = ctypes.c_void_p.from_address(id(inner) + 3 * ctypes.sizeof(ctypes.c_void_p)).value
    for _ in range(count):
        assert library.SSL_key_update(ctypes.c_void_p(pointer), 1) == 1
        library.SSL_do_handshake(ctypes.c_void_p(pointer))
    return stream.outgoing()


def _openssl() -> ctypes.CDLL:
    return ctypes.CDLL(_ssl.__file__)


def can_update_keys() -> bool:
    """Return whether ctypes can reach a shared OpenSSL with TLS 1.3."""
    try:
        return ssl.HAS_TLSv1_3 and hasattr(_openssl(), "SSL_key_update")
    except ImportError, OSError, AttributeError:
        return False


CASES = (
    Case("tls: handshakes that stall", stalled_handshakes, TLS, log="handshake took too long", waits=True),
    Case("tls: a flood of handshakes", handshake_flood, (THREE_TLS,)),
    Case("tls: endless first record", endless_first_record, (STANDALONE_TLS,), log="not a TLS client"),
    *(
        (Case("tls: key updates", key_updates, (STANDALONE_TLS,), log="TLS with a client failed"),)
        if can_update_keys()
        else ()
    ),
)
