"""Releases use the exact fencing token and retry for at most five seconds."""

import asyncio

from tests.conformance import wire
from tests.conformance.context import Context, now, scenario
from tests.conformance.server import PROBE
from tests.conformance.wire import ACQUIRE

ATTEMPTS_MAX = 8
"""Four attempts fit in five seconds, and each may go to a session in doubt and to its replacement."""


@scenario("client-library")
async def a_second_release_gives_the_result_of_the_first(ctx: Context) -> None:
    for answer, released in (("R", True), ("N", False)):
        server = await ctx.server()
        broker = await ctx.ready_broker(server)
        ticket = await ctx.held(server, broker)
        first = ticket.begin("release")
        (await server.next("R")).answer(answer)
        assert await first.answer() == {"released": released}
        assert await ticket.released() is released
        await server.expect_silence(0.2)


@scenario("client-library")
async def not_held_for_a_release_marks_the_ticket_lost(ctx: Context) -> None:
    server = await ctx.server()
    broker = await ctx.ready_broker(server)
    ticket = await ctx.held(server, broker)
    release = ticket.begin("release")
    (await server.next("R")).answer("N")
    assert await release.answer() == {"released": False}
    assert await ticket.lost()
    assert await ticket.remaining() == 0


@scenario("client-library")
async def concurrent_releases_share_one_reply(ctx: Context) -> None:
    server = await ctx.server()
    broker = await ctx.ready_broker(server)
    ticket = await ctx.held(server, broker)
    releases = [ticket.begin("release") for _ in range(3)]
    request = await server.next("R")
    await asyncio.sleep(0.3)
    request.answer("R")
    for release in releases:
        assert await release.answer() == {"released": True}


@scenario("client-library")
async def an_unanswered_release_fails_after_five_seconds(ctx: Context) -> None:
    server = await ctx.server()
    broker = await ctx.ready_broker(server)
    ticket = await ctx.held(server, broker, token=91)
    began = now()
    assert (await ticket.begin("release").failure()).kind == "io"
    assert 4.8 < now() - began < 20
    attempts = server.unread
    assert {frame.raw for frame in attempts} == {wire.numbered("R", 91, b"key")}
    assert 2 <= len(attempts) <= ATTEMPTS_MAX, attempts


@scenario("client-library")
async def a_release_that_failed_can_be_repeated(ctx: Context) -> None:
    server = await ctx.server(answers=lambda request: None)
    broker = await ctx.ready_broker(server)
    server.answers = None
    ticket = await ctx.held(server, broker)
    server.answers = lambda request: None
    assert (await ticket.begin("release").failure()).kind == "io"
    server.answers = lambda request: request.answer("R")
    assert await ticket.released()


@scenario("client-library")
async def a_release_that_was_dropped_can_be_repeated(ctx: Context) -> None:
    server = await ctx.server()
    broker = await ctx.ready_broker(server)
    ticket = await ctx.held(server, broker, token=92)
    release = ticket.begin("release")
    await server.next("R")
    await broker.driver.begin("drop", call=release.number).answer()
    assert (await release.failure()).kind == "dropped"
    server.answers = lambda request: request.answer("R")
    again = ticket.begin("release")
    for request in server.log:
        if request.frame.opcode == "R":
            request.answer("R")
    assert await again.answer() == {"released": True}


@scenario("client-library")
async def a_late_reply_to_an_earlier_attempt_is_valid(ctx: Context) -> None:
    server = await ctx.server()
    broker = await ctx.ready_broker(server)
    ticket = await ctx.held(server, broker)
    release = ticket.begin("release")
    first = await server.next("R")
    second = await server.next("R")
    first.answer("R")
    second.answer("N")
    # Both results are correct: the lock was released, and then it was not held.
    await release.answer()
    await asyncio.sleep(0.3)
    again = broker.acquire()
    (await server.next(ACQUIRE)).answer("B")
    assert await again.kind() == "busy"


@scenario("sessions")
async def a_release_can_use_another_session_than_its_acquire(ctx: Context) -> None:
    first, second = await ctx.two_nodes()
    broker = await ctx.ready_broker(first, second)
    ticket = await ctx.held(first, broker, token=93)
    first.refuses_connections = True
    for session in first.open_sessions:
        session.end()
    second.name_leader(second.address)
    release = ticket.begin("release")
    request = await second.next("R")
    assert request.frame.raw == wire.numbered("R", 93, b"key")
    request.answer("R")
    assert await release.answer() == {"released": True}


@scenario("client-library")
async def a_release_is_resent_when_its_session_closes(ctx: Context) -> None:
    server = await ctx.server()
    broker = await ctx.ready_broker(server)
    ticket = await ctx.held(server, broker)
    release = ticket.begin("release")
    (await server.next("R")).session.end()
    again = await server.next("R")
    again.answer("R")
    assert await release.answer() == {"released": True}


@scenario("client-wire-protocol")
async def a_release_follows_a_moved_reply(ctx: Context) -> None:
    first, second = await ctx.two_nodes()
    broker = await ctx.ready_broker(first, second)
    ticket = await ctx.held(first, broker)
    release = ticket.begin("release")
    first.leader = second.address
    (await first.next("R")).session.send(wire.text("M", second.address))
    (await second.next("R")).answer("R")
    assert await release.answer() == {"released": True}


@scenario("client-library")
async def a_ticket_that_is_dropped_is_released_by_its_token(ctx: Context) -> None:
    server = await ctx.server()
    broker = await ctx.ready_broker(server)
    ticket = await ctx.held(server, broker, token=94)
    await ticket.abandon()
    request = await server.next("R")
    assert request.frame.raw == wire.numbered("R", 94, b"key")
    request.answer("R")
    await server.expect_silence(0.3)


@scenario("client-library")
async def the_release_of_a_dropped_ticket_is_bounded(ctx: Context) -> None:
    server = await ctx.server()
    broker = await ctx.ready_broker(server)
    ticket = await ctx.held(server, broker)
    await ticket.abandon()
    await server.next("R")
    await asyncio.sleep(6.5)
    attempts = server.unread
    assert 2 <= len(attempts) < ATTEMPTS_MAX, attempts
    before = len(server.unread)
    await asyncio.sleep(2)
    assert len(server.unread) == before


@scenario("client-library")
async def a_released_ticket_that_is_dropped_sends_nothing(ctx: Context) -> None:
    server = await ctx.server()
    broker = await ctx.ready_broker(server)
    ticket = await ctx.held(server, broker)
    release = ticket.begin("release")
    (await server.next("R")).answer("R")
    await release.answer()
    await ticket.abandon()
    await server.expect_silence(0.5)


@scenario("client-library")
async def releases_are_pipelined(ctx: Context) -> None:
    server = await ctx.server()
    broker = await ctx.ready_broker(server)
    tickets = [
        await ctx.held(server, broker, token=1000 + number, key=f"key-{number}") for number in range(50)
    ]
    releases = [ticket.begin("release") for ticket in tickets]
    requests = [await server.next("R") for _ in releases]
    for request in reversed(requests):
        request.answer("R" if request.frame.number % 2 else "N")
    for ticket, release in zip(tickets, releases, strict=True):
        assert await release.answer() == {"released": bool(ticket.token % 2)}


@scenario("client-library")
async def open_requests_are_repeated_as_soon_as_another_leader_is_known(ctx: Context) -> None:
    """The repeats must precede an acquire that starts after the hint, which no attempt timeout guarantees."""
    silent, successor = await ctx.two_nodes()
    broker = await ctx.ready_broker(silent, successor)
    kept = await ctx.held(silent, broker, token=7, key="kept")
    done = await ctx.held(silent, broker, token=8, key="done")
    waiting = broker.acquire("waiting")
    await silent.next(ACQUIRE)
    silent.keeps_alive = False
    extension, release = kept.begin("extend", lease_ms=None), done.begin("release")
    await waiting.drop()
    await silent.until(lambda: {each.frame.opcode for each in silent.log} >= set("XRC"), "three requests")
    successor.answers = lambda request: request.answer("X" if request.frame.opcode == "X" else "R")
    successor.name_leader(successor.address)
    while not successor.probes:
        broker.acquire(PROBE)
        await asyncio.sleep(0.02)
    assert {each.frame.opcode for each in successor.log} == set("XRC")
    assert await extension.answer() == {"extended": True}
    assert await release.answer() == {"released": True}


@scenario("client-library")
async def the_old_leaders_reply_to_a_repeated_release_still_counts(ctx: Context) -> None:
    old, successor = await ctx.two_nodes()
    broker = await ctx.ready_broker(old, successor)
    ticket = await ctx.held(old, broker)
    release = ticket.begin("release")
    first = await old.next("R")
    successor.name_leader(successor.address)
    repeat = await successor.next("R")
    first.answer("R")
    assert await release.answer() == {"released": True}
    repeat.answer("N")
    await ctx.held(successor, broker, token=8)
    assert not await ticket.lost()
    assert len(old.sessions) == len(successor.sessions) == 1


@scenario("client-library", alone=True)
async def every_copy_of_a_release_may_be_answered(ctx: Context) -> None:
    """Each hint can repeat the release. A reply to a copy must not close the session under another call."""
    first, second = await ctx.two_nodes()
    broker = await ctx.ready_broker(first, second)
    release = (await ctx.held(first, broker)).begin("release")
    copies = [await first.next("R")]
    for leader in (second, first) * 3:
        probes = leader.probes
        first.leader = second.leader = leader.address
        leader.name_leader(leader.address)
        while leader.probes == probes:
            await broker.acquire(PROBE).kind()
    other = broker.acquire("other")
    while (request := await first.next("R" + ACQUIRE)).frame.opcode == "R":
        copies.append(request)
    for copy in copies:
        copy.answer("R")
    request.answer("B")
    assert await other.kind() == "busy"
    assert await release.answer() == {"released": True}
