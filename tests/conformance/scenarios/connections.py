"""Trouble on the client's own side: dead connections, a frozen process and a log that nobody reads."""

import asyncio
import os

from tests.conformance.context import Context, scenario
from tests.conformance.server import KEEP_ALIVE_S, Request, Server
from tests.conformance.wire import ACQUIRE
from tests.support.cli_process import full_pipe

SECTION = "dead-connections-and-frozen-processes"
DOUBT_S = 4
SILENCE_S = 10


def serve(request: Request) -> None:
    """Grant every acquire and confirm everything else."""
    if request.frame.opcode in ACQUIRE:
        request.grant(len(request.session.server.log))
    else:
        request.answer("X" if request.frame.opcode == "X" else "R")


async def leader_and_followers(ctx: Context, followers: int) -> list[Server]:
    leader = await ctx.server(answers=serve)
    return [leader] + [await ctx.server(leader=leader.address) for _ in range(followers)]


@scenario(SECTION)
async def a_lease_of_five_seconds_survives_the_loss_of_all_established_connections(ctx: Context) -> None:
    async def survives(followers: int) -> None:
        servers = await leader_and_followers(ctx, followers)
        broker = await ctx.ready_broker(*servers)
        ticket = await broker.lock("key", lease=5, auto_extend=True).ticket()
        for server in servers:
            server.cut()
        await asyncio.sleep(7)
        assert not await ticket.lost(), followers
        assert await ticket.released()

    await asyncio.gather(survives(0), survives(2))


@scenario(SECTION)
async def an_unanswered_release_is_repeated_on_a_fresh_connection(ctx: Context) -> None:
    server = await ctx.server(answers=serve)
    ticket = await (await ctx.ready_broker(server)).ticket()
    server.cut()
    assert await ticket.released()


@scenario(SECTION)
async def keep_alives_do_not_excuse_an_unanswered_release(ctx: Context) -> None:
    """Only the client's direction is dead."""
    server = await ctx.server(answers=serve)
    ticket = await (await ctx.ready_broker(server)).ticket()
    deaf = server.open_sessions
    server.answers = lambda request: None if request.session in deaf else serve(request)
    release = ticket.begin("release")
    while not release.done:
        server.broadcast(b"\n")
        await asyncio.sleep(0.2)
    assert await release.answer() == {"released": True}


@scenario(SECTION)
async def a_leader_that_is_slower_than_an_attempt_still_gets_through(ctx: Context) -> None:
    """Every reply arrives on a session that has been replaced by then."""
    server = await ctx.server(answers=serve)
    ticket = await (await ctx.ready_broker(server)).ticket()
    server.answers = lambda request: asyncio.get_running_loop().call_later(2, serve, request)
    assert await ticket.extended()
    assert await ticket.released()


@scenario(SECTION)
async def a_session_whose_replacement_is_refused_is_used_again(ctx: Context) -> None:
    server = await ctx.server(answers=serve)
    broker = await ctx.ready_broker(server)
    ticket = await broker.ticket()
    server.refuses_connections, server.answers = True, lambda request: None
    assert (await ticket.begin("release").failure()).kind == "io"
    server.answers = serve
    assert await (await broker.ticket("other", wait=30)).released()


@scenario(SECTION)
async def no_acquire_is_sent_on_a_session_that_missed_a_keep_alive(ctx: Context) -> None:
    server = await ctx.server(answers=serve)
    broker = await ctx.ready_broker(server)
    dead = server.cut()
    await asyncio.sleep(DOUBT_S + 1)
    assert await (await broker.ticket("after-the-cut", wait=0)).released()
    for session in dead:
        assert b"after-the-cut" not in session.received
        await session.wait_closed()
    assert len(server.open_sessions) == 2


@scenario(SECTION)
async def doubt_alone_does_not_close_a_session_with_a_waiter(ctx: Context) -> None:
    server = await ctx.server(keeps_alive=False)
    broker = await ctx.ready_broker(server)
    acquire = broker.acquire(wait=200)
    sent = await server.next(ACQUIRE)
    await server.session(2)
    await asyncio.sleep(0.5)
    sent.grant(5)
    assert (await acquire.ticket()).token == 5


@scenario(SECTION)
async def a_try_lock_works_after_a_freeze_whatever_became_of_its_connections(ctx: Context) -> None:
    driver = await ctx.own_driver()
    alive, dead, closed = servers = [await ctx.server(answers=serve) for _ in range(3)]
    brokers = [await ctx.ready_broker(server, driver=driver) for server in servers]
    for broker in brokers:
        assert await (await broker.lock("key", wait=0).ticket()).released()
    with driver.frozen():
        # The keep-alives from before the cut wait in the socket, and make the connection look alive.
        await asyncio.sleep(KEEP_ALIVE_S + 1)
        dead.cut()
        for session in closed.open_sessions:
            session.end()
        await asyncio.sleep(SILENCE_S - KEEP_ALIVE_S)
        locks = [broker.lock("key", wait=0) for broker in brokers]
    for lock in locks:
        assert await (await lock.ticket()).released()
    assert alive.open_sessions


@scenario(SECTION)
async def a_freeze_loses_neither_a_waiter_nor_a_reply_that_arrived_meanwhile(ctx: Context) -> None:
    driver, server = await ctx.own_driver(), await ctx.server()
    broker = await ctx.ready_broker(server, driver=driver)
    refused = broker.acquire("refused", wait=3)
    short = await server.next(ACQUIRE)
    patient = broker.acquire("patient", wait=200)
    long = await server.next(ACQUIRE)
    with driver.frozen():
        await asyncio.sleep(3)
        short.answer("T")
        await asyncio.sleep(SILENCE_S - 2)
    assert await refused.kind() == "timeout"
    await asyncio.sleep(0.5)
    long.grant(5)
    assert (await patient.ticket()).token == 5


@scenario(SECTION)
async def a_try_lock_waits_for_a_reconnection(ctx: Context) -> None:
    server = await ctx.server(answers=serve)
    broker = await ctx.ready_broker(server)
    await asyncio.sleep(3.5)  # The time for the first connection is over.
    server.silent = True
    for session in server.open_sessions:
        session.end()
    await server.session(3)
    lock = broker.lock("key", wait=0)
    await asyncio.sleep(0.3)
    for session in server.sessions[2:]:
        session.send(session.usual_banner())
    assert await (await lock.ticket()).released()


@scenario("lease-end-and-release")
async def a_log_that_nobody_reads_delays_no_extension(ctx: Context) -> None:
    reader, writer = full_pipe()
    try:
        server = await ctx.server(answers=serve)
        broker = await ctx.ready_broker(server, driver=await ctx.own_driver(stderr=writer))
        ticket = await broker.lock("key", lease=4, auto_extend=True).ticket()
        for session in server.open_sessions:  # Every library warns of this.
            session.send(b"?\n")
        await asyncio.sleep(5)
        assert not await ticket.lost()
        assert await ticket.released()
    finally:
        # Let the driver finish its writes, so that it can exit.
        os.close(writer)
        asyncio.get_running_loop().add_reader(reader, _discard, reader)


def _discard(pipe: int) -> None:
    if not os.read(pipe, 1 << 16):
        asyncio.get_running_loop().remove_reader(pipe)
        os.close(pipe)
