"""The holder's contract: outages, bounded waits, upkeep, elections, draining and hooks."""

import asyncio

from tests.conformance import wire
from tests.conformance.context import Acquire, Broker, Context, now, scenario
from tests.conformance.library import Call
from tests.conformance.scenarios.connections import DOUBT_S, serve
from tests.conformance.scenarios.tls import tls_context
from tests.conformance.scenarios.waiting import UNREACHABLE
from tests.conformance.server import Request, Server
from tests.conformance.wire import ACQUIRE

SECTION = "the-holders-contract"
CHECK_S = 0.5
"""How long a call waits for the leader's verdict."""
BOUND_S = 6
"""No call outlasts its wait by more."""


async def verdict(call: Acquire | Call) -> tuple[str, bool]:
    """Return the kind of the call's error, and whether it is marked as unavailable."""
    error = await call.failure()
    return error.kind, error.unavailable


async def leader_and_broker(ctx: Context, **options: object) -> tuple[Server, Broker]:
    server = await ctx.server(**options)
    return server, await ctx.ready_broker(server)


# --- Outages


@scenario(SECTION)
async def a_leaders_refusal_is_no_outage(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx)
    for wait in (0, 60):
        for reply, kind in (("T", "timeout"), ("B", "busy"), ("D", "denied")):
            lock = broker.lock("key", wait=wait)
            (await server.next(ACQUIRE)).answer(reply)
            assert await verdict(lock) == (kind, False)


@scenario(SECTION)
async def every_call_without_a_leader_is_unavailable(ctx: Context) -> None:
    leaderless = await ctx.server(leader=UNREACHABLE)
    for address in (UNREACHABLE, leaderless.address):
        broker = await ctx.broker(addrs=[address])
        calls = (broker.lock("key", wait=0.2), broker.acquire(wait=1), broker.lock("key", wait=0))
        assert [await verdict(call) for call in calls] == [
            ("timeout", True),
            ("timeout", True),
            ("not_connected", True),
        ]


@scenario(SECTION)
async def every_unanswered_call_is_unavailable(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx, scripts_inspections=True)
    first, second = await ctx.held(server, broker), await ctx.held(server, broker, token=8, key="other")
    calls = (
        first.begin("release"),
        second.begin("extend"),
        broker.lock("third", wait=0),
        broker.begin("inspect", key="key"),
    )
    kinds = ("io", "io", "indeterminate", "not_connected")
    assert [await verdict(call) for call in calls] == [(kind, True) for kind in kinds]
    for session in server.open_sessions:
        session.end()  # so that closing the broker need not wait for the cancel's next attempt


@scenario(SECTION)
async def a_wait_that_outlasts_its_leader_is_unavailable(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx, answers=lambda request: request.answer("V"))
    assert await verdict(broker.lock("key", wait=1)) == ("timeout", True)
    assert server.log


@scenario(SECTION)
async def busy_from_a_leader_without_a_majority_names_the_outage(ctx: Context) -> None:
    for steps_down in (False, True):
        server, broker = await leader_and_broker(ctx, scripts_inspections=True)
        lock = broker.lock("key", wait=0)
        (await server.next(ACQUIRE)).answer("B")
        check = await server.next("I")
        if steps_down:
            check.answer("V")
        error = await lock.failure()
        assert (error.kind, error.unavailable) == ("busy", True)
        assert "quota" not in error.message


# --- Bounded waits


@scenario("bounded-waits")
async def a_wait_of_less_than_a_second_is_sent_in_milliseconds(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx)
    for start in (broker.lock, broker.acquire):
        call = start("key", wait=0.4)
        sent = await server.next("W")
        assert (sent.frame.wait, 0 < sent.frame.wait_ms <= 400) == (1, True)
        sent.answer("T")
        assert await verdict(call) == ("timeout", False)


@scenario(SECTION)
async def a_wait_ends_on_time_on_a_silent_network(ctx: Context) -> None:
    for wait in (0.1, 1):
        server, broker = await leader_and_broker(ctx, scripts_inspections=True)
        began = now()
        lock = broker.lock("key", wait=wait)
        sent = await server.next(ACQUIRE)
        assert await verdict(lock) == ("timeout", True)
        # Waiting for the reply would take 6 s, and waiting for the cancel 3 s more than this.
        assert wait + CHECK_S - 0.01 < now() - began < wait + 3.4
        while (cancel := await server.next("IC")).frame.opcode != "C":
            pass
        assert cancel.frame.number == sent.frame.number
        cancel.answer("N")


async def fails_within_the_bound(call: Acquire, began: float, server: Server) -> None:
    """The call's last request leaves after 4 s. With 5 s of its own for the reply, it would end after 9 s."""
    assert await verdict(call) == ("indeterminate", True)
    assert 5 <= now() - began < BOUND_S + 1.5
    owner = [each.frame.number for each in server.log if each.frame.opcode in ACQUIRE][-1]
    await server.until(
        lambda: ("C", owner) in [(each.frame.opcode, each.frame.number) for each in server.log], "the cancel"
    )


@scenario("bounded-waits")
async def a_try_that_is_sent_back_late_ends_within_the_bound(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx)
    began, lock = now(), broker.lock("key", wait=0)
    first = await server.next(ACQUIRE)
    await asyncio.sleep(first.at + 4 - now())
    first.answer("V")
    server.name_leader(server.address)
    await fails_within_the_bound(lock, began, server)


@scenario("bounded-waits")
async def a_try_behind_a_slow_release_of_its_broker_ends_within_the_bound(ctx: Context) -> None:
    def refuse_until_released(request: Request) -> None:
        if request.frame.opcode == "R":
            releases.append(request)
        elif request.frame.opcode in ACQUIRE and not server.answered:
            request.answer("T")

    releases: list[Request] = []
    server, broker = await leader_and_broker(ctx)
    first = broker.lock("key", lease=120, confirm_release=False)
    (await server.next(ACQUIRE)).grant(7)
    server.answers = refuse_until_released
    assert await (await first.ticket()).released()
    began, lock = now(), broker.lock("key", wait=0)
    await asyncio.sleep(4)
    releases[-1].answer("R")
    await fails_within_the_bound(lock, began, server)


@scenario("bounded-waits")
async def a_grant_that_comes_just_after_the_wait_is_used(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx)
    lock = broker.lock("key", wait=0.1)
    sent = await server.next(ACQUIRE)
    await asyncio.sleep(sent.at + 0.12 - now())
    sent.grant(7)
    assert (await lock.ticket()).token == 7
    await server.expect_silence(0.7)


@scenario(SECTION)
async def a_grant_that_comes_after_the_timeout_is_released(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx)
    lock = broker.lock("key", wait=0.1)
    sent = await server.next(ACQUIRE)
    assert await verdict(lock) == ("timeout", True)
    cancel = await server.next("C")
    sent.grant(7)
    release = await server.next("R")
    assert release.frame.number == 7
    release.answer("R")
    cancel.answer("N")


# --- Upkeep


@scenario(SECTION)
async def upkeep_goes_out_on_a_connection_in_doubt(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx, keeps_alive=False, answers=serve)
    lock = broker.lock("key", lease=3 * (DOUBT_S + 1), auto_extend=True)
    ticket = await lock.ticket()
    server.silent = True  # no replacement opens, and silence closes the session only after 10 s
    await server.until(lambda: server.log[-1].frame.opcode == "X", "an extension")
    await asyncio.sleep(DOUBT_S + 0.3)
    assert await ticket.released()
    assert not await ticket.remaining()


@scenario(SECTION)
async def a_hook_that_throws_or_blocks_delays_no_upkeep(ctx: Context) -> None:
    async def hold_with(hook: str) -> None:
        server = await ctx.server(answers=serve)
        broker = await ctx.ready_broker(server, driver=driver, hook=hook)
        ticket = await broker.lock("key", lease=3, auto_extend=True).ticket()
        await asyncio.sleep(3.2)
        assert not await ticket.lost()
        assert await ticket.released()

    driver = await ctx.own_driver()  # the other scenarios' brokers may share the thread that runs the hooks
    await asyncio.gather(hold_with("throw"), hold_with("block"))


# --- Elections


async def elected(server: Server, election: Call, broker: Broker, token: int) -> int:
    """Grant the candidate's request, and return the id of the term that starts."""
    (await server.next(ACQUIRE)).grant(token)
    term = broker.driver.begin("term", lead=election.number)
    assert await term.answer() == {"token": str(token)}
    return term.number


def stand(broker: Broker, lease: int = 60) -> Call:
    return broker.begin("lead", key="key", lease_ms=lease * 1000)


async def finish(broker: Broker, term: int, *, fail: bool) -> None:
    await broker.driver.begin("finish", term=term, fail=fail).answer()


@scenario(SECTION)
async def an_election_ends_with_the_result_of_work_that_kept_its_lease(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx)
    for fail in (False, True):
        election = stand(broker)
        await finish(broker, await elected(server, election, broker, 7 + fail), fail=fail)
        (await server.next("R")).answer("R")
        assert await verdict(election) == ("work", False) if fail else await election.answer() == {}
    await server.expect_silence(0.3)


@scenario(SECTION)
async def a_candidate_stands_again_whoever_notices_the_loss_first(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx)
    election = stand(broker, lease=6)
    (await server.next(ACQUIRE)).answer("B")
    # The library notices first.
    term = await elected(server, election, broker, 7)
    (await server.next("X")).answer("N")
    for token, reply in ((7, "N"), (8, "X"), (9, "X")):  # a busy machine leaves time for more extensions
        server.answered[wire.extend(token, 6, b"key")] = reply
    server.answered[wire.numbered("R", 7, b"key")] = "N"  # a library need not release a lost ticket
    await broker.driver.begin("wait_stop", term=term).answer()
    await server.expect_silence(0.3)  # two terms never overlap
    await finish(broker, term, fail=True)
    # The work notices first, as when a database refuses its fencing token.
    await finish(broker, await elected(server, election, broker, 8), fail=True)
    (await server.next("R")).answer("N")
    await finish(broker, await elected(server, election, broker, 9), fail=False)
    (await server.next("R")).answer("R")
    assert await election.answer() == {}


@scenario(SECTION)
async def stopping_an_election_releases_the_key(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx)
    election = stand(broker)
    term = await elected(server, election, broker, 7)
    drop = broker.driver.begin("drop", call=election.number)
    await broker.driver.begin("wait_stop", term=term).answer()
    await finish(broker, term, fail=False)
    (await server.next("R")).answer("R")
    await drop.answer()
    await server.expect_silence(0.3)


@scenario(SECTION)
async def closing_stops_a_leader_and_a_candidate_at_once(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx)
    leader = stand(broker, lease=250)
    term = await elected(server, leader, broker, 7)
    candidate = stand(broker)
    await server.next(ACQUIRE)
    server.answers = serve
    close = broker.begin("close")
    await broker.driver.begin("wait_stop", term=term).answer()
    await finish(broker, term, fail=False)
    assert [await verdict(leader), await verdict(candidate)] == [("closed", False)] * 2
    await close.answer()


# --- Draining


@scenario(SECTION)
async def draining_refuses_new_locks_and_keeps_the_open_ones(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx)
    waiter = broker.lock("other")
    sent = await server.next(ACQUIRE)
    server.answers = serve
    ticket = await broker.lock("key", lease=3, auto_extend=True).ticket()
    drain = broker.begin("drain", timeout_ms=200_000)
    assert await verdict(waiter) in (("closed", False), ("indeterminate", False))
    assert await verdict(broker.lock("third")) == ("closed", False)
    await asyncio.sleep(3.2)
    assert ("C", sent.frame.number) in [(each.frame.opcode, each.frame.number) for each in server.log]
    assert not drain.done
    assert not await ticket.lost()
    assert await ticket.released()
    assert await drain.answer() == {"drained": True}
    await server.until(lambda: not server.open_sessions, "closed sessions")


@scenario(SECTION)
async def draining_gives_up_without_releasing(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx)
    await ctx.held(server, broker, lease=120)
    began = now()
    assert await broker.begin("drain", timeout_ms=300).answer() == {"drained": False}
    assert now() - began > 0.29
    await server.until(lambda: not server.open_sessions, "closed sessions")
    assert not server.unread


# --- Configuration


@scenario("connections")
async def a_ca_from_memory_is_the_only_one_trusted(ctx: Context) -> None:
    issuer = ctx.ca()
    server = await ctx.server(answers=serve, tls=tls_context(issuer))
    broker = await ctx.broker(server, ca_pem=issuer.ca.read_text())
    assert await (await broker.ticket()).released()
    broker = await ctx.broker(server, ca_pem=ctx.ca("other").ca.read_text())
    assert await verdict(broker.acquire()) == ("io", False)
