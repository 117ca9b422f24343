"""Closing and dropping a broker."""

import asyncio

from tests.conformance.context import Context, now, scenario
from tests.conformance.scenarios.tls import tls_context
from tests.conformance.scenarios.waiting import UNREACHABLE
from tests.conformance.server import Request
from tests.conformance.wire import ACQUIRE


@scenario("client-library")
async def closing_waits_for_pending_releases(ctx: Context) -> None:
    server = await ctx.server()
    broker = await ctx.ready_broker(server)
    ticket = await ctx.held(server, broker, token=95)
    await ticket.abandon()
    close = broker.begin("close")
    request = await server.next("R")
    assert request.frame.number == 95
    await asyncio.sleep(1)
    assert not close.done
    request.answer("R")
    await close.answer()
    for session in server.sessions:
        await session.wait_closed()


@scenario("client-library")
async def pending_releases_are_written_however_the_broker_stops(ctx: Context) -> None:
    ways = (("close", False), ("leave", False), ("return", False), ("return", True))
    for way, secured in ways:
        for blocking in (False, True) if ctx.library.blocking else (False,):
            await _stop_broker(ctx, way, secured=secured, blocking=blocking)


async def _stop_broker(ctx: Context, way: str, *, secured: bool, blocking: bool) -> None:
    issuer = ctx.ca(f"ca-{way}-{secured}-{blocking}")
    server = await ctx.server(tls=tls_context(issuer) if secured else None)
    driver = await ctx.own_driver()
    broker = await ctx.ready_broker(
        server, driver=driver, tls=str(issuer.ca) if secured else "off", blocking=blocking
    )
    tokens = range(1, 9)
    tickets = [await ctx.held(server, broker, token=token, key=f"key-{token}") for token in tokens]
    # A pending call keeps a dropped broker alive, and a blocking call finishes before its program returns.
    called = not blocking and way != "leave"
    # Send the calls together, so that the library has no time to work between them.
    for ticket in tickets:
        if called and ticket.token % 3 == 0:
            ticket.begin("release")
        ticket.begin("abandon")
    if way == "return":
        driver.begin("return")
    else:
        broker.begin(way)
    if way != "close":
        ctx.forget(broker)
    # Reply only after all have arrived, because a reply to a closed socket resets the connection.
    requests: dict[int, Request] = {}
    while len(requests) < len(tickets):
        request = await server.next("R")
        requests[request.frame.number] = request
    for request in requests.values():
        request.answer("R")
    assert set(requests) == set(tokens)
    for session in server.sessions:
        await session.wait_closed()


@scenario("client-library")
async def closing_drains_for_five_seconds_at_most(ctx: Context) -> None:
    server = await ctx.server()
    broker = await ctx.ready_broker(server)
    ticket = await ctx.held(server, broker)
    await ticket.abandon()
    await server.next("R")
    began = now()
    await broker.close()
    assert 3 < now() - began < 21
    for session in server.sessions:
        await session.wait_closed()


@scenario("client-library")
async def closing_leaves_no_task_behind(ctx: Context) -> None:
    server = await ctx.server(answers=lambda request: request.answer("T"))
    driver = await ctx.own_driver()

    async def tasks() -> int:
        alive: int = (await driver.begin("tasks").answer())["tasks"]
        return alive

    before = await tasks()
    for _ in range(3):
        broker = await ctx.ready_broker(server, driver=driver)
        assert await broker.acquire().kind() == "timeout"
        assert await tasks() > before
        await broker.close()
    assert await tasks() == before
    assert not server.open_sessions or await server.open_sessions[0].wait_closed()


@scenario("client-library")
async def closing_while_dialling_leaves_no_task_behind(ctx: Context) -> None:
    silent = await ctx.server(silent=True)
    driver = await ctx.own_driver()
    before = (await driver.begin("tasks").answer())["tasks"]
    broker = await ctx.broker(addrs=[silent.address, UNREACHABLE], driver=driver)
    assert not await broker.ready(0)
    session = await silent.session()
    began = now()
    await broker.close()
    assert now() - began < 4
    assert (await driver.begin("tasks").answer())["tasks"] == before
    await session.wait_closed()


@scenario("client-library")
async def a_closed_broker_rejects_calls(ctx: Context) -> None:
    server = await ctx.server()
    broker = await ctx.ready_broker(server)
    await broker.close()
    assert await broker.acquire().kind() == "closed"
    assert (await broker.begin("wait_ready", timeout_ms=1000).failure()).kind == "closed"
    await broker.close()
    assert not server.log


@scenario("client-library")
async def closing_fails_unsent_acquires_and_cancels_sent_ones(ctx: Context) -> None:
    server = await ctx.server()
    broker = await ctx.ready_broker(server)
    acquire = broker.acquire("sent", wait=200)
    sent = await server.next(ACQUIRE)
    close = broker.begin("close")
    assert await acquire.kind() == "indeterminate"
    cancel = await server.next("C")
    assert cancel.frame.number == sent.frame.number
    cancel.answer("R")
    await close.answer()

    waiting = await ctx.server(leader=UNREACHABLE)
    broker = await ctx.broker(waiting)
    unsent = broker.acquire("unsent", wait=200)
    await waiting.opened(2)
    await broker.close()
    assert await unsent.kind() == "closed"
    assert not waiting.log


@scenario("client-library")
async def closing_does_not_end_a_tickets_lease(ctx: Context) -> None:
    server = await ctx.server()
    broker = await ctx.ready_broker(server)
    ticket = await ctx.held(server, broker, lease=30)
    await broker.close()
    assert not await ticket.lost()
    assert 20 < await ticket.remaining() <= 30
    assert (await ticket.begin("release").failure()).kind == "closed"
