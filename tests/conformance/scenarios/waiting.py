"""Waits, try-acquires and readiness."""

import asyncio

from tests.conformance.context import Context, now, scenario
from tests.conformance.wire import ACQUIRE

UNREACHABLE = "127.0.0.1:1"
"""An address with no listener."""


@scenario("client-library")
async def the_wire_carries_the_remaining_wait_rounded_up(ctx: Context) -> None:
    server = await ctx.server(leader=UNREACHABLE)
    broker = await ctx.broker(server)
    began = now()
    acquire = broker.acquire(wait=20)
    await server.opened(2)
    assert not await broker.ready(0)  # Calls start in order, so the wait has begun.
    await asyncio.sleep(2.2)
    server.name_leader(server.address)
    request = await server.next(ACQUIRE)
    assert 20 - (request.at - began) <= request.frame.wait <= 18
    request.answer("T")
    assert await acquire.kind() == "timeout"


@scenario("client-library")
async def without_a_leader_the_wait_runs_out_and_nothing_is_sent(ctx: Context) -> None:
    server = await ctx.server(leader=UNREACHABLE)
    broker = await ctx.broker(server)
    began = now()
    acquire = broker.acquire(wait=1.5)
    assert await acquire.kind() == "timeout"
    assert 1.4 < now() - began < 16
    server.name_leader(server.address)
    await server.expect_silence(0.5)


@scenario("client-library")
async def an_acquire_waits_for_an_unreachable_server(ctx: Context) -> None:
    broker = await ctx.broker(addrs=[UNREACHABLE])
    began = now()
    assert await broker.acquire(wait=1).kind() == "timeout"
    assert 0.9 < now() - began < 16
    assert not await broker.ready(0.1)


@scenario("client-library")
async def a_try_acquire_without_a_leader_is_not_connected(ctx: Context) -> None:
    server = await ctx.server(leader=UNREACHABLE)
    broker = await ctx.broker(server)
    assert await broker.acquire(wait=0).kind() == "not_connected"
    await server.opened(2)
    assert await broker.acquire(wait=0).kind() == "not_connected"
    server.name_leader(server.address)
    await server.expect_silence(0.5)


@scenario("fields")
async def a_try_acquire_sends_one_frame_with_wait_zero(ctx: Context) -> None:
    server = await ctx.server()
    broker = await ctx.ready_broker(server)
    acquire = broker.acquire(wait=0)
    request = await server.next(ACQUIRE)
    assert request.frame.wait == 0
    request.answer("T")
    assert await acquire.kind() == "timeout"
    await server.expect_silence(0.3)


@scenario("client-library")
async def busy_is_returned_without_a_retry(ctx: Context) -> None:
    server = await ctx.server()
    broker = await ctx.ready_broker(server)
    acquire = broker.acquire(wait=60)
    (await server.next(ACQUIRE)).answer("B")
    assert await acquire.kind() == "busy"
    await server.expect_silence(0.5)
    assert len(server.open_sessions) == 2


@scenario("client-wire-protocol")
async def timeout_is_returned_without_a_retry(ctx: Context) -> None:
    server = await ctx.server()
    broker = await ctx.ready_broker(server)
    acquire = broker.acquire(wait=60)
    (await server.next(ACQUIRE)).answer("T")
    assert await acquire.kind() == "timeout"
    await server.expect_silence(0.5)
    assert len(server.open_sessions) == 2


@scenario("client-library")
async def ready_requires_a_session_to_a_serving_leader(ctx: Context) -> None:
    server = await ctx.server(leader=UNREACHABLE)
    broker = await ctx.broker(server)
    began = now()
    assert not await broker.ready(0.7)
    assert 0.6 < now() - began < 15
    await server.opened(2)
    ready = broker.begin("wait_ready", timeout_ms=15_000)
    server.name_leader(server.address)
    assert await ready.answer() == {"ready": True}
    assert await broker.ready(0)
