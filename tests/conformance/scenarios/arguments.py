"""Argument validation. Times round up to whole seconds; out-of-range values are rejected, never clamped."""

import math

import pytest

from tests.conformance.context import Broker, Context, now, scenario
from tests.conformance.library import CallError
from tests.conformance.server import Server
from tests.conformance.wire import ACQUIRE


async def wire_lease(server: Server, broker: Broker, wait: float, lease: float, budget: float = 0) -> int:
    """Check the wait on the wire and return the lease on the wire."""
    began = now()
    acquire = broker.acquire(wait=wait, lease=lease, budget=budget)
    request = await server.next(ACQUIRE)
    request.answer("B")
    assert await acquire.kind() == "busy"
    assert math.ceil(wait - (request.at - began)) <= request.frame.wait <= math.ceil(wait)
    return request.frame.lease


def assert_invalid(error: CallError, field: str, *words: str) -> None:
    """Assert that the error names the field, the value and the allowed range."""
    assert error.kind == "invalid_input", error
    assert error.field == field, error
    assert error.value is not None, error
    for word in words:
        assert word in error.range, error
    assert field in error.message, error


@scenario("fields")
async def waits_and_leases_are_rounded_up(ctx: Context) -> None:
    server = await ctx.server()
    broker = await ctx.ready_broker(server)
    assert await wire_lease(server, broker, 0, 0.001) == 1
    assert await wire_lease(server, broker, 5, 1) == 1
    assert await wire_lease(server, broker, 4.9, 1.001) == 2
    assert await wire_lease(server, broker, 254.9, 249.001) == 250
    assert await wire_lease(server, broker, 255, 250) == 250


@scenario("fields")
async def a_wait_above_255_s_is_refused(ctx: Context) -> None:
    server = await ctx.server()
    broker = await ctx.ready_broker(server)
    for wait in (255.001, 256, 65_536 + 5, 10**9):
        assert_invalid(await broker.acquire(wait=wait).failure(), "wait", "0", "255")
    assert not server.log


@scenario("fields")
async def a_lease_of_0_or_above_250_s_is_refused(ctx: Context) -> None:
    server = await ctx.server()
    broker = await ctx.ready_broker(server)
    for lease in (0, 250.001, 251, 65_536 + 5, 10**9):
        assert_invalid(await broker.acquire(lease=lease).failure(), "lease", "1", "250")
    ticket = await ctx.held(server, broker)
    for lease in (0, 250.001):
        assert_invalid(
            await ticket.begin("extend", lease_ms=round(lease * 1000)).failure(), "lease", "1", "250"
        )
    assert len(server.log) == 1


@scenario("client-library")
async def a_budget_above_the_rounded_lease_is_refused(ctx: Context) -> None:
    server = await ctx.server()
    broker = await ctx.ready_broker(server)
    for lease, budget in ((30, 30.001), (1.2, 2.001), (250, 250.001), (250, 10**9)):
        assert_invalid(await broker.acquire(lease=lease, budget=budget).failure(), "min_work_budget", "0")
    assert not server.log
    # The lease is rounded first.
    assert await wire_lease(server, broker, 5, 1.2, 1.9) == 2
    assert await wire_lease(server, broker, 5, 250, 250) == 250


@scenario("fields")
async def an_invalid_key_is_refused(ctx: Context) -> None:
    server = await ctx.server()
    broker = await ctx.ready_broker(server)
    for key in ("", "x" * 129, "é" * 65, "a b", " ", "a\nb", "key\n", "a\rb"):
        assert_invalid(await broker.acquire(key).failure(), "key", "1", "128")
    assert not server.log


@scenario("client-library")
async def an_invalid_address_is_refused(ctx: Context) -> None:
    for address in (
        "https://localhost:5225",
        "tcp://user:password@localhost:5225",
        "host:0",
        "host:65536",
        ":5225",
        "a+b:5225",
        "::1:5225",
        "x" * 121 + ":1",
        "",
    ):
        with pytest.raises(CallError) as caught:
            await ctx.broker(addrs=[address])
        assert_invalid(caught.value, "addrs")
    with pytest.raises(CallError) as caught:
        await ctx.broker(addrs=[])
    assert_invalid(caught.value, "addrs")


@scenario("client-library")
async def bad_input_is_refused_without_a_session_too(ctx: Context) -> None:
    broker = await ctx.broker(addrs=["127.0.0.1:1"])
    assert_invalid(await broker.acquire("a b").failure(), "key", "1", "128")
    assert_invalid(await broker.acquire(lease=251).failure(), "lease", "1", "250")


@scenario("client-library")
async def common_address_spellings_are_accepted(ctx: Context) -> None:
    for spelling in ("tcp://{0}", "TCP://{0}/", "\ufeff {0}\n", "{0},", "{0}, tcp://{0}"):
        server = await ctx.server()
        broker = await ctx.broker(addrs=[spelling.format(server.address)])
        assert (await ctx.held(server, broker)).key == "key", spelling
