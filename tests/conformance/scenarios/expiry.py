"""Conservative expiry, lost tickets and extensions."""

import asyncio

from tests.conformance import wire
from tests.conformance.context import Context, Ticket, now, scenario
from tests.conformance.scenarios.releasing import ATTEMPTS_MAX
from tests.conformance.wire import ACQUIRE

RATE = 0.998
SLACK = 0.002
"""Allows for rounding in the two processes' clock readings."""


async def bounds(ticket: Ticket) -> tuple[float, float, float]:
    """Return the remaining lease, with the times before and after reading it."""
    before = now()
    left = await ticket.remaining()
    return left, before, now()


@scenario("client-library")
async def expiry_counts_from_the_send_time_plus_the_reported_wait(ctx: Context) -> None:
    server = await ctx.server()
    broker = await ctx.ready_broker(server)
    began = now()
    acquire = broker.acquire(wait=60, lease=30)
    sent = await server.next(ACQUIRE)
    await asyncio.sleep(2)
    sent.grant(5, waited_ms=1500)
    left, before, after = await bounds(await acquire.ticket())
    # The first byte left between the call and its arrival here.
    assert left <= sent.at + RATE * (30 + 1.5) - before + SLACK
    assert left >= began + RATE * (30 + 1.5) - after - SLACK


@scenario("client-library")
async def expiry_is_capped_by_the_receive_time_plus_the_lease(ctx: Context) -> None:
    server = await ctx.server()
    broker = await ctx.ready_broker(server)
    acquire = broker.acquire(wait=60, lease=250)
    sent = await server.next(ACQUIRE)
    await asyncio.sleep(2)
    sent.grant(5, waited_ms=2000)
    ticket = await acquire.ticket()
    answered = now()
    left, before, _ = await bounds(ticket)
    assert left <= answered + RATE * 250 - before + SLACK
    assert left > 240


@scenario("client-library")
async def a_grant_with_less_left_than_the_budget_is_released(ctx: Context) -> None:
    server = await ctx.server()
    broker = await ctx.ready_broker(server)
    acquire = broker.acquire(wait=60, lease=3, budget=2)
    sent = await server.next(ACQUIRE)
    await asyncio.sleep(1.5)
    sent.grant(81)
    assert await acquire.kind() == "insufficient_lease"
    release = await server.next("R")
    assert release.frame.raw == wire.numbered("R", 81, b"key")
    release.answer("R")


@scenario("client-library")
async def a_grant_that_waited_in_the_queue_has_its_whole_lease(ctx: Context) -> None:
    server = await ctx.server()
    broker = await ctx.ready_broker(server)
    acquire = broker.acquire(wait=60, lease=30, budget=27)
    sent = await server.next(ACQUIRE)
    await asyncio.sleep(5)
    sent.grant(81, waited_ms=4900)
    assert (await acquire.ticket()).token == 81


@scenario("client-library")
async def an_already_expired_grant_is_released(ctx: Context) -> None:
    server = await ctx.server()
    broker = await ctx.ready_broker(server)
    acquire = broker.acquire(wait=60, lease=1, budget=0)
    sent = await server.next(ACQUIRE)
    await asyncio.sleep(1.1)
    sent.grant(82)
    assert await acquire.kind() == "insufficient_lease"
    release = await server.next("R")
    assert release.frame.number == 82
    release.answer("N")


@scenario("client-library")
async def a_budget_of_the_whole_lease_is_never_met(ctx: Context) -> None:
    server = await ctx.server()
    broker = await ctx.ready_broker(server)
    acquire = broker.acquire(wait=60, lease=2, budget=2)
    (await server.next(ACQUIRE)).grant(83)
    assert await acquire.kind() == "insufficient_lease"
    (await server.next("R")).answer("R")


@scenario("client-library")
async def a_ticket_is_lost_at_expiry_without_network_traffic(ctx: Context) -> None:
    server = await ctx.server()
    broker = await ctx.ready_broker(server)
    began = now()
    ticket = await ctx.held(server, broker, lease=3)
    lost = ticket.begin("wait_lost")
    assert not await ticket.lost()
    assert await lost.answer() == {"lost": True}
    assert 2.9 < now() - began < 18
    assert await ticket.lost()
    assert await ticket.remaining() == 0


@scenario("client-library")
async def a_ticket_that_was_released_is_not_lost(ctx: Context) -> None:
    server = await ctx.server()
    broker = await ctx.ready_broker(server)
    ticket = await ctx.held(server, broker, lease=4)
    lost = ticket.begin("wait_lost")
    release = ticket.begin("release")
    (await server.next("R")).answer("R")
    assert await release.answer() == {"released": True}
    assert await lost.answer() == {"lost": False}
    assert await ticket.remaining() == 0
    await asyncio.sleep(4.2)
    assert not await ticket.lost()


@scenario("client-library")
async def an_extension_is_counted_from_its_own_first_byte(ctx: Context) -> None:
    server = await ctx.server()
    broker = await ctx.ready_broker(server)
    ticket = await ctx.held(server, broker, lease=30)
    await asyncio.sleep(2)
    began = now()
    extend = ticket.begin("extend", lease_ms=None)
    sent = await server.next("X")
    assert (sent.frame.number, sent.frame.lease) == (7, 30)
    await asyncio.sleep(0.5)
    sent.answer("X")
    assert await extend.answer() == {"extended": True}
    left, before, after = await bounds(ticket)
    assert left <= sent.at + RATE * 30 - before + SLACK
    assert left >= began + RATE * 30 - after - SLACK


@scenario("client-library")
async def an_extension_with_a_shorter_lease_shortens_nothing(ctx: Context) -> None:
    server = await ctx.server()
    broker = await ctx.ready_broker(server)
    began = now()
    ticket = await ctx.held(server, broker, lease=30)
    extend = ticket.begin("extend", lease_ms=2000)
    (await server.next("X")).answer("X")
    assert await extend.answer() == {"extended": True}
    left, _, after = await bounds(ticket)
    assert left >= began + RATE * 30 - after - SLACK


@scenario("client-library")
async def pipelined_extensions_count_from_the_earliest(ctx: Context) -> None:
    server = await ctx.server()
    broker = await ctx.ready_broker(server)
    ticket = await ctx.held(server, broker, lease=10)
    first = ticket.begin("extend", lease_ms=60_000)
    earlier = await server.next("X")
    await asyncio.sleep(1)
    second = ticket.begin("extend", lease_ms=100_000)
    later = await server.next("X")
    while later.frame.lease != 100:  # The client may have resent the first extension.
        later = await server.next("X")
    assert earlier.session is later.session
    later.answer("X")
    assert await first.answer() == {"extended": True}
    left, before, _ = await bounds(ticket)
    # The reply may belong to either extension, so it proves only the earlier send time and shorter lease.
    assert left <= earlier.at + RATE * 60 - before + SLACK
    assert left > 40
    for request in [frame for frame in server.unread if frame.opcode == "X"]:
        assert request.number == 7
    later.answer("X")
    assert await second.answer() == {"extended": True}
    left, before, _ = await bounds(ticket)
    assert left <= later.at + RATE * 100 - before + SLACK
    assert left > 40


@scenario("client-wire-protocol")
async def not_held_for_an_extension_marks_the_ticket_lost(ctx: Context) -> None:
    server = await ctx.server()
    broker = await ctx.ready_broker(server)
    ticket = await ctx.held(server, broker)
    lost = ticket.begin("wait_lost")
    extend = ticket.begin("extend", lease_ms=None)
    (await server.next("X")).answer("N")
    assert await extend.answer() == {"extended": False}
    assert await lost.answer() == {"lost": True}
    assert await ticket.lost()
    assert await ticket.remaining() == 0
    # Extending a lost ticket fails without a request.
    assert not await ticket.extended()
    assert not [frame for frame in server.unread if frame.opcode == "X"]


@scenario("client-library")
async def an_unanswered_extension_keeps_the_old_expiry(ctx: Context) -> None:
    server = await ctx.server()
    broker = await ctx.ready_broker(server)
    ticket = await ctx.held(server, broker, lease=30)
    granted = server.log[-1].at
    began = now()
    assert (await ticket.begin("extend", lease_ms=200_000).failure()).kind == "io"
    assert 4.8 < now() - began < 20
    left, before, _ = await bounds(ticket)
    assert left <= granted + RATE * 30 - before + SLACK
    assert not await ticket.lost()
    attempts = [frame for frame in server.unread if frame.opcode == "X"]
    assert 2 <= len(attempts) <= ATTEMPTS_MAX, attempts


@scenario("client-wire-protocol")
async def a_late_extension_reply_does_not_revive_a_ticket(ctx: Context) -> None:
    server = await ctx.server()
    broker = await ctx.ready_broker(server)
    ticket = await ctx.held(server, broker, lease=3)
    extend = ticket.begin("extend", lease_ms=100_000)
    sent = await server.next("X")
    await asyncio.sleep(3.1)
    sent.answer("X")
    assert await extend.answer() == {"extended": False}
    assert await ticket.lost()
    assert await ticket.remaining() == 0


@scenario("client-library")
async def a_ticket_that_was_released_is_not_extended(ctx: Context) -> None:
    server = await ctx.server()
    broker = await ctx.ready_broker(server)
    ticket = await ctx.held(server, broker)
    release = ticket.begin("release")
    (await server.next("R")).answer("R")
    await release.answer()
    assert (await ticket.begin("extend", lease_ms=None).failure()).kind == "invalid_input"
    await server.expect_silence(0.3)
