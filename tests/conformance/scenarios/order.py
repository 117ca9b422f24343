"""Calls that one broker starts in order on one thread are sent, and served, in that order."""

import asyncio

from tests.conformance.context import Acquire, Broker, Context, scenario
from tests.conformance.scenarios.contract import leader_and_broker
from tests.conformance.scenarios.overload import catch_up, frames_of, keep_waiting, nearby_leader
from tests.conformance.scenarios.unconfirmed import held
from tests.conformance.server import Request, Server
from tests.support.waiting import until_async

SECTION = "acquire"


def start(broker: Broker, numbers: range, **options: object) -> list[Acquire]:
    """Start calls whose notes show their order."""
    return [broker.lock("key", wait=200, note=f"call-{number}-", **options) for number in numbers]


async def expect_in_order(server: Server, count: int) -> None:
    def numbered() -> list[Request]:
        return [request for request in server.log if b"call-" in request.frame.raw]

    await server.until(lambda: len(numbered()) == count, "all requests")
    requests = numbered()
    assert [int(request.frame.raw.rsplit(b"-", 2)[1]) for request in requests] == list(range(count))
    assert len({request.session for request in requests}) == 1
    starts = [request.frame.first_us for request in requests]
    assert starts == sorted(starts)


@scenario(SECTION, alone=True)
async def calls_keep_their_order_before_during_and_after_the_handshake(ctx: Context) -> None:
    server = await ctx.server(scripts_inspections=True, holds_first_line=True, answers=keep_waiting)
    broker = await ctx.broker(server)
    start(broker, range(100))
    await broker.begin("wait_ready", timeout_ms=1).answer()
    await server.until(lambda: any(session.response for session in server.sessions), "a handshake")
    server.holds_first_line = False
    for number in range(100, 300):
        start(broker, range(number, number + 1))
        if number == 150:
            for session in server.sessions:
                if session.response and not session.opened.is_set():
                    session.first_line()
        await asyncio.sleep(0)
    await expect_in_order(server, 300)


@scenario(SECTION, alone=True)
async def calls_keep_their_order_through_the_backlog(ctx: Context) -> None:
    server, broker, window = await nearby_leader(ctx)
    server.answers = lambda _request: None
    start(broker, range(window + 300))
    await server.until(lambda: frames_of(server)["I"] > 0, "a probe")
    await broker.ready()  # The driver has now started every call.
    server.answers = keep_waiting
    for request in list(server.log):
        keep_waiting(request)
    for number in range(window + 300, window + 500):  # These arrive while the backlog empties.
        start(broker, range(number, number + 1))
        await asyncio.sleep(0)
    await expect_in_order(server, window + 500)
    catch_up(server, [request for request in server.log if request.frame.opcode == "W"])


@scenario(SECTION)
async def no_call_passes_one_that_waits_for_an_unconfirmed_release(ctx: Context) -> None:
    server, broker = await leader_and_broker(ctx)
    ticket = await held(server, broker, "key")
    assert await ticket.released()
    release = await server.next("R")
    server.answers = lambda _request: None
    start(broker, range(1), shared=True)
    start(broker, range(1, 2))
    await asyncio.sleep(0.2)
    release.answer("R")
    await expect_in_order(server, 2)


@scenario(SECTION, alone=True)
async def a_cluster_serves_calls_in_the_order_of_their_starts(ctx: Context) -> None:
    async def served(call: Acquire) -> int:
        ticket = await call.ticket()
        assert await ticket.released()
        return ticket.token

    async def election_is_known() -> bool:
        statuses = await asyncio.gather(*(node.status() for node in cluster.nodes))
        return all(status and status["leader_serves"] for status in statuses)

    cluster = await ctx.cluster()
    tls = str(cluster.folder / "ca" / "ca.pem")
    # A follower names a new leader up to a heartbeat late, and a call that it gets until then has no order.
    await until_async(election_is_known, "every node names the leader to its clients")
    broker = await ctx.broker(addrs=cluster.addresses, token=cluster.token, tls=tls)
    for state, count in (("cold", 200), ("warm", 200), ("backlogged", 1500)):
        calls = start(broker, range(count), confirm_release=False)
        tokens = await asyncio.gather(*map(served, calls))
        assert tokens == sorted(tokens), f"a {state} broker's calls were served out of order"
