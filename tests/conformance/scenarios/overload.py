"""What a timeout costs, and how a broker behaves when more callers arrive than can be served."""

from __future__ import annotations

import asyncio
from collections import Counter

from tests.conformance import wire
from tests.conformance.context import Context, now, refuse_everything, scenario
from tests.conformance.scenarios.connections import DOUBT_S, serve
from tests.conformance.scenarios.contract import leader_and_broker, verdict
from tests.conformance.server import Request, Server
from tests.conformance.wire import ACQUIRE

SECTION = "overload"


def frames_of(server: Server) -> Counter[str]:
    return Counter(request.frame.opcode for request in server.log)


@scenario(SECTION)
async def the_leader_ends_an_exact_wait_without_a_check_or_a_cancel(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx, exact_waits=True, scripts_inspections=True)
    began, lock = now(), broker.lock("key", wait=1.5)
    sent = await server.next(ACQUIRE)
    (wait_ms,) = (int(option.removeprefix("w")) for option in sent.frame.options)
    assert 1500 - (sent.at - began) * 1000 <= wait_ms <= 1500
    assert sent.frame.wait == -(-wait_ms // 1000)
    # Nothing answers, so the first thing that the client sends is its cancel, after the leader's time is up.
    cancel = await server.next("C")
    assert cancel.at - began > 1.99
    assert await verdict(lock) == ("timeout", True)
    cancel.answer("N")


@scenario(SECTION)
async def timeouts_share_their_inspections(ctx: Context) -> None:
    def hold(request: Request) -> None:
        if request.frame.opcode == "I":
            request.state(3, wire.holder(5))
        else:
            request.answer("T")

    server, broker = await leader_and_broker(ctx, exact_waits=True, scripts_inspections=True, answers=hold)
    began = now()
    for _ in range(5):
        locks = [broker.lock("key", wait=30.5) for _ in range(40)]
        assert {await verdict(lock) for lock in locks} == {("timeout", False)}
    sent = frames_of(server)
    assert 1 <= sent.pop("I") <= 4 * (2 + (now() - began) / 0.5)
    assert sent == {"W": 200}


@scenario(SECTION)
async def a_release_passes_a_burst_that_the_leader_has_not_read(ctx: Context) -> None:
    server = await ctx.server(exact_waits=True, scripts_inspections=True)
    broker = await ctx.ready_broker(server, driver=await ctx.own_driver())
    ticket = await ctx.held(server, broker, lease=120)
    server.log.clear()
    server.answers = lambda request: request.frame.opcode == "R" and request.answer("R")
    locks = [broker.lock("other", wait=200) for _ in range(1100)]
    await server.until(lambda: frames_of(server)["I"] > 0, "a probe")
    assert await ticket.released()
    assert 256 <= frames_of(server)["W"] <= 1024
    server.answers = refuse_everything
    for request in server.log:
        if request.frame.opcode != "R":
            refuse_everything(request)
    assert {await verdict(lock) for lock in locks} == {("timeout", False)}
    assert frames_of(server)["W"] == 1100


@scenario(SECTION)
async def a_reply_from_before_a_freeze_does_not_make_a_dead_connection_look_busy(ctx: Context) -> None:
    driver, server = await ctx.own_driver(), await ctx.server(exact_waits=True, scripts_inspections=True)
    broker = await ctx.ready_broker(server, driver=driver)
    served = broker.lock("served", wait=200, lease=120)
    request = await server.next(ACQUIRE)
    lost = broker.lock("lost", wait=3)
    await server.next(ACQUIRE)
    with driver.frozen():
        await asyncio.sleep(0.2)
        request.grant(5)
        await asyncio.sleep(DOUBT_S + 2)
    assert await verdict(lost) in {("timeout", True), ("indeterminate", True)}
    assert (await served.ticket()).token == 5
    server.answers = serve
