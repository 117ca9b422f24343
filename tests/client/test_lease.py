"""The conservative lease end, `lost` and manual extension."""

import asyncio
from fractions import Fraction

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.support.client_steps import held
from tests.support.fake_server import run_pending
from tests.support.lock_table import FakeLockTable
from ticketing import LeaseLost
from ticketing.client import TicketError
from ticketing.client.calls.acquire import conservative_end_ns
from ticketing.common.clock import linux_clock
from ticketing.common.units import MS, SECOND
from ticketing.protocol import frames

RATE = Fraction(1, 1000)
"""The greatest rate error of an elapsed clock."""

rates = st.fractions(1 - RATE, 1 + RATE, max_denominator=10**6)


@given(
    way=st.integers(0, 20 * SECOND),
    wait=st.integers(0, 255 * SECOND),
    back=st.integers(0, 20 * SECOND),
    lease=st.integers(1, 250),
    client=rates,
    leader=rates,
)
def test_conservative_end_never_exceeds_the_leaders(way, wait, back, lease, client, leader):
    """Times are real nanoseconds since the send. Each clock has its own rate error."""
    granted = way + wait
    leaders_end = granted + Fraction(lease * SECOND) / leader
    waited_ms = int(wait * leader) // MS
    sent_ns = 1_000_000
    read_ns = sent_ns + int((granted + back) * client)
    end_ns = conservative_end_ns(sent_ns, read_ns, lease, waited_ms)
    assert Fraction(end_ns - sent_ns) / client <= leaders_end


@given(lease=st.integers(1, 250), elapsed=st.integers(0, 300 * SECOND), waited_ms=st.integers(0, 2**32 - 1))
def test_wrong_queue_time_is_bounded_by_the_response_time(lease, elapsed, waited_ms):
    end_ns = conservative_end_ns(0, elapsed, lease, waited_ms)
    assert end_ns <= elapsed + lease * SECOND * 998 // 1000
    assert end_ns >= lease * SECOND * 998 // 1000


async def test_remaining_time_counts_from_send_plus_queue_time(new_server, new_broker, clock):
    server = await new_server()
    broker = new_broker(server)
    assert await broker.wait_ready(5)
    call = asyncio.ensure_future(broker.acquire("key", 10, 30, 0))
    request = await server.next(frames.Q)
    await clock.advance(6, server)
    request.grant(5, waited_ms=4000)
    ticket = await call
    left = ticket.conservative_remaining()
    assert (30 + 4) * 0.998 - 6 - 1 < left <= (30 + 4) * 0.998 - 6
    await clock.advance(20, server)
    assert ticket.conservative_remaining() <= left - 20
    assert not ticket.lost
    await clock.advance(8, server)
    assert ticket.conservative_remaining() == 0.0
    assert ticket.lost


async def test_expiry_wakes_waiters_without_network(new_server, new_broker, clock):
    server = await new_server()
    broker = new_broker(server)
    ticket = await held(server, broker, lease=2)
    lost = asyncio.ensure_future(ticket.lost.wait())
    await clock.jump(1.9)
    assert not lost.done()
    await clock.jump(0.1)
    assert await lost is True
    assert await ticket.lost is True


async def test_release_wakes_lost_waiters(new_server, new_broker):
    server = await new_server()
    broker = new_broker(server)
    ticket = await held(server, broker)
    lost = asyncio.ensure_future(ticket.lost.wait())
    release = asyncio.ensure_future(ticket.release())
    (await server.next(frames.RELEASE)).released()
    assert await release is True
    assert await lost is False
    assert not ticket.lost
    assert ticket.conservative_remaining() == 0.0


async def test_extension_counts_from_its_send_time(new_server, new_broker, clock):
    server = await new_server()
    broker = new_broker(server)
    ticket = await held(server, broker, lease=30)
    await clock.advance(20, server)
    call = asyncio.ensure_future(ticket.extend())
    request = await server.next(frames.EXTEND)
    assert (request.ident, request.lease, request.key) == (7, 30, b"key")
    await clock.advance(1, server)
    before = ticket.conservative_remaining()
    assert before < 10
    request.extended()
    assert await call is True
    assert 28 < ticket.conservative_remaining() <= 30 * 0.998 - 1
    await release(server, ticket)


async def release(server, ticket):
    call = asyncio.ensure_future(ticket.release())
    (await server.next(frames.RELEASE)).released()
    await call


async def test_shorter_extension_does_not_shorten_the_lease(new_server, new_broker):
    server = await new_server()
    broker = new_broker(server)
    ticket = await held(server, broker, lease=30)
    before = ticket.conservative_remaining()
    call = asyncio.ensure_future(ticket.extend(2))
    (await server.next(frames.EXTEND)).extended()
    assert await call is True
    assert ticket.conservative_remaining() > before - 1
    await release(server, ticket)


async def test_ambiguous_extension_uses_earliest_time_and_shortest_lease(new_server, new_broker, clock):
    server = await new_server()
    broker = new_broker(server)
    ticket = await held(server, broker, lease=10)
    first = asyncio.ensure_future(ticket.extend(60))
    await server.next(frames.EXTEND)
    await clock.advance(0.5, server)
    second = asyncio.ensure_future(ticket.extend(100))
    await server.next(frames.EXTEND)
    await clock.advance(0.5, server)
    for session in server.open_sessions:
        if session is server.log[-1].session:
            session.send(frames.encode_extended(7, b"key"))
    assert await first is True
    assert 56 < ticket.conservative_remaining() <= 60 * 0.998 - 1
    assert not second.done()
    await run_pending()
    while not server.quiet:
        await server.next(frames.EXTEND)
    server.log[-1].extended()
    assert await second is True
    assert ticket.conservative_remaining() <= 100 * 0.998 - 0.5
    await release(server, ticket)


async def test_not_held_response_marks_the_ticket_lost(new_server, new_broker):
    server = await new_server()
    broker = new_broker(server)
    ticket = await held(server, broker)
    lost = asyncio.ensure_future(ticket.lost.wait())
    call = asyncio.ensure_future(ticket.extend(100))
    (await server.next(frames.EXTEND)).not_held()
    assert await call is False
    await asyncio.sleep(0)
    assert lost.done()
    assert ticket.lost
    assert ticket.conservative_remaining() == 0.0
    # A lost ticket sends no extension.
    assert await ticket.extend() is False
    assert server.quiet


async def test_unanswered_extension_keeps_the_old_end(new_server, new_broker, clock):
    server = await new_server()
    broker = new_broker(server)
    ticket = await held(server, broker, lease=30)
    call = asyncio.ensure_future(ticket.extend())
    await run_pending()
    await clock.advance(5.1, server)
    with pytest.raises(TicketError) as caught:
        await call
    assert caught.value.kind == "io"
    assert ticket.conservative_remaining() <= 30 * 0.998 - 5
    while not server.quiet:
        await server.next(frames.EXTEND)
    await release(server, ticket)


async def test_released_ticket_cannot_be_extended(new_server, new_broker):
    server = await new_server()
    broker = new_broker(server)
    ticket = await held(server, broker)
    call = asyncio.ensure_future(ticket.release())
    request = await server.next(frames.RELEASE)
    with pytest.raises(TicketError) as caught:
        await ticket.extend()
    assert caught.value.kind == "invalid_input"
    request.released()
    await call
    with pytest.raises(TicketError):
        await ticket.extend()
    assert server.quiet


async def test_not_held_response_matches_the_extension_before_the_release(new_server, new_broker):
    server = await new_server()
    broker = new_broker(server)
    ticket = await held(server, broker)
    extending = asyncio.ensure_future(ticket.extend())
    request = await server.next(frames.EXTEND)
    releasing = asyncio.ensure_future(ticket.release())
    asked_release = await server.next(frames.RELEASE)
    assert request.session is asked_release.session
    request.not_held()
    assert await extending is False
    assert not releasing.done()
    asked_release.not_held()
    assert await releasing is False


def test_clock_counts_suspend_and_tolerates_pauses():
    now = 0
    slept = 0
    stops: list[int] = []

    def monotonic():
        nonlocal now
        now += 10
        return now

    def raw():
        return now

    def boottime():
        nonlocal now
        value = now + slept
        if stops:
            now += stops.pop()
        return value

    clock = linux_clock(monotonic, raw, boottime, strict=False)
    first = clock()
    slept += 5 * SECOND
    second = clock()
    assert 5 * SECOND <= second - first <= 5 * SECOND + 100
    # A pause distorts one reading, so the clock repeats it.
    stops.append(SECOND)
    third = clock()
    assert SECOND <= third - second <= SECOND + 100
    assert clock() >= third


async def test_acquire_block_raises_after_expiry(new_server, new_broker, clock):
    server = await new_server()
    FakeLockTable(server)
    broker = new_broker(server)
    with pytest.raises(LeaseLost):  # noqa: PT012
        async with await broker.acquire("key", 5, 2, 0) as ticket:
            await clock.advance(3, server)
            server.answer = lambda request: request.not_held()
    assert ticket.lost
    assert await ticket.release() is False
