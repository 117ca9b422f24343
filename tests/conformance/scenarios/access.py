"""Client tokens with limited rights: the `D` reply, quotas and removal."""

from tests.conformance import wire
from tests.conformance.context import Context, scenario
from tests.conformance.scenarios.scheduling import leader_and_broker
from tests.conformance.wire import ACQUIRE


@scenario("client-library")
async def denied_and_quota_refusals_are_final_and_spare_other_calls(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx)
    other = broker.acquire("other")
    waiting = await server.next(ACQUIRE)
    calls = (
        (ACQUIRE, lambda: broker.acquire("seat")),
        ("W", lambda: broker.lock("seat")),
        ("W", lambda: broker.lock("hall", "seat")),
        ("W", lambda: broker.lock("seat", limit=2)),
    )
    for reply, kind, cause in (("D", "denied", "prefixes"), ("B", "busy", "quota")):
        for opcode, start in calls:
            call = start()
            (await server.next(opcode)).answer(reply)
            error = await call.failure()
            assert (error.kind, "seat" in error.message, cause in error.message) == (kind, True, True), error
    waiting.grant(5)
    assert (await other.ticket()).token == 5
    assert len(server.log) == 1 + 2 * len(calls)


@scenario("client-wire-protocol")
async def a_clock_sample_precedes_the_first_request(ctx: Context) -> None:
    """A node sends `D` only to sessions that have sent a `W`."""
    server, broker = await leader_and_broker(ctx)
    broker.acquire()
    request = await server.next(ACQUIRE)
    session = request.session
    assert session.received.index(session.clock_samples[0].raw) < session.received.index(request.frame.raw)


@scenario("client-library")
async def a_denied_release_or_extension_leaves_the_ticket_held(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx)
    ticket = await ctx.held(server, broker, lease=100)
    server.answers = lambda request: request.answer("D")
    assert (await ticket.begin("extend", lease_ms=250_000).failure()).kind == "denied"
    assert (await ticket.begin("release").failure()).kind == "denied"
    assert 0 < await ticket.remaining() <= 100
    server.answered.clear()
    server.answers = lambda request: request.answer("R")
    assert await ticket.released()
    assert len(server.sessions) == 2


@scenario("client-library")
async def a_denial_that_crosses_the_cancel_keeps_the_session(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx)
    other = broker.acquire("other")
    waiting = await server.next(ACQUIRE)
    for reply in ("D", "N"):  # The cancel of a key set names only its first key, which may be allowed.
        lock = broker.lock("hall", "seat")
        request = await server.next("W")
        await lock.drop()
        cancel = await server.next("C")
        request.answer("D")
        cancel.answer(reply)
    waiting.grant(5)
    assert (await other.ticket()).token == 5


@scenario("client-library")
async def a_lost_lock_whose_cancel_is_denied_is_not_repeated(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx)
    lock = broker.lock("key")
    request = await server.next("W")
    server.answers = lambda request: request.answer("D")
    request.session.end()
    assert await lock.kind() == "denied"
    assert {each.frame.opcode for each in server.log[1:]} == {"C"}


@scenario("client-library")
async def a_removed_token_fails_every_call_until_it_is_added_again(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx)
    ticket = await ctx.held(server, broker, lease=250)
    lock = broker.lock("other")
    await server.next("W")
    sessions, server.tokens = server.open_sessions, ("another",)
    server.broadcast(wire.text("E", "auth_failed"))
    for session in sessions:
        await session.wait_closed()
    assert await lock.kind() == "auth"
    for operation in ("extend", "release"):
        assert (await ticket.begin(operation).failure()).kind == "auth", operation
    assert await broker.acquire().kind() == "auth"
    assert not await ticket.lost()
    server.tokens, server.answers = (), lambda request: request.answer("R")
    await server.opened()
    assert await ticket.released()
