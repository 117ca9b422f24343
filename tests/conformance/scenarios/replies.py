"""Missing, malformed and unmatched replies."""

import asyncio
from collections.abc import Callable

from tests.conformance import wire
from tests.conformance.context import Context, now, scenario
from tests.conformance.wire import ACQUIRE

OWNER = wire.TOP_BIT | 5
"""An owner that the client never used."""


@scenario("client-library")
async def a_lost_acquire_is_indeterminate_and_cancelled_at_the_new_leader(ctx: Context) -> None:
    first, second = await ctx.two_nodes()
    broker = await ctx.ready_broker(first, second)
    acquire = broker.attempt()
    sent = await first.next(ACQUIRE)
    first.refuses_connections = True
    sent.session.end()
    assert await acquire.kind() == "indeterminate"
    second.name_leader(second.address)
    cancel = await second.next("C")
    assert cancel.frame.raw == wire.numbered("C", sent.frame.number, b"key")
    cancel.answer("R")
    await second.expect_silence(0.5)


@scenario("client-library")
async def a_lost_acquire_is_never_resent(ctx: Context) -> None:
    server = await ctx.server()
    broker = await ctx.ready_broker(server)
    acquire = broker.attempt()
    sent = await server.next(ACQUIRE)
    sent.session.end()
    assert await acquire.kind() == "indeterminate"
    cancel = await server.next("C")
    assert cancel.frame.number == sent.frame.number
    cancel.answer("N")
    await server.expect_silence(0.7)
    again = broker.acquire(wait=60)
    request = await server.next(ACQUIRE)
    assert request.frame.number != sent.frame.number
    request.answer("T")
    assert await again.kind() == "timeout"


@scenario("client-library")
async def every_request_of_a_lost_session_is_cancelled(ctx: Context) -> None:
    server = await ctx.server()
    broker = await ctx.ready_broker(server)
    acquires = [broker.attempt(f"key-{number}") for number in range(50)]
    requests = [await server.next(ACQUIRE) for _ in range(50)]
    requests[0].session.end()
    for acquire in acquires:
        assert await acquire.kind() == "indeterminate"
    cancels = [await server.next("C") for _ in range(50)]
    assert {(c.frame.number, c.frame.key) for c in cancels} == {
        (r.frame.number, r.frame.key) for r in requests
    }
    for cancel in cancels:
        cancel.answer("N")


@scenario("client-library")
async def a_try_acquire_unanswered_for_five_seconds_is_indeterminate(ctx: Context) -> None:
    server = await ctx.server()
    broker = await ctx.ready_broker(server)
    began = now()
    acquire = broker.acquire(wait=0)
    sent = await server.next(ACQUIRE)
    assert await acquire.kind() == "indeterminate"
    assert 4.9 < now() - began < 20
    await sent.session.wait_closed()
    assert (await server.next("C")).frame.number == sent.frame.number


@scenario("client-library")
async def an_acquire_unanswered_two_seconds_after_another_leader_is_indeterminate(ctx: Context) -> None:
    first, second = await ctx.two_nodes()
    broker = await ctx.ready_broker(first, second)
    acquire = broker.attempt(wait=200)
    sent = await first.next(ACQUIRE)
    named = now()
    first.name_leader(second.address)
    second.name_leader(second.address)
    assert await acquire.kind() == "indeterminate"
    assert 1.9 < now() - named < 18
    await sent.session.wait_closed()
    cancel = await second.next("C")
    assert cancel.frame.number == sent.frame.number
    cancel.answer("N")


@scenario("client-library")
async def a_new_leaders_own_claim_starts_the_two_second_deadline(ctx: Context) -> None:
    first, second = await ctx.two_nodes()
    broker = await ctx.ready_broker(first, second)
    acquire = broker.attempt(wait=200)
    sent = await first.next(ACQUIRE)
    named = now()
    second.name_leader(second.address)
    assert await acquire.kind() == "indeterminate"
    assert 1.9 < now() - named < 18
    await sent.session.wait_closed()


@scenario("client-library")
async def a_leader_that_is_named_again_keeps_its_requests(ctx: Context) -> None:
    first, second = await ctx.two_nodes()
    broker = await ctx.ready_broker(first, second)
    acquire = broker.acquire(wait=200)
    sent = await first.next(ACQUIRE)
    second.name_leader(second.address)
    await asyncio.sleep(0.7)
    second.name_leader(first.address)
    first.name_leader(first.address)
    await asyncio.sleep(3)
    assert not acquire.done
    sent.answer("T")
    assert await acquire.kind() == "timeout"


@scenario("client-library")
async def a_session_silent_for_ten_seconds_is_lost(ctx: Context) -> None:
    server = await ctx.server(keeps_alive=False)
    broker = await ctx.ready_broker(server)
    acquire = broker.acquire(wait=200)
    sent = await server.next(ACQUIRE)
    # The server's last byte was its first line.
    assert 9.8 < await sent.session.wait_closed() - sent.session.connected_at < 26
    assert (await server.next("C")).frame.number == sent.frame.number
    if ctx.library.has_acquire:
        assert await acquire.kind() == "indeterminate"


@scenario("client-wire-protocol")
async def keep_alives_keep_a_session(ctx: Context) -> None:
    server = await ctx.server()
    broker = await ctx.ready_broker(server)
    acquire = broker.acquire(wait=200)
    sent = await server.next(ACQUIRE)
    # At the usual pace, a stall of 1 s in the harness would rightly make the client open another session.
    for _ in range(25):
        server.broadcast(wire.KEEP_ALIVE)
        await asyncio.sleep(0.5)
    assert not acquire.done
    assert sent.session.open
    sent.answer("T")
    assert await acquire.kind() == "timeout"
    assert len(server.sessions) == 2


MALFORMED: dict[str, Callable[[int], bytes]] = {
    "an unknown opcode": lambda owner: b"?\n",
    "a client opcode": lambda owner: wire.numbered("C", owner, b"key"),
    "a key of 129 bytes": lambda owner: wire.numbered("T", owner, b"k" * 129),
    "no key": lambda owner: wire.numbered("T", owner, b""),
    "an overlong frame": lambda owner: wire.numbered("T", owner, b"k" * 400),
    "the reserved token 0": lambda owner: wire.granted_waited(0, owner, 0, b"key"),
    "a token out of range": lambda owner: wire.granted_waited(1 << 62, owner, 0, b"key"),
    "no address": lambda owner: b"L\n",
    "an address with a space": lambda owner: b"L127.0.0.1 5225\n",
}
"""Builders of invalid replies to a given owner."""


@scenario("client-library")
async def a_malformed_reply_closes_the_session(ctx: Context) -> None:
    async def malformed(what: str, answer: Callable[[int], bytes]) -> None:
        server = await ctx.server()
        broker = await ctx.ready_broker(server)
        acquire = broker.attempt()
        sent = await server.next(ACQUIRE)
        sent.session.send(answer(sent.frame.number))
        assert await acquire.kind() == "indeterminate", what
        await sent.session.wait_closed()

    await asyncio.gather(*(malformed(what, answer) for what, answer in MALFORMED.items()))


UNCORRELATABLE = {
    "G": wire.granted_waited(5, OWNER, 0, b"key"),
    "A": wire.granted(5, OWNER, b"key"),
    "T": wire.numbered("T", OWNER, b"key"),
    "B": wire.numbered("B", OWNER, b"key"),
    "V": wire.numbered("V", OWNER, b"key"),
    "R of a token": wire.numbered("R", 12345, b"key"),
    "N of a token": wire.numbered("N", 12345, b"key"),
    "D of a token": wire.numbered("D", 12345, b"key"),
    "D of an owner": wire.numbered("D", OWNER, b"key"),
    "X": wire.numbered("X", 12345, b"key"),
    "R of an owner": wire.numbered("R", OWNER, b"key"),
    "N of an owner": wire.numbered("N", OWNER, b"key"),
}


@scenario("client-library")
async def an_unmatched_reply_closes_the_session(ctx: Context) -> None:
    async def uncorrelatable(what: str, answer: bytes) -> None:
        server = await ctx.server()
        broker = await ctx.ready_broker(server)
        acquire = broker.attempt()
        sent = await server.next(ACQUIRE)
        sent.session.send(answer)
        assert await acquire.kind() == "indeterminate", what
        await sent.session.wait_closed()

    await asyncio.gather(*(uncorrelatable(what, answer) for what, answer in UNCORRELATABLE.items()))


@scenario("client-wire-protocol")
async def a_reply_with_the_wrong_key_closes_the_session(ctx: Context) -> None:
    server = await ctx.server()
    broker = await ctx.ready_broker(server)
    for opcode in ("G", "T", "B"):
        acquire = broker.attempt()
        sent = await server.next(ACQUIRE)
        number = sent.frame.number
        wrong = b"other"
        sent.session.send(
            wire.granted_waited(5, number, 0, wrong)
            if opcode == "G"
            else wire.numbered(opcode, number, wrong)
        )
        assert await acquire.kind() == "indeterminate", opcode
        await sent.session.wait_closed()
        (await server.next("C")).answer("N")


@scenario("client-wire-protocol")
async def a_legacy_grant_is_invalid_for_an_extended_acquire(ctx: Context) -> None:
    server = await ctx.server()
    broker = await ctx.ready_broker(server)
    acquire = broker.attempt()
    sent = await server.next(ACQUIRE)
    sent.session.send(wire.granted(5, sent.frame.number, b"key"))
    assert await acquire.kind() == "indeterminate"
    await sent.session.wait_closed()


@scenario("client-library")
async def an_impossible_reported_wait_closes_the_session(ctx: Context) -> None:
    """The limit is 1.003 times the time since the request's first byte, plus 2 ms."""
    server = await ctx.server()
    broker = await ctx.ready_broker(server)
    acquire = broker.attempt()
    sent = await server.next(ACQUIRE)
    sent.grant(5, waited_ms=20_000)
    assert await acquire.kind() == "indeterminate"
    await sent.session.wait_closed()
    cancel = await server.next("C")
    assert cancel.frame.number == sent.frame.number
    cancel.answer("R")


@scenario("client-library")
async def a_reported_wait_up_to_the_elapsed_time_is_valid(ctx: Context) -> None:
    server = await ctx.server()
    broker = await ctx.ready_broker(server)
    acquire = broker.acquire(wait=60)
    sent = await server.next(ACQUIRE)
    await asyncio.sleep(1)
    sent.grant(5, waited_ms=1000)
    assert (await acquire.ticket()).token == 5
