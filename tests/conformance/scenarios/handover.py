"""A try-acquire survives a planned change of leader, and does not wait out a real outage."""

import asyncio
from collections.abc import Awaitable, Callable

from tests.conformance import wire
from tests.conformance.context import Broker, Context, now, scenario
from tests.conformance.scenarios.contract import verdict
from tests.conformance.server import Request, Server
from tests.conformance.wire import ACQUIRE

SECTION = "planned-changes-of-leader"
HANDOVER_S = 1.0
ELECTION_S = 0.15
"""How long the scripted nodes know no leader."""


async def three_nodes(ctx: Context) -> tuple[Server, Server, Server, Broker]:
    leader = await ctx.server()
    second, third = [await ctx.server(leader=leader.address) for _ in range(2)]
    return leader, second, third, await ctx.ready_broker(leader, second, third)


def step_down(leader: Server, *others: Server) -> None:
    """Model a stopping leader: no node names a leader, and this one refuses new sessions."""
    leader.refuses_connections = True
    for server in (leader, *others):
        server.leader = None


def grant_everything(request: Request) -> None:
    if request.frame.opcode in ACQUIRE:
        request.grant(100 + len(request.session.server.log))
    else:
        request.answer("R")


def acquires(*servers: Server) -> list[wire.Frame]:
    return [each.frame for server in servers for each in server.log if each.frame.opcode in ACQUIRE]


async def fails_at_once(measure: Callable[[], Awaitable[float]]) -> None:
    """A library that waits for a successor needs `HANDOVER_S` every time. A busy machine delays only some runs."""
    seconds = [await measure() for _ in range(3)]
    assert min(seconds) < 0.8 * HANDOVER_S, seconds


# --- A planned change


@scenario(SECTION)
async def tries_wait_for_a_successor_that_no_node_has_named_yet(ctx: Context) -> None:
    leader, second, third, broker = await three_nodes(ctx)
    second.answers = grant_everything
    for start in (broker.lock, broker.acquire):
        refused = start("refused", wait=0)
        sent = await leader.next(ACQUIRE)
        sent.answer("V")
        await asyncio.sleep(ELECTION_S)
        later = start("later", wait=0)
        await asyncio.sleep(ELECTION_S)
        third.name_leader(second.address)
        for call in (refused, later):
            assert await (await call.ticket()).released()
        leader.name_leader(leader.address)
        await broker.until_routed_to(leader)
    assert {frame.wait for frame in acquires(leader, second)} == {0}
    assert not third.log


@scenario(SECTION)
async def a_try_follows_repeated_not_leading_replies_for_a_second(ctx: Context) -> None:
    def refuse(request: Request) -> None:
        if len(server.log) == granted_at:
            request.grant(7)
        else:
            request.answer("V" if request.frame.opcode in ACQUIRE else "R")
            server.name_leader(server.address)

    server, granted_at = await ctx.server(answers=refuse), 4
    broker = await ctx.ready_broker(server)
    assert (await broker.lock("key", wait=0).ticket()).token == 7
    began = now()
    assert await verdict(broker.lock("other", wait=0)) == ("not_connected", True)
    assert HANDOVER_S <= now() - began < 15
    owners = [frame.number for frame in acquires(server)]
    assert len(set(owners)) == len(owners) <= 40


@scenario(SECTION)
async def a_try_that_a_handover_cuts_off_is_repeated_after_its_cancel(ctx: Context) -> None:
    for ending, confirmation in (("no_leader", "R"), ("moved", "N"), ("shutting_down", "N")):
        leader, second, third, broker = await three_nodes(ctx)
        lock = broker.lock("key", wait=0)
        sent = await leader.next(ACQUIRE)
        step_down(leader, second, third)
        if ending == "no_leader":
            sent.session.send(wire.text("E", ending))
            await asyncio.sleep(ELECTION_S)
            second.name_leader(second.address)
        elif ending == "moved":
            sent.session.send(wire.text("M", second.address))
        else:
            sent.session.send(wire.text("L", second.address) + wire.text("E", ending))
        cancel = await second.next("C")
        assert cancel.frame.number == sent.frame.number
        await second.expect_silence(
            ELECTION_S
        )  # The lost request may hold the key until the cancel is answered.
        cancel.answer(confirmation)
        again = await second.next(ACQUIRE)
        assert again.frame.wait == 0
        assert again.frame.number != sent.frame.number
        again.grant(9)
        assert (await lock.ticket()).token == 9, ending


@scenario(SECTION)
async def a_handover_redials_the_nodes_that_were_down(ctx: Context) -> None:
    leader = await ctx.server()
    returning = [await ctx.server(refuses_connections=True, answers=grant_everything) for _ in range(2)]
    broker = await ctx.broker(leader, *returning)
    assert await broker.ready()
    for server in returning:
        await server.session(5)  # The next pause lasts at least 1.6 s.
    lock = broker.lock("key", wait=0)
    sent = await leader.next(ACQUIRE)
    await asyncio.sleep(0.1)  # for the client to notice the latest refusal
    step_down(leader, *returning)
    for server in returning:
        server.refuses_connections, server.leader = False, returning[0].address
    sent.answer("V")
    assert await (await lock.ticket()).released()


@scenario(SECTION)
async def a_broker_that_connects_during_a_handover_waits_for_the_successor(ctx: Context) -> None:
    for old_leader in ({"leader": None}, {"banner": wire.text("E", "shutting_down")}):
        first = await ctx.server(**old_leader)
        second, third = [await ctx.server(leader=None, answers=grant_everything) for _ in range(2)]
        lock = (await ctx.broker(first, second, third)).lock("key", wait=0)
        await asyncio.gather(first.session(), second.opened(), third.opened())
        await asyncio.sleep(ELECTION_S)
        second.name_leader(second.address)
        assert await (await lock.ticket()).released()


@scenario(SECTION)
async def a_try_waits_for_an_open_dial_although_most_addresses_are_stale(ctx: Context) -> None:
    leader = await ctx.server()
    slow = await ctx.server(holds_first_line=True, answers=grant_everything)
    stale = [await ctx.server(refuses_connections=True) for _ in range(3)]
    broker = await ctx.broker(leader, slow, *stale)
    assert await broker.ready()
    lock = broker.lock("key", wait=0)
    sent = await leader.next(ACQUIRE)
    dials = [len(server.sessions) for server in stale]
    leader.leader = None
    sent.answer("V")
    for server, count in zip(stale, dials, strict=True):
        await server.session(count)
    await asyncio.sleep(0.6)  # The JVM waits 0.5 s for any first dial.
    slow.holds_first_line = False
    slow.sessions[-1].first_line()
    assert await (await lock.ticket()).released()


# --- A real outage


@scenario(SECTION)
async def a_broker_that_connects_during_an_outage_fails_its_try_at_once(ctx: Context) -> None:
    async def measure(first: dict[str, bool], *, in_outage: bool) -> float:
        servers = [await ctx.server(leader=None, in_outage=in_outage, **each) for each in (first, {}, {})]
        began = now()
        assert await verdict((await ctx.broker(*servers)).lock("key", wait=0)) == ("not_connected", True)
        return now() - began

    await fails_at_once(lambda: measure({"refuses_connections": True}, in_outage=False))  # a crash, just now
    await fails_at_once(lambda: measure({}, in_outage=True))


@scenario(SECTION)
async def a_try_is_not_repeated_without_an_answer_to_its_cancel(ctx: Context) -> None:
    leader, second, third, broker = await three_nodes(ctx)
    lock = broker.lock("key", wait=0)
    sent = await leader.next(ACQUIRE)
    step_down(leader, second, third)
    sent.session.send(wire.text("M", second.address))
    assert await verdict(lock) == ("indeterminate", True)
    (await second.next("C")).answer("N")
    await asyncio.sleep(ELECTION_S)
    assert not acquires(second, third)


@scenario(SECTION)
async def a_try_is_indeterminate_at_once_after_a_crash_or_a_lone_stop(ctx: Context) -> None:
    async def measure(last_words: bytes) -> float:
        leader, second, third, broker = await three_nodes(ctx)
        lock = broker.lock("key", wait=0)
        sent = await leader.next(ACQUIRE)
        step_down(leader, second, third)
        began = now()
        sent.session.send(last_words)
        sent.session.end()
        assert await verdict(lock) == ("indeterminate", True)
        return now() - began

    await fails_at_once(lambda: measure(b""))
    await fails_at_once(lambda: measure(wire.text("E", "shutting_down")))


@scenario(SECTION)
async def a_try_fails_at_once_if_too_few_nodes_run_to_elect_a_successor(ctx: Context) -> None:
    async def measure(kind: str) -> float:
        leader, second, third, broker = await three_nodes(ctx)
        lock = broker.lock("key", wait=0)
        sent = await leader.next(ACQUIRE)
        leader.leader = None
        for follower in (second, third):
            follower.refuses_connections = True
            follower.open_sessions[0].end()
        for follower in (second, third):
            await follower.session(1)
        began = now()
        if kind == "not_connected":
            sent.answer("V")
        else:
            sent.session.send(wire.text("E", "no_leader"))
        assert await verdict(lock) == (kind, True)
        return now() - began

    await fails_at_once(lambda: measure("indeterminate"))
    if ctx.library.name in ("python", "rust"):
        await fails_at_once(lambda: measure("not_connected"))
    else:  # These have always searched for the whole 3 s while the old leader's session stays open.
        assert await measure("not_connected") < 15


@scenario(SECTION)
async def tries_fail_at_once_when_a_handover_has_found_no_successor(ctx: Context) -> None:
    async def measure() -> float:
        began = now()
        assert await verdict(broker.lock("key", wait=0)) == ("not_connected", True)
        return now() - began

    leader, second, third, broker = await three_nodes(ctx)
    lock = broker.lock("key", wait=0)
    sent = await leader.next(ACQUIRE)
    step_down(leader, second, third)
    sent.answer("V")
    assert await verdict(lock) == ("not_connected", True)
    await fails_at_once(measure)
    assert acquires(leader, second, third) == [sent.frame]
