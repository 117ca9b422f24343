"""Misbehaving clients, before and after authentication."""

import asyncio
import contextlib
import random
import resource
import time

from tests.processes.hostile.cases import STANDALONE, STANDALONE_TLS, THREE, Case, Target, nonce_of
from tests.processes.hostile.connections import (
    SOURCES,
    RawConnection,
    RawTlsConnection,
    dial_all,
    dribble,
    for_seconds,
)
from tests.processes.hostile.probes import LogReader, descriptors
from tests.support.cluster import run_ticketing
from ticketing.protocol import frames
from ticketing.protocol.handshake import digest

HTTP = b"GET / HTTP/1.1\r\nHost: ticketing\r\n\r\n"
TLS_HELLO = bytes.fromhex("16030100c8010000c40303") + bytes(range(200))
OWNER = 1 << 63
REFUSED_S = 1.0
"""The delay before the response to a wrong token."""
REFUSALS_MAX = 64
"""The limit on pending delayed responses."""
USER_TIMEOUT_S = 9.0
"""TCP_USER_TIMEOUT of client connections."""


async def silent(target: Target, _seconds: float) -> str:
    connections = await dial_all(target.node.client, 200, SOURCES[:2])
    responses = await asyncio.gather(*(connection.ended() for connection in connections))
    if target.tls is None:
        assert any(response.endswith(b"Eauth_timeout\n") for response in responses), responses[:3]
    close(connections)
    return f"{len(connections)} connections, closed after 5 s"


async def byte_by_byte(target: Target, _seconds: float) -> str:
    connections = await dial_all(target.node.client, 60, SOURCES[2:3])
    payload = b"A" * 43 + b"\n" if target.tls is None else TLS_HELLO
    await asyncio.gather(*(dribble(connection, payload, 0.9) for connection in connections))
    await asyncio.gather(*(connection.ended(2) for connection in connections))
    close(connections)
    return f"{len(connections)} connections with a byte in 0.9 s, closed after 5 s"


async def half_open(target: Target, _seconds: float) -> str:
    """Close or reset in the middle of the handshake."""
    connections = await dial_all(target.node.client, 50, SOURCES[3:4])
    for number, connection in enumerate(connections):
        await connection.send(b"x")
        if number % 2:
            connection.reset()
        else:
            connection.close()
    return f"{len(connections)} connections"


async def giant_lines(target: Target, _seconds: float) -> str:
    async def one() -> None:
        with await RawConnection.dial(target.node.client, source=SOURCES[0]) as connection:
            await connection.send(b"A" * 1_000_000, 3)
            await connection.ended()

    await asyncio.gather(*(one() for _ in range(50)))
    return "50 lines of a megabyte"


async def oversized_authentication(target: Target, _seconds: float) -> str:
    """Send an oversized authentication line after TLS is complete."""

    async def one() -> None:
        connection = await target.client(source=SOURCES[0])
        try:
            await connection.send(b"A" * 1_000_000)
            await connection.ended()
        finally:
            connection.close()

    await asyncio.gather(*(one() for _ in range(20)))
    return "20 answers of a megabyte"


async def random_bytes(target: Target, _seconds: float) -> str:
    rng = random.Random(7)

    async def one(source: str) -> None:
        with await RawConnection.dial(target.node.client, source=source) as connection:
            await connection.send(rng.randbytes(rng.randrange(1, 5_000)) + b"\n" * 8)
            await connection.ended()

    await asyncio.gather(*(one(SOURCES[number % 4]) for number in range(150)))
    return "150 connections"


async def other_protocols(target: Target, _seconds: float) -> str:
    async def one(payload: bytes) -> bytes:
        with await RawConnection.dial(target.node.client) as connection:
            await connection.send(payload)
            return await connection.ended()

    spoken = [HTTP, b"SSH-2.0-x\r\n", TLS_HELLO if target.tls is None else b"H\n", b"TICKETING/1 x\n" * 30]
    responses = await asyncio.gather(*(one(payload) for payload in spoken))
    if target.tls is not None:
        assert not any(b"TICKETING" in response for response in responses), responses
    return "HTTP, SSH, TLS against plain, plain against TLS"


async def connection_flood(target: Target, seconds: float) -> str:
    async def once(number: int) -> None:
        connection = await RawConnection.dial(target.node.client, source=SOURCES[number % len(SOURCES)])
        if number % 2:
            connection.reset()
        else:
            connection.close()

    return f"{await for_seconds(seconds, 16, once)} connections in {seconds:g} s"


async def full_pool(target: Target, _seconds: float) -> str:
    """Fill the admission pool from three sources with trickling connections. Real clients must still get in."""
    connections = await dial_all(target.node.client, 700, SOURCES[:3])
    tasks = [asyncio.create_task(dribble(connection, b"A" * 40, 0.4)) for connection in connections]
    await asyncio.sleep(1.3)
    session = await target.session()
    session.close()
    other = await target.client(source=SOURCES[0])
    try:
        nonce_of(await other.line())
    finally:
        other.close()
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
    close(connections)
    return f"{len(connections)} connections; new clients were still admitted"


async def wrong_tokens(target: Target, seconds: float) -> str:
    """Responses are delayed and limited in number. Further connections close without one."""
    began, answered = time.monotonic(), 0

    async def once(number: int) -> None:
        nonlocal answered
        connection = await target.client(source=SOURCES[number % len(SOURCES)])
        try:
            payload = digest("wrong", nonce_of(await connection.line()))
            sent_at = time.monotonic()
            await connection.send(payload)
            response = await connection.ended()
            if target.tls is None and response:
                assert response == b"Eauth_failed\n"
                assert time.monotonic() - sent_at > 0.9 * REFUSED_S
                answered += sent_at - began < REFUSED_S / 2
        finally:
            connection.close()

    # On a slow machine, every TLS handshake of the flood can time out before it sends a token.
    with contextlib.suppress(OSError):
        await once(0)
    began, answered = time.monotonic(), 0
    tries = await for_seconds(seconds, 4 * REFUSALS_MAX, once)
    # Allow two batches: a preempted node may read some attempts after responding to the first batch.
    assert answered <= 2 * REFUSALS_MAX
    return f"{tries} tries in {seconds:g} s"


async def replayed_authentication(target: Target, _seconds: float) -> str:
    """Send a valid response to another connection's nonce."""
    first = await target.client()
    recorded = digest(target.node.client_token, nonce_of(await first.line()))
    first.close()

    async def replay() -> None:
        connection = await target.client()
        try:
            await connection.line()
            await connection.send(recorded)
            assert (await connection.line())[:1] != b"L"
        finally:
            connection.close()

    await asyncio.gather(*(replay() for _ in range(10)))
    return "10 times the answer to another nonce"


async def never_reads(target: Target, _seconds: float) -> str:
    sent_data = b"".join(frames.encode_release(7, b"k" * 100) for _ in range(1_000))
    log, began = LogReader(target.node.log), time.monotonic()

    async def one() -> None:
        session = await target.session(window=4_096)
        plain = session if isinstance(session, RawConnection) else session.plain
        try:
            while await session.send(sent_data, 20):
                pass
            assert plain.was_reset, "still open after 20 s in which nothing was read"
        finally:
            session.close()

    await asyncio.gather(*(one() for _ in range(4)))
    if not log.events()["slow consumer"]:
        # On a busy machine the TCP user timeout may fire before the write buffer fills.
        assert time.monotonic() - began > USER_TIMEOUT_S
    return "4 sessions that send requests and never read"


async def random_frames(target: Target, _seconds: float) -> str:
    rng = random.Random(11)

    async def one(payload: bytes) -> None:
        session = await target.session()
        try:
            await session.send(payload)
            await session.ended()
        finally:
            session.close()

    payload = [
        rng.choice(b"AQRCXHZ").to_bytes() + rng.randbytes(rng.randrange(200, 20_000)) + b"\xff\n"
        for _ in range(40)
    ]
    await asyncio.gather(*(one(frame) for frame in payload))
    return "40 sessions with random frames"


async def endless_requests(target: Target, _seconds: float) -> str:
    """Send an unterminated frame, an oversized key and an oversized client name."""
    payload = (
        b"Q" + b"7" * 1_000_000,
        frames.encode_q(0, 3, OWNER + (1 << 51), b"k" * 1_000_000),
        b"H" + b"n" * 1_000_000,
    )

    async def one(frame: bytes) -> None:
        session = await target.session()
        try:
            await session.send(frame)
            await session.ended()
        finally:
            session.close()

    await asyncio.gather(*(one(frame) for frame in payload * 10))
    return f"{len(payload) * 10} sessions with a line of a megabyte"


async def half_a_frame(target: Target, _seconds: float) -> str:
    """Trickle an incomplete frame. This is allowed and costs only a session slot."""
    sessions = [await target.session() for _ in range(20)]
    frame = frames.encode_q(0, 3, OWNER + (1 << 52), b"half a frame")[:-1]

    async def dribbled(session: RawConnection | RawTlsConnection) -> None:
        for number in range(10):
            await session.send(frame[number : number + 1])
            await asyncio.sleep(0.2)

    await asyncio.gather(*(dribbled(session) for session in sessions))
    for session in sessions:
        session.close()
    return f"{len(sessions)} sessions with a byte in 0.2 s, never a whole frame"


async def flood_of_requests(target: Target, seconds: float) -> str:
    """Send ineffective releases, cancels and extensions, and try-acquires, as fast as the node reads."""
    sent = 0

    async def one(number: int) -> None:
        nonlocal sent
        session = await target.session()
        until = asyncio.get_running_loop().time() + seconds
        keys = [b"flood/%d/%d" % (number, key) for key in range(200)]
        sent_data = b"".join(
            frames.encode_release(9, key)
            + frames.encode_cancel(OWNER + number * 1000 + index, key)
            + frames.encode_extend(9, 5, key)
            + frames.encode_q(0, 1, OWNER + (1 << 40) + number * 1000 + index, key)
            for index, key in enumerate(keys)
        )
        reading = asyncio.create_task(session.ended(60))
        try:
            while asyncio.get_running_loop().time() < until and await session.send(sent_data):
                sent += 800
        finally:
            session.close()
            reading.cancel()
            await asyncio.gather(reading, return_exceptions=True)

    await asyncio.gather(*(one(number) for number in range(4)))
    return f"{sent} requests in {seconds:g} s"


async def flood_on_one_key(target: Target, seconds: float) -> str:
    """Extend one held key and cancel unknown owners as fast as the node reads."""
    sent = 0
    key = b"flood/held"
    holder = await target.session()
    await holder.send(frames.encode_q(0, 250, OWNER + (1 << 51), key))
    granted = await holder.line()
    assert granted[:1] == b"G", granted
    token = int.from_bytes(granted[1:9], "big")
    cancels = b"".join(frames.encode_cancel(OWNER + (1 << 53) + number, b"k") for number in range(1000))

    async def one(sent_data: bytes) -> None:
        nonlocal sent
        session = await target.session()
        until = asyncio.get_running_loop().time() + seconds
        reading = asyncio.create_task(session.ended(60))
        try:
            while asyncio.get_running_loop().time() < until and await session.send(sent_data):
                sent += 1000
        finally:
            session.close()
            reading.cancel()
            await asyncio.gather(reading, return_exceptions=True)

    await asyncio.gather(one(frames.encode_extend(token, 250, key) * 1000), one(cancels))
    await holder.send(frames.encode_release(token, key))
    holder.close()
    return f"{sent} requests in {seconds:g} s"


async def names_that_move_the_cursor(target: Target, _seconds: float) -> str:
    session = await target.session()
    key = "\x1b[2J\x1b]0;owned\x07\u202ekey".encode()
    await session.send(b"H\x1b[31mred\x9b\n" + frames.encode_q(0, 20, OWNER + (1 << 50), key))
    granted = (await session.line()).strip(b"\n")
    assert granted[:1] == b"G", granted
    command = ("locks", "list", "--config", target.cluster.folder / "client.toml")
    shown = await asyncio.to_thread(run_ticketing, *command, folder=target.cluster.folder)
    assert shown.status == 0, shown
    assert "owned" in shown.out
    assert all(char.isprintable() or char == "\n" for char in shown.out), shown.out
    await session.send(frames.encode_q(0, 3, OWNER + (1 << 50) + 1, b"\x1b[2J x"))
    await session.ended()
    session.close()
    return "a name, a key and a wrong key with escapes; `locks list` escapes them"


async def out_of_descriptors(target: Target, _seconds: float) -> str:
    node = target.node
    limits = resource.prlimit(node.pid, resource.RLIMIT_NOFILE)
    resource.prlimit(node.pid, resource.RLIMIT_NOFILE, (descriptors(node.pid) + 30, limits[1]))
    try:
        connections = await dial_all(node.client, 200, SOURCES)
        await asyncio.sleep(1.0)
        close(connections)
    finally:
        resource.prlimit(node.pid, resource.RLIMIT_NOFILE, limits)
    return f"{len(connections)} connections, 30 descriptors"


def close(connections: list[RawConnection]) -> None:
    for connection in connections:
        with contextlib.suppress(OSError):
            connection.close()


CASES = (
    Case("admission: silent", silent, log="handshake took too long", waits=True),
    Case("admission: a byte at a time", byte_by_byte, log="handshake took too long", waits=True),
    Case("admission: half-open", half_open, waits=True),
    Case("admission: giant lines", giant_lines, (STANDALONE,), log="not a client of ours"),
    Case("admission: giant authentication", oversized_authentication, log="not a client of ours"),
    Case("admission: random bytes", random_bytes, log="authentication failed", log_tls="not a TLS client"),
    Case(
        "admission: other protocols", other_protocols, log="authentication failed", log_tls="not a TLS client"
    ),
    Case("admission: a flood of connections", connection_flood),
    Case("admission: full", full_pool, log="client turned away"),
    Case("admission: wrong tokens", wrong_tokens, (STANDALONE, STANDALONE_TLS), log="authentication failed"),
    Case("admission: replayed authentication", replayed_authentication, log="authentication failed"),
    Case("admission: out of descriptors", out_of_descriptors, (STANDALONE_TLS,), log="client turned away"),
    Case("session: never reads", never_reads, (STANDALONE, STANDALONE_TLS), waits=True),
    Case("session: random frames", random_frames, log="bad frame"),
    Case("session: endless lines", endless_requests, log="bad frame"),
    Case("session: half a frame", half_a_frame),
    Case("session: a flood of requests", flood_of_requests, (STANDALONE, STANDALONE_TLS, THREE)),
    Case("session: a flood on one key", flood_on_one_key, (STANDALONE, THREE)),
    Case(
        "session: names with escapes",
        names_that_move_the_cursor,
        (STANDALONE, STANDALONE_TLS),
        log="bad frame",
    ),
)
