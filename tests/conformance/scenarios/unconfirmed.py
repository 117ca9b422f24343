"""Releases that the caller does not wait for."""

import asyncio

from tests.conformance import wire
from tests.conformance.context import Broker, Context, Ticket, scenario
from tests.conformance.server import Request, Server
from tests.conformance.wire import ACQUIRE

SECTION = "lease-end-and-release"


async def held(server: Server, broker: Broker, *keys: str, lease: float = 120) -> Ticket:
    lock = broker.lock(*keys, lease=lease, confirm_release=False)
    (await server.next(ACQUIRE)).grant(7)
    return await lock.ticket()


@scenario(SECTION)
async def an_unconfirmed_release_returns_first_and_closing_waits_for_it(ctx: Context) -> None:
    server = await ctx.server()
    broker = await ctx.ready_broker(server)
    ticket = await held(server, broker, "key")
    assert await ticket.released()
    assert await ticket.remaining() == 0
    close = broker.begin("close")
    request = await server.next("R")
    assert request.frame.raw == wire.numbered("R", 7, b"key")
    await asyncio.sleep(0.5)
    assert not close.done
    request.answer("R")
    await close.answer()


@scenario(SECTION)
async def an_unconfirmed_release_reports_a_lease_that_was_already_lost(ctx: Context) -> None:
    server = await ctx.server()
    ticket = await held(server, await ctx.ready_broker(server), "key", lease=2)
    assert await ticket.begin("wait_lost").answer() == {"lost": True}
    assert not await ticket.released()


@scenario(SECTION)
async def an_unconfirmed_release_is_repeated_when_its_leader_dies(ctx: Context) -> None:
    old, new = await ctx.two_nodes()
    ticket = await held(old, await ctx.ready_broker(old, new), "key")
    assert await ticket.released()
    await old.next("R")
    await old.stop()
    new.name_leader(new.address)
    assert (await new.next("R")).frame.raw == wire.numbered("R", 7, b"key")


@scenario(SECTION)
async def the_callers_next_try_lock_is_not_refused_because_of_its_unconfirmed_release(ctx: Context) -> None:
    async def follows(leader_dies: bool) -> None:
        old, new = await ctx.two_nodes()
        broker = await ctx.ready_broker(old, new)
        ticket = await held(old, broker, "first", "second")
        releases: list[Request] = []
        released = asyncio.Event()

        def confirm(request: Request) -> None:
            released.set()
            request.answer("R")

        def answer(request: Request) -> None:
            """A node keeps the order of one session, and takes its time to commit."""
            if request.frame.opcode == "R":
                releases.append(request)
                asyncio.get_running_loop().call_later(0.3, confirm, request)
            elif released.is_set() or any(each.session is request.session for each in releases):
                request.grant(8)
            else:
                request.answer("T")

        if leader_dies:
            assert await ticket.released()
            await old.next("R")
            new.answers = answer
            await old.stop()
            await asyncio.sleep(0.3)
            lock = broker.lock("second", wait=0)
            new.name_leader(new.address)
        else:
            old.answers = answer
            assert await ticket.released()
            lock = broker.lock("second", wait=0)
        assert (await lock.ticket()).token == 8, leader_dies

    await asyncio.gather(follows(False), follows(True))
