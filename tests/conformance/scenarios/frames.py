"""Exact frame bytes and reply matching."""

import asyncio

from tests.conformance import wire
from tests.conformance.context import Context, scenario
from tests.conformance.server import Session
from tests.conformance.wire import ACQUIRE

GREATEST_TOKEN = (1 << 62) - 1
LINE_BREAKS = 0x0A0A0A0A0A0A0A0A
"""A token whose every byte is a line break."""


async def in_single_bytes(session: Session, data: bytes) -> None:
    """Write one byte at a time. Pause after only a few, to stay within the client's deadlines."""
    for at, byte in enumerate(data):
        session.send(bytes([byte]))
        if at in (0, 5, len(data) - 2):
            await asyncio.sleep(0.01)


@scenario("client-wire-protocol")
async def an_acquire_is_a_q_frame(ctx: Context) -> None:
    server = await ctx.server()
    broker = await ctx.ready_broker(server)
    for key in ("k", "event:7/seat:12", "좌석:A-12", "tab\tnul\0end", "x" * 128, "é" * 64):
        acquire = broker.acquire(key, wait=255, lease=250)
        frame = (await server.next("Q")).frame
        assert frame.raw == wire.acquire(255, 250, frame.number, key.encode())
        server.log[-1].answer("T")
        assert await acquire.kind() == "timeout"


@scenario("fields", alone=True)
async def owners_are_unique_and_random_with_the_top_bit_set(ctx: Context) -> None:
    server = await ctx.server(answers=lambda request: request.answer("T"))
    broker = await ctx.ready_broker(server)
    acquires = [broker.acquire("key") for _ in range(300)]
    for acquire in acquires:
        assert await acquire.kind() == "timeout"
    owners = [request.frame.number for request in server.log]
    assert len(set(owners)) == 300
    assert all(owner & wire.TOP_BIT for owner in owners)
    # Unlike in a counter or timestamp, each lower bit is set about half the time.
    for bit in range(63):
        assert 75 < sum(owner >> bit & 1 for owner in owners) < 225, bit


@scenario("client-wire-protocol")
async def a_release_carries_the_exact_token(ctx: Context) -> None:
    server = await ctx.server()
    broker = await ctx.ready_broker(server)
    for token in (1, GREATEST_TOKEN, LINE_BREAKS, (1 << 53) + 1):
        ticket = await ctx.held(server, broker, token=token, key="좌석")
        assert ticket.token == token
        release = ticket.begin("release")
        request = await server.next("R")
        assert request.frame.raw == wire.numbered("R", token, "좌석".encode())
        request.answer("R")
        assert await release.answer() == {"released": True}


@scenario("client-wire-protocol")
async def an_extension_carries_token_and_lease(ctx: Context) -> None:
    server = await ctx.server()
    broker = await ctx.ready_broker(server)
    ticket = await ctx.held(server, broker, token=LINE_BREAKS, lease=30)
    for lease, sent in ((None, 30), (250, 250), (59.2, 60)):
        extend = ticket.begin("extend", lease_ms=None if lease is None else round(lease * 1000))
        request = await server.next("X")
        assert request.frame.raw == wire.extend(LINE_BREAKS, max(sent, request.frame.lease), b"key")
        assert request.frame.lease == sent
        request.answer("X")
        assert await extend.answer() == {"extended": True}


@scenario("client-wire-protocol")
async def a_cancel_carries_the_owner_of_the_request(ctx: Context) -> None:
    server = await ctx.server()
    broker = await ctx.ready_broker(server)
    acquire = broker.acquire("좌석")
    sent = await server.next(ACQUIRE)
    await acquire.drop()
    request = await server.next("C")
    assert request.frame.raw == wire.numbered("C", sent.frame.number, "좌석".encode())
    request.answer("R")


@scenario("client-wire-protocol")
async def newlines_inside_a_header_do_not_end_the_frame(ctx: Context) -> None:
    server = await ctx.server()
    broker = await ctx.ready_broker(server)
    acquire = broker.acquire(wait=60)
    request = await server.next(ACQUIRE)
    # A wait of 10 ms makes the header's last byte a newline too.
    await asyncio.sleep(0.05)
    request.grant(LINE_BREAKS, waited_ms=10)
    ticket = await acquire.ticket()
    assert ticket.token == LINE_BREAKS
    release = ticket.begin("release")
    (await server.next("R")).answer("N")
    assert await release.answer() == {"released": False}


@scenario("client-wire-protocol")
async def replies_may_arrive_one_byte_at_a_time(ctx: Context) -> None:
    server = await ctx.server(keeps_alive=False)
    broker = await ctx.ready_broker(server)
    acquire = broker.acquire("좌석")
    request = await server.next(ACQUIRE)
    await in_single_bytes(
        request.session,
        wire.KEEP_ALIVE + wire.granted_waited(LINE_BREAKS, request.frame.number, 0, "좌석".encode()),
    )
    ticket = await acquire.ticket()
    release = ticket.begin("release")
    request = await server.next("R")
    await in_single_bytes(request.session, wire.numbered("R", LINE_BREAKS, "좌석".encode()))
    assert await release.answer() == {"released": True}


@scenario("client-wire-protocol")
async def replies_may_arrive_in_any_order(ctx: Context) -> None:
    server = await ctx.server()
    broker = await ctx.ready_broker(server)
    acquires = {f"key-{number}": broker.acquire(f"key-{number}") for number in range(200)}
    requests = [await server.next(ACQUIRE) for _ in range(200)]
    session = requests[0].session
    assert all(request.session is session for request in requests)
    expected = {}
    answers = []
    for number, request in enumerate(reversed(requests)):
        key = request.frame.key
        if number % 3 == 0:
            answers.append(wire.granted_waited(1000 + number, request.frame.number, 0, key))
            expected[key.decode()] = str(1000 + number)
        else:
            opcode, kind = (("T", "timeout"), ("B", "busy"))[number % 2]
            answers.append(wire.numbered(opcode, request.frame.number, key))
            expected[key.decode()] = kind
    session.send(b"\n".join(answers))  # keep-alives between them
    for name, acquire in acquires.items():
        if expected[name].isdigit():
            ticket = await acquire.ticket()
            assert (str(ticket.token), ticket.key) == (expected[name], name)
        else:
            assert await acquire.kind() == expected[name]


@scenario("client-wire-protocol")
async def acquires_of_one_key_are_matched_by_owner(ctx: Context) -> None:
    server = await ctx.server()
    broker = await ctx.ready_broker(server)
    acquires = []
    requests = []
    for _ in range(5):
        acquires.append(broker.acquire("one"))
        requests.append(await server.next(ACQUIRE))
    requests[3].grant(33)
    requests[0].answer("T")
    requests[4].answer("B")
    requests[1].grant(34)
    assert (await acquires[3].ticket()).token == 33
    assert (await acquires[1].ticket()).token == 34
    assert await acquires[0].kind() == "timeout"
    assert await acquires[4].kind() == "busy"
    assert not acquires[2].done
    requests[2].answer("T")
    assert await acquires[2].kind() == "timeout"
