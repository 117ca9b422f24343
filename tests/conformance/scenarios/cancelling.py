"""Dropped futures and cancelled tasks."""

import asyncio
import random

from tests.conformance import wire
from tests.conformance.context import Context, now, scenario
from tests.conformance.scenarios.waiting import UNREACHABLE
from tests.conformance.server import Request, Server
from tests.conformance.wire import ACQUIRE


@scenario("client-library")
async def an_acquire_dropped_before_sending_is_never_sent(ctx: Context) -> None:
    server = await ctx.server(leader=UNREACHABLE)
    broker = await ctx.broker(server)
    acquire = broker.acquire(wait=60)
    kept = broker.acquire("kept", wait=60)
    await server.opened(2)
    await acquire.drop()
    server.name_leader(server.address)
    request = await server.next(ACQUIRE)
    assert request.frame.key == b"kept"
    request.answer("T")
    assert await kept.kind() == "timeout"
    await server.expect_silence(0.5)


@scenario("client-library")
async def an_acquire_dropped_after_sending_is_cancelled_on_its_session(ctx: Context) -> None:
    for answer in ("R", "N"):
        server = await ctx.server()
        broker = await ctx.ready_broker(server)
        other = broker.acquire("other", wait=60)
        unrelated = await server.next(ACQUIRE)
        acquire = broker.acquire(wait=60)
        sent = await server.next(ACQUIRE)
        await acquire.drop()
        cancel = await server.next("C")
        assert cancel.session is sent.session
        assert (cancel.frame.number, cancel.frame.key) == (sent.frame.number, b"key")
        cancel.answer(answer)
        await server.expect_silence(0.3)
        assert sent.session.open
        unrelated.answer("T")
        assert await other.kind() == "timeout"
        assert len(server.sessions) == 2


@scenario("client-library")
async def a_cancel_unanswered_for_three_seconds_closes_its_session(ctx: Context) -> None:
    server = await ctx.server()
    broker = await ctx.ready_broker(server)
    other = broker.attempt("other", wait=200)
    await server.next(ACQUIRE)
    acquire = broker.acquire(wait=200)
    sent = await server.next(ACQUIRE)
    dropped = now()
    await acquire.drop()
    await server.next("C")
    assert 2.8 < await sent.session.wait_closed() - dropped < 18
    assert await other.kind() == "indeterminate"


@scenario("client-library")
async def a_grant_that_crosses_the_cancel_is_released_by_its_token(ctx: Context) -> None:
    server = await ctx.server()
    broker = await ctx.ready_broker(server)
    acquire = broker.acquire(wait=60)
    sent = await server.next(ACQUIRE)
    await acquire.drop()
    cancel = await server.next("C")
    sent.grant(71)
    release = await server.next("R")
    assert release.frame.raw == wire.numbered("R", 71, b"key")
    cancel.answer("R")
    release.answer("N")
    await server.expect_silence(0.3)
    assert sent.session.open


@scenario("client-library")
async def a_grant_after_the_cancel_reply_is_released(ctx: Context) -> None:
    server = await ctx.server()
    broker = await ctx.ready_broker(server)
    acquire = broker.acquire(wait=60)
    sent = await server.next(ACQUIRE)
    await acquire.drop()
    (await server.next("C")).answer("R")
    sent.grant(72)
    release = await server.next("R")
    assert release.frame.raw == wire.numbered("R", 72, b"key")
    release.answer("R")
    assert sent.session.open


@scenario("client-library")
async def late_replies_to_a_cancelled_acquire_are_ignored(ctx: Context) -> None:
    for late in ("T", "B", "V"):
        server = await ctx.server()
        broker = await ctx.ready_broker(server)
        acquire = broker.acquire(wait=60)
        sent = await server.next(ACQUIRE)
        await acquire.drop()
        cancel = await server.next("C")
        sent.answer(late)
        cancel.answer("N")
        await asyncio.sleep(0.2)
        assert sent.session.open, late
        if late == "V":
            server.name_leader(server.address)
        again = broker.acquire(wait=60)
        (await server.next(ACQUIRE)).answer("B")
        assert await again.kind() == "busy"


@scenario("requests")
async def a_timeout_after_the_cancel_reply_is_ignored(ctx: Context) -> None:
    server = await ctx.server()
    broker = await ctx.ready_broker(server)
    acquire = broker.acquire(wait=60)
    sent = await server.next(ACQUIRE)
    await acquire.drop()
    (await server.next("C")).answer("R")
    sent.answer("T")
    await asyncio.sleep(0.2)
    assert sent.session.open


@scenario("client-library", alone=True)
async def a_hundred_dropped_acquires_are_all_cancelled(ctx: Context) -> None:
    server = await ctx.server()
    broker = await ctx.ready_broker(server)
    acquires = [broker.acquire(f"key-{number}", wait=60) for number in range(100)]
    requests = [await server.next(ACQUIRE) for _ in range(100)]
    await asyncio.gather(*(acquire.drop() for acquire in acquires))
    cancels = [await server.next("C") for _ in range(100)]
    assert {cancel.frame.number for cancel in cancels} == {request.frame.number for request in requests}
    for cancel in cancels:
        cancel.answer("R")
    await server.expect_silence(0.3)
    assert len(server.sessions) == 2


@scenario("client-library")
async def dropping_at_any_moment_leaves_no_lock_held(ctx: Context) -> None:
    rng = random.Random(7)
    held: dict[int, Request] = {}
    cancelled: set[int] = set()
    tokens = iter(range(1, 10_000))

    def serve(server: Server) -> None:
        def on(request: Request) -> None:
            number = request.frame.number
            if request.frame.opcode in ACQUIRE:
                if number in cancelled:
                    request.answer("T")
                    return
                token = next(tokens)
                held[token] = request
                request.grant(token)
            elif request.frame.opcode == "R":
                request.answer("R" if held.pop(number, None) else "N")
            else:
                assert request.frame.opcode == "C"
                cancelled.add(number)
                found = [token for token, owner in held.items() if owner.frame.number == number]
                for token in found:
                    del held[token]
                request.answer("R" if found else "N")

        server.answers = on

    server = await ctx.server()
    serve(server)
    broker = await ctx.ready_broker(server)

    async def caller(number: int) -> None:
        for _ in range(10):
            acquire = broker.acquire(f"key-{number}", wait=60)
            for _ in range(rng.randrange(4)):
                await asyncio.sleep(rng.choice((0, 0.0005, 0.002)))
            if await acquire.dropped_or_granted():
                await (await acquire.ticket()).abandon()

    await asyncio.gather(*map(caller, range(20)))
    await server.until(lambda: not held, "all locks are released")
    assert len(server.sessions) == 2
