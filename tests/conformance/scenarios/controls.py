"""Pools and pauses on a scripted server: the option `p` of `W`, and the request and the reply `Z`."""

import asyncio

from tests.conformance import wire
from tests.conformance.context import Broker, Context, scenario
from tests.conformance.library import CallError
from tests.conformance.scenarios.arguments import assert_invalid
from tests.conformance.scenarios.contract import elected, finish, stand
from tests.conformance.scenarios.once import JOB, MARKER, Leases
from tests.conformance.server import Request, Server
from tests.conformance.wire import ACQUIRE

SECTION = "pools-and-pauses"
NO_POOL = 65_535
WHO, REASON = "operator", "incident 4711 é"
UNTIL_MS = 2_225_000_000_123
"""In July 2040, so that every time zone shows that year."""


async def leader_and_broker(ctx: Context, **options: object) -> tuple[Server, Broker]:
    server = await ctx.server(explains=True, scripts_inspections=True, **options)
    return server, await ctx.ready_broker(server)


def pause(key: str, until_ms: int = 0) -> dict[str, object]:
    return {"key": key, "who": WHO, "reason": REASON, "until_ms": until_ms}


def refuse_as_paused(request: Request, reply: str, until_ms: int = 0, key: str = "") -> None:
    request.explain("paused", until_ms, WHO, REASON, key)
    request.answer(reply)


def assert_carries(ctx: Context, error: CallError, expected: dict[str, object]) -> None:
    assert error.pause == (expected if ctx.library.errors_carry_pause else None), error


def assert_paused(ctx: Context, error: CallError, kind: str, key: str, until_ms: int = 0) -> None:
    assert (error.kind, error.unavailable) == (kind, False), error
    assert_carries(ctx, error, pause(key, until_ms))
    assert f"'{key}' is paused by {WHO}: {REASON}" in error.message, error
    assert ("2040" in error.message) == bool(until_ms), error


def assert_hides_the_wires_limit(error: CallError) -> None:
    assert not any(text in error.message for text in ("10000", "10,000", "65535", "65,535")), error


# --- The frame `Z`


@scenario(SECTION)
async def a_session_asks_for_explanations_only_if_the_banner_offers_them(ctx: Context) -> None:
    for explains in True, False:
        server = await ctx.server(explains=explains)
        (await ctx.ready_broker(server)).lock("key")
        request = await server.next("W")
        assert request.session.reads_explanations == explains
        if explains:
            received, hello = request.session.received, request.session.hello
            sent = received[received.index(hello) + len(hello) :]
            assert sent.index(b"F\n") < sent.index(b"Z\n") < sent.index(request.frame.raw)


@scenario(SECTION)
async def an_explanation_answers_nothing_and_a_stray_or_unknown_one_is_ignored(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx)
    lock = broker.lock("key")
    request = await server.next("W")
    request.session.send(wire.explanation(request.frame.number ^ 1, "paused", "key", 0, WHO, REASON))
    request.explain("a_later_cause", 5, WHO, REASON)
    await asyncio.sleep(0.2)
    assert not lock.done
    request.answer("B")
    error = await lock.failure()
    assert (error.kind, error.pause, REASON in error.message) == ("busy", None, False), error
    assert (len(server.sessions), len(server.open_sessions)) == (2, 2)


@scenario(SECTION)
async def an_explanation_may_be_long_have_more_fields_and_arrive_in_pieces(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx, keeps_alive=False)
    lock = broker.lock("key")
    request = await server.next("W")
    text = f"paused\rkey\r0\r{WHO}\r{REASON}\r".encode().ljust(2048, b"x")
    frame = wire.numbered("Z", request.frame.number, text)
    for piece in frame[:5], frame[5:1000], frame[1000:]:
        request.session.send(piece)
        await asyncio.sleep(0.05)
    request.answer("B")
    assert_paused(ctx, await lock.failure(), "busy", "key")


@scenario(SECTION)
async def a_malformed_explanation_closes_the_session(ctx: Context) -> None:
    numbers = (b"paused\rkey\r%b\r\r" % number for number in (b"", b"x", b"-1", b"1" * 19))
    for text in (b"paused\rkey\r0", *numbers):
        server, broker = await leader_and_broker(ctx)
        broker.lock("key")
        request = await server.next("W")
        request.session.send(wire.numbered("Z", request.frame.number, text))
        await request.session.wait_closed()


@scenario(SECTION)
async def an_explanation_describes_only_the_next_reply_of_its_request(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx)
    first = broker.lock("key")
    explained = await server.next("W")
    second = broker.lock("key")
    plain = await server.next("W")
    explained.explain("paused", 0, WHO, REASON)
    plain.answer("B")
    assert "paused" not in (await second.failure()).message
    explained.answer("V")
    server.name_leader(server.address)
    (await server.next("W")).answer("B")
    assert "paused" not in (await first.failure()).message


@scenario(SECTION)
async def an_explanation_that_crosses_the_cancel_keeps_the_session(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx)
    other = broker.lock("other")
    waiting = await server.next("W")
    lock = broker.lock("key")
    request = await server.next("W")
    await lock.drop()
    cancel = await server.next("C")
    refuse_as_paused(request, "T")
    cancel.answer("N")
    waiting.grant(5)
    assert (await other.ticket()).token == 5


# --- Pools


@scenario(SECTION)
async def a_semaphore_without_a_limit_asks_for_the_pool(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx)
    lock = broker.lock("gpu", pool=True)
    request = await server.next("W")
    assert (request.frame.limit, request.frame.options) == (10_000, ("p",))
    request.grant(5, slot=9_999)
    assert (await lock.ticket()).slots == [9_999]
    lock = broker.lock("cpu", pool=True, weight=2, note="job")
    (await server.next("W")).answer("V")
    server.name_leader(server.address)
    repeat = await server.next("W")
    assert (repeat.frame.limit, sorted(repeat.frame.options or ())) == (10_000, ["c2", "njob", "p"])
    repeat.grant_slots(6, 1, 11)
    assert (await lock.ticket()).slots == [1, 11]


@scenario(SECTION)
async def a_weight_that_no_pool_can_have_is_refused_before_sending(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx)
    for weight in 0, 10_001:
        assert_invalid(await broker.lock("gpu", pool=True, weight=weight).failure(), "weight", "1")
    assert not server.log


@scenario(SECTION)
async def a_missing_pool_is_a_conflict_that_names_the_command(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx)
    lock = broker.lock("gpu", pool=True)
    request = await server.next("W")
    request.session.send(wire.conflict_limit(request.frame.number, NO_POOL, b"gpu"))
    error = await lock.failure()
    assert error.kind == "conflict", error
    assert "there is no pool 'gpu'" in error.message, error
    assert "ticketing pool set gpu --limit N" in error.message, error
    assert_hides_the_wires_limit(error)
    assert len(server.log) == 1


@scenario(SECTION)
async def an_unsupported_pool_names_the_command_that_finishes_the_upgrade(ctx: Context) -> None:
    for explains, weight in (True, 1), (True, 2), (False, 1):
        server = await ctx.server(explains=explains, answers=lambda request: request.answer("U"))
        error = await (await ctx.ready_broker(server)).lock("gpu", pool=True, weight=weight).failure()
        assert error.kind == "unsupported", error
        assert "pools need a finished upgrade" in error.message, error
        assert "ticketing finish-upgrade" in error.message, error


@scenario(SECTION)
async def a_timeout_in_a_pool_never_shows_the_limit_on_the_wire(ctx: Context) -> None:
    def answer(request: Request) -> None:
        if request.frame.opcode == "I":
            request.explain("pool", 4)
            request.state(3, wire.holder(5, limit=4, slot="0 3 0"), in_use=3)
        else:
            request.answer("T")

    _, broker = await leader_and_broker(ctx, answers=answer)
    error = await broker.lock("gpu", pool=True, weight=2, wait=0).failure()
    assert (error.kind, error.pause) == ("timeout", None), error
    assert_hides_the_wires_limit(error)


@scenario(SECTION)
async def a_pool_that_is_too_small_is_busy_and_names_the_disabled_slot(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx)
    for options, who, reason in ({"pool": True}, "", ""), ({"limit": 8, "wait": 0}, WHO, "fan broken"):
        lock = broker.lock("gpu", weight=4, **options)
        request = await server.next("W")
        request.explain("pool_too_small", 3, who, reason)
        request.answer("B")
        error = await lock.failure()
        assert (error.kind, error.unavailable, error.pause) == ("busy", False, None), error
        assert "the pool 'gpu' has only 3 permits in service for this call, which needs 4" in error.message
        assert (f"; a slot was disabled by {WHO}: fan broken" in error.message) == bool(who), error
        assert ("disabled" in error.message) == bool(who), error
    assert [each.frame.opcode for each in server.log if each.frame.opcode != "I"] == ["W", "W"]


# --- Client tokens


@scenario(SECTION)
async def a_weight_above_the_quota_is_denied(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx)
    lock = broker.lock("gpu", limit=8, weight=5)
    request = await server.next("W")
    request.explain("over_quota", 2, "team")
    request.answer("B")
    error = await lock.failure()
    assert (error.kind, error.unavailable) == ("denied", False), error
    assert "the weight 5 is above the client token's quota of 2 permits, so no retry can" in error.message
    assert "--max-held" in error.message, error
    assert len(server.log) == 1


@scenario(SECTION)
async def a_denial_lists_the_prefixes_of_the_client_token(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx)
    for opcode, start in ("W", lambda: broker.lock("key")), ("I", lambda: broker.begin("inspect", key="key")):
        for count, prefixes in (
            (2, ["shop/", "cart/"]),
            (21, [f"team-{name}/" for name in "abcdefgh"]),
            (0, []),
        ):
            call = start()
            request = await server.next(opcode)
            if count:
                request.explain("out_of_scope", count, "team", " ".join(prefixes))
            request.answer("D")
            error = await call.failure()
            assert (error.kind, "token list" in error.message) == ("denied", False), error
            assert all(prefix in error.message for prefix in prefixes), error
            assert ("13 more" in error.message) == (count == 21), error
            assert count or "operator" in error.message, error


# --- Pauses


@scenario(SECTION)
async def a_paused_key_gives_its_reason_without_a_retry_or_an_inspection(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx)
    calls = (
        lambda wait: broker.acquire("deploy", wait=wait),
        lambda wait: broker.lock("deploy", wait=wait),
        lambda wait: broker.lock("build", "deploy", wait=wait),
        lambda wait: broker.lock("deploy", pool=True, wait=wait),
    )
    for start in calls:
        for wait, reply, kind, until_ms in (60, "T", "timeout", 0), (60, "B", "busy", UNTIL_MS):
            call = start(wait)
            refuse_as_paused(await server.next(ACQUIRE), reply, until_ms, "deploy")
            assert_paused(ctx, await call.failure(), kind, "deploy", until_ms)
    await server.expect_silence(0.3)


@scenario(SECTION)
async def a_try_of_a_paused_key_is_busy_and_no_outage(ctx: Context) -> None:
    """The server answers no inspection, so a leader check would mark the error."""
    server, broker = await leader_and_broker(ctx)
    lock = broker.lock("deploy", wait=0)
    refuse_as_paused(await server.next("W"), "B")
    assert_paused(ctx, await lock.failure(), "busy", "deploy")
    await server.expect_silence(0.3)


@scenario(SECTION)
async def a_pause_without_an_author_or_a_reason_omits_them(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx)
    for who, reason, text in (
        (WHO, "", f"paused by {WHO}"),
        ("", REASON, f"paused: {REASON}"),
        ("", "", "paused"),
    ):
        lock = broker.lock("key")
        request = await server.next("W")
        request.explain("paused", 0, who, reason)
        request.answer("T")
        error = await lock.failure()
        assert_carries(ctx, error, {"key": "key", "who": who, "reason": reason, "until_ms": 0})
        _, found, rest = error.message.partition(f"'key' is {text}")
        assert found, error
        assert not rest.startswith((":", " by")), error


@scenario(SECTION)
async def a_long_wait_goes_on_through_a_pause_and_forgets_it(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx)
    lock = broker.lock("key", wait=3600)
    first = await server.next("W")
    refuse_as_paused(first, "T")
    repeat = await server.next("W")
    assert repeat.frame.first_us == first.frame.first_us
    repeat.answer("B")
    error = await lock.failure()
    assert (error.kind, error.pause, "paused" in error.message) == ("busy", None, False), error


@scenario(SECTION)
async def the_last_request_of_a_call_reports_the_pause(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx)
    lock = broker.lock("key", wait=6)
    (await server.next("W")).session.end()
    (await server.next("C")).answer("N")
    repeat = await server.next("W")
    await asyncio.sleep(repeat.frame.wait_ms / 1000)
    refuse_as_paused(repeat, "T")
    assert_paused(ctx, await lock.failure(), "timeout", "key")


@scenario(SECTION)
async def an_election_outlasts_a_pause(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx)
    election = stand(broker)
    for reply in "TB":
        refuse_as_paused(await server.next(ACQUIRE), reply)
    await finish(broker, await elected(server, election, broker, 7), fail=False)
    (await server.next("R")).answer("R")
    assert await election.answer() == {}


@scenario(SECTION)
async def a_paused_job_fails_at_once_and_is_no_skip(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx)
    once = broker.once("job", 250)
    request = await server.next(ACQUIRE)
    assert request.frame.key == MARKER
    refuse_as_paused(request, "B")
    error = await once.call.failure()
    assert_paused(ctx, error, "busy", "job")
    assert MARKER.decode() not in error.message
    await server.expect_silence(0.3)


@scenario(SECTION)
async def a_pause_between_the_marker_and_the_key_frees_the_marker(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx)
    leases = Leases(server)

    def answer(request: Request) -> None:
        if request.frame.opcode in ACQUIRE and request.frame.key == JOB:
            refuse_as_paused(request, "B")
        else:
            leases.answer(request)

    server.answers = answer
    assert_paused(ctx, await broker.once("job", 250).call.failure(), "busy", "job")
    await leases.until_released(MARKER)
    server.answers = leases.answer
    once = broker.once("job", 250)
    assert await once.ran()
    await once.end().answer()


# --- Inspections


@scenario(SECTION)
async def an_inspection_and_a_watch_report_the_pause_and_the_pool(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx)
    for begin in (lambda: broker.begin("inspect", key="gpu"), await broker.watch("gpu")):
        for version, (paused, limit) in enumerate(((True, 12), (False, 12), (True, None), (False, None)), 1):
            call = begin()
            request = await server.next("I")
            if paused:
                request.explain("paused", UNTIL_MS, WHO, REASON)
            if limit:
                request.explain("pool", limit)
            request.state(version, wire.holder(version, limit=8))
            state = await call.answer()
            assert (state["pause"], state["pool_limit"]) == (
                pause("gpu", UNTIL_MS) if paused else None,
                limit,
            )
