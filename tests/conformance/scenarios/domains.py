"""Domain selection. A domain is one cluster lifetime, from bootstrap to quorum loss."""

import asyncio
import time

from tests.conformance.context import Context, scenario
from tests.conformance.server import DOMAIN, FIRST_TOKEN
from tests.conformance.wire import ACQUIRE

DAY = 86_400


def domain(first_token: int, ident: int = 0xBB) -> str:
    return f"{first_token}.{ident:016x}"


NEWER = domain(FIRST_TOKEN + 1)


@scenario("cluster")
async def a_newer_domain_that_serves_is_followed_and_tickets_are_lost(ctx: Context) -> None:
    old = await ctx.server()
    new = await ctx.server(domain=NEWER, leader=None)
    broker = await ctx.ready_broker(old)
    both = await ctx.broker(old, new)
    assert await both.ready()
    ticket = await ctx.held(old, both)
    assert ticket.domain == DOMAIN
    await new.opened()
    await asyncio.sleep(0.3)
    assert not await ticket.lost()  # a banner alone changes nothing
    lost = ticket.begin("wait_lost")
    waiting = both.attempt("other", wait=200)
    await old.next(ACQUIRE)
    new.name_leader(new.address)
    assert await lost.answer() == {"lost": True}
    assert await ticket.remaining() == 0
    assert await waiting.kind() == "indeterminate"
    # The client completes the release and the cancel locally, without sending them.
    assert not await ticket.released()
    await old.expect_silence(0.3)
    assert not new.unread
    fresh = await ctx.held(new, both, token=FIRST_TOKEN + 5)
    assert fresh.domain == NEWER
    assert await broker.ready(0)


@scenario("cluster")
async def an_older_domain_is_never_followed_again(ctx: Context) -> None:
    new = await ctx.server(domain=NEWER)
    old = await ctx.server(leader=None)
    broker = await ctx.ready_broker(new, old)
    old.name_leader(old.address)
    await asyncio.sleep(0.3)
    acquire = broker.acquire()
    (await new.next(ACQUIRE)).answer("B")
    assert await acquire.kind() == "busy"
    assert not old.log


@scenario("cluster")
async def another_domain_with_the_same_first_token_is_refused(ctx: Context) -> None:
    first = await ctx.server()
    foreign = await ctx.server(domain=domain(FIRST_TOKEN), leader=None)
    broker = await ctx.ready_broker(first, foreign)
    session = foreign.open_sessions[0]
    foreign.name_leader(foreign.address)
    await session.wait_closed()
    assert len(first.sessions) == 1  # Following the other domain would close this session.
    for _ in range(3):
        acquire = broker.acquire()
        (await first.next(ACQUIRE)).answer("B")
        assert await acquire.kind() == "busy"
    assert not foreign.log


@scenario("cluster")
async def a_domain_dated_far_ahead_is_refused(ctx: Context) -> None:
    ahead = await ctx.server(domain=domain((int(time.time()) + 61 * DAY) << 20))
    broker = await ctx.broker(ahead)
    assert await broker.acquire().kind() == "protocol"
    assert not ahead.log
    near = await ctx.server(domain=domain((int(time.time()) + 58 * DAY) << 20))
    await ctx.ready_broker(near)


@scenario("cluster")
async def the_banner_of_a_node_that_does_not_serve_changes_nothing(ctx: Context) -> None:
    old = await ctx.server()
    new = await ctx.server(domain=NEWER, leader=None)
    broker = await ctx.ready_broker(old, new)
    for _ in range(3):
        acquire = broker.acquire()
        (await old.next(ACQUIRE)).answer("B")
        assert await acquire.kind() == "busy"
    assert not new.log


@scenario("cluster")
async def a_cluster_is_preferred_to_a_standalone_node(ctx: Context) -> None:
    alone = await ctx.server(standalone=True, domain=domain(FIRST_TOKEN + 1000))
    cluster = await ctx.server(leader=None)
    broker = await ctx.ready_broker(alone, cluster)
    ticket = await ctx.held(alone, broker)
    cluster.name_leader(cluster.address)
    assert await ticket.begin("wait_lost").answer() == {"lost": True}
    acquire = broker.acquire()
    (await cluster.next(ACQUIRE)).answer("B")
    assert await acquire.kind() == "busy"
    # The preference holds after the standalone node reconnects.
    await alone.opened()
    await asyncio.sleep(0.3)
    acquire = broker.acquire()
    (await cluster.next(ACQUIRE)).answer("B")
    assert await acquire.kind() == "busy"


@scenario("client-wire-protocol")
async def a_standalone_node_is_used_alone(ctx: Context) -> None:
    server = await ctx.server(standalone=True)
    broker = await ctx.ready_broker(server)
    ticket = await ctx.held(server, broker)
    assert ticket.domain == DOMAIN


@scenario("cluster")
async def a_node_that_joins_a_domain_is_used_from_then_on(ctx: Context) -> None:
    server = await ctx.server(domain=None, leader=None)
    broker = await ctx.broker(server)
    acquire = broker.acquire(wait=60)
    await server.opened(2)
    server.domain = DOMAIN
    server.name_leader(server.address)
    (await server.next(ACQUIRE)).grant(7)
    assert (await acquire.ticket()).domain == DOMAIN
