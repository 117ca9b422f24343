"""The caller's limit on how many of a broker's calls wait for a key."""

import asyncio
import re

from tests.conformance.context import Acquire, Context, scenario
from tests.conformance.scenarios.contract import leader_and_broker, verdict
from tests.conformance.scenarios.overload import frames_of, keep_waiting, time_out
from tests.conformance.wire import ACQUIRE

SECTION = "overload"


async def refused(call: Acquire, *, unavailable: bool = False) -> str:
    """Assert that the limit refuses a call, and return the message."""
    error = await call.failure()
    assert (error.kind, error.unavailable) == ("timeout", unavailable), error
    assert re.search("max_?waiting", error.message, re.IGNORECASE), error
    return error.message


@scenario(SECTION)
async def a_call_beyond_its_limit_fails_and_sends_nothing(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx, scripts_inspections=True)
    kinds = {"lock": {}, "semaphore": {"limit": 5}, "reader": {"shared": True}}
    for key, options in kinds.items():
        for _ in range(2):
            broker.lock(key, max_waiting=2, **options)
            await server.next(ACQUIRE)
        for wait in (0, 200):
            assert key in await refused(broker.lock(key, wait=wait, max_waiting=2, **options))
    await server.expect_silence(0.3)
    assert frames_of(server) == {"W": 6}


@scenario(SECTION)
async def only_limited_calls_count_and_each_has_its_own_limit(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx, scripts_inspections=True)
    for options in ({}, {"max_waiting": 1}, {}, {"max_waiting": 2}):
        broker.lock("key", **options)
        await server.next(ACQUIRE)
    await refused(broker.lock("key", max_waiting=2))
    (await ctx.broker(server)).lock("key", max_waiting=1)
    await server.next(ACQUIRE)


@scenario(SECTION)
async def a_call_counts_until_its_grant_failure_or_cancellation(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx)
    for ending in ("grant", "T", "B", "F", "D", "drop", "grant"):
        call = broker.lock("key", max_waiting=1)
        request = await server.next(ACQUIRE)
        await refused(broker.lock("key", max_waiting=1))
        if ending == "grant":
            request.grant(7 + len(server.log))
            await call.ticket()
        elif ending == "drop":
            await call.drop()
            (await server.next("C")).answer("N")
        else:
            request.answer(ending)
            await call.failure()


@scenario(SECTION)
async def a_key_set_counts_on_each_key_and_a_refused_one_on_none(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx, scripts_inspections=True)
    both = broker.lock("first", "second", "first", max_waiting=1)
    request = await server.next(ACQUIRE)
    for keys in (["first"], ["second"], ["other", "second"]):
        await refused(broker.lock(*keys, max_waiting=1))
    broker.lock("other", max_waiting=1)
    await server.next(ACQUIRE)
    request.grant(7)
    await both.ticket()
    for key in ("first", "second"):
        broker.lock(key, max_waiting=1)
        await server.next(ACQUIRE)


@scenario(SECTION)
async def a_call_counts_once_through_a_leader_change(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx, scripts_inspections=True)
    broker.lock("key", max_waiting=2)
    (await server.next(ACQUIRE)).answer("V")
    # The same node wins again. News from another session could pass the reply, and the call would then cancel first.
    server.name_leader(server.address)
    await server.next(ACQUIRE)
    await refused(broker.lock("key", max_waiting=1))
    broker.lock("key", max_waiting=2)
    await server.next(ACQUIRE)


@scenario(SECTION)
async def a_refusal_during_an_outage_is_marked_as_one(ctx: Context) -> None:
    server = await ctx.server(scripts_inspections=True, refuses_connections=True, answers=time_out)
    broker = await ctx.broker(server)
    first = broker.lock("free", max_waiting=1)
    assert await verdict(broker.lock("other", wait=0)) == ("not_connected", True)
    await asyncio.sleep(3.1)  # The time that a try-acquire allows for connecting has then passed.
    await refused(broker.lock("free", max_waiting=1), unavailable=True)
    server.refuses_connections = False
    await first.ticket()


@scenario(SECTION)
async def a_refusal_is_an_outage_from_an_unanswered_call_until_the_leader_speaks(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx, scripts_inspections=True, keeps_alive=False)
    broker.lock("key", max_waiting=1)
    await server.next(ACQUIRE)
    assert await verdict(broker.lock("other", wait=0.1, max_waiting=1)) == ("timeout", True)
    await refused(broker.lock("key", max_waiting=1), unavailable=True)
    server.answers, server.keeps_alive = keep_waiting, True
    await broker.lock("free").ticket()
    await refused(broker.lock("key", max_waiting=1))


@scenario(SECTION)
async def a_refusal_is_an_outage_once_any_other_call_has_reported_one(ctx: Context) -> None:
    async def after(failing: str) -> None:
        server, broker = await leader_and_broker(ctx, scripts_inspections=True, keeps_alive=False)
        ticket = await ctx.held(server, broker, key="held")
        broker.lock("key", max_waiting=1)
        await server.next(ACQUIRE)
        await refused(broker.lock("key", max_waiting=1))
        if failing in ("release", "extend"):
            # The node stays connected and says nothing, so only the failed call shows the outage.
            server.silent = True
            call = ticket.begin(failing)
        else:
            call = getattr(broker, failing)("other", wait=0.1)
        assert (await call.failure()).unavailable, failing
        await refused(broker.lock("key", max_waiting=1), unavailable=True)
        server.silent = False

    await asyncio.gather(*map(after, ("lock", "acquire", "release", "extend")))


@scenario(SECTION)
async def a_limit_below_one_is_invalid(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx)
    error = await broker.lock("key", max_waiting=0).failure()
    assert (error.kind, error.field) == ("invalid_input", "max_waiting")
    assert not server.log
