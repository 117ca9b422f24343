"""The three rules of shutdown, for each cause, each starter and each reaction of a leader's work.

A drain that must end promptly has a timeout of 200 s, which is longer than the harness waits for an answer.
"""

import asyncio
import itertools
from functools import partial

from tests.conformance.context import SCENARIOS, Context, Scenario, scenario
from tests.conformance.scenarios.connections import serve
from tests.conformance.scenarios.contract import elected, finish, leader_and_broker, stand
from tests.conformance.server import Server
from tests.conformance.wire import ACQUIRE

SECTION = "elections-and-draining"
LEASE_S = 9
"""Long enough that a leader keeps its lease if a busy machine delays its extension by several seconds."""
CAUSES = {
    "signal": serve,
    "lost_lease": lambda request: request.answer("N"),
    "outage": lambda _request: None,
}
"""How the server answers after its grant. A signal's handler calls `drain` while the cluster is healthy."""
STARTERS = ("outside", "the_work")
REACTIONS = {"stops": "closed", "fails": "work", "ignores_it": "closed"}
"""What the work does about the shutdown, and the error with which `lead` then ends."""


def count(server: Server, opcodes: str) -> int:
    return sum(request.frame.opcode in opcodes for request in server.log)


async def shut_down(cause: str, starter: str, reaction: str, ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx)
    holds = cause == "signal"
    options = {"drains": "at_once" if holds else "when_stopped"} if starter == "the_work" else {}
    standby = broker.begin("lead", key="other", lease_ms=60_000)
    await server.next(ACQUIRE)
    election = broker.begin("lead", key="key", lease_ms=LEASE_S * 1000, **options)
    (await server.next(ACQUIRE)).grant(7)
    server.answers = CAUSES[cause]
    term = broker.driver.begin("term", lead=election.number)
    await term.answer()  # Rule 2: the work's own drain has returned by now.

    if starter == "outside":
        told = broker.driver.begin("wait_stop", term=term.number)
        if not holds:
            await told.answer()  # Rule 1: the end of the lease is enough.
    drain = broker.begin("drain", timeout_ms=200_000)
    if starter == "outside":
        await told.answer()
    assert (await standby.failure()).kind == "closed"  # so the drain has begun

    if reaction == "ignores_it" and holds:
        await server.until(lambda: count(server, "X") >= 4, "extensions beyond the first lease")
        assert not drain.done
        assert not count(server, "R")
    elif reaction == "ignores_it":
        await drain.answer()  # Rule 2: work without a lease gets only a brief wait.
    assert not election.done

    await finish(broker, term.number, fail=reaction == "fails")
    assert (await election.failure()).kind == REACTIONS[reaction]  # Rule 3
    drained = (await drain.answer())["drained"]
    if holds:
        assert drained
        assert count(server, "R")
    await server.until(lambda: not server.open_sessions, "closed sessions")


for _row in itertools.product(CAUSES, STARTERS, REACTIONS):
    _name = "{}_then_a_drain_from_{}_and_the_work_{}".format(*_row)
    SCENARIOS.append(Scenario("shutdown", _name, SECTION, partial(shut_down, *_row)))


@scenario(SECTION)
async def a_leader_outlasts_an_outage_that_ends_within_its_lease(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx)
    election = stand(broker, lease=18)
    term = await elected(server, election, broker, 7)
    told = broker.driver.begin("wait_stop", term=term)
    server.answers = CAUSES["outage"]
    await asyncio.sleep(11.5)  # The first extension begins after 6 s, and fails 5 s later.
    server.answers = serve
    await asyncio.sleep(7)
    assert not told.done
    drain = broker.begin("drain", timeout_ms=200_000)
    await told.answer()
    await finish(broker, term, fail=False)
    assert await drain.answer() == {"drained": True}
