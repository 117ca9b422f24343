"""Finding the leader from one address: loopback hints, load balancers and the first connection."""

import asyncio
import itertools

from tests.conformance.context import Context, now, scenario
from tests.conformance.scenarios.domains import NEWER
from tests.conformance.server import DOMAIN, Server, Session
from tests.conformance.wire import ACQUIRE

NODES = [f"node-{number}.invalid:5225" for number in (1, 2, 3)]
"""Advertised addresses that a client without TLS never dials."""


def banner_of(node: str, session: Session) -> bytes:
    """Return the banner of a session that a load balancer has sent to `node`."""
    return session.usual_banner().replace(session.server.address.encode(), node.encode())


async def load_balancer(
    ctx: Context, nodes: list[str], leader: str | None
) -> tuple[Server, dict[Session, str]]:
    """Start a server that poses as each node in turn. Also return the node of each session."""
    rotation = itertools.cycle(nodes)
    reached = {}

    def banner(session: Session) -> bytes:
        reached[session] = next(rotation)
        return banner_of(reached[session], session)

    return await ctx.server(banner=banner, leader=leader), reached


@scenario("client-library")
async def a_hint_from_loopback_to_loopback_is_followed_without_tls(ctx: Context) -> None:
    leader = await ctx.server(tokens=("secret",))
    broker = await ctx.broker(await ctx.server(leader=leader.address), token="secret")
    assert (await ctx.held(leader, broker, token=11)).token == 11


@scenario("client-library")
async def a_loopback_hint_from_a_remote_address_is_ignored(ctx: Context) -> None:
    leader = await ctx.server()
    follower = await ctx.server(leader=leader.address)
    broker = await ctx.broker(addrs=[follower.remote_address])
    assert not await broker.ready(1)
    await follower.opened()
    assert not leader.sessions


@scenario("client-library")
async def a_hinted_loopback_address_of_another_cluster_is_never_used(ctx: Context) -> None:
    """Behind an SSH tunnel, the hinted port may belong to a local development cluster."""
    foreign = await ctx.server(domain=NEWER)
    server = await ctx.server(leader=foreign.address)
    broker = await ctx.broker(server)
    acquire = broker.acquire()
    await (await foreign.session()).wait_closed()
    server.name_leader(server.address)
    (await server.next(ACQUIRE)).grant(5)
    assert (await acquire.ticket()).domain == DOMAIN
    assert not foreign.log


@scenario("client-library")
async def a_load_balancer_is_redialled_until_it_reaches_the_leader(ctx: Context) -> None:
    server, reached = await load_balancer(ctx, NODES, leader=NODES[2])
    broker = await ctx.broker(server)
    for token in (1, 2, 3):
        await ctx.held(server, broker, token=token)
        assert reached[server.log[-1].session] == server.leader
        # Redialling stops at the leader.
        await server.opened(2)
        dialled = len(server.sessions)
        await asyncio.sleep(1.1)
        assert len(server.sessions) == dialled
        connected = {reached[session] for session in server.open_sessions}
        server.name_leader(min(set(NODES) - connected))
        await server.session(dialled)


@scenario("client-library")
async def a_load_balancer_is_redialled_if_the_restarted_leader_cannot_rejoin(ctx: Context) -> None:
    node = NODES[0]
    server = await ctx.server(banner=lambda session: banner_of(node, session), leader=node)
    broker = await ctx.ready_broker(server)
    await server.opened(2)
    server.domain = server.leader = None
    for session in server.open_sessions:
        session.end()
    await server.until(
        lambda: len(server.sessions) >= 4 and len(server.open_sessions) == 2, "two new sessions"
    )
    node = NODES[1]
    server.domain, server.leader = DOMAIN, node  # Only a new connection reaches the successor.
    assert await broker.ready(10)


@scenario("client-library", alone=True)
async def a_redial_resets_the_back_off(ctx: Context) -> None:
    """Redials keep every session short, so the back-off from a node's downtime would outlast its return."""
    server, _ = await load_balancer(ctx, NODES[:1], leader=NODES[0])
    broker = await ctx.ready_broker(server)

    def end_sessions() -> None:
        for session in server.open_sessions:
            session.end()

    server.refuses_connections = True
    end_sessions()
    await asyncio.sleep(3.5)
    server.refuses_connections = False
    server.domain = server.leader = None
    dialled = len(server.sessions)
    await server.until(lambda: len(server.sessions) >= dialled + 6, "redials")
    await server.opened(2)
    server.domain, server.leader = DOMAIN, NODES[0]
    end_sessions()
    assert await broker.ready(2)


@scenario("client-library")
async def redialling_slows_down_if_the_leader_stays_out_of_reach(ctx: Context) -> None:
    server, _ = await load_balancer(ctx, NODES[:2], leader=NODES[2])
    began = now()
    broker = await ctx.broker(server)
    assert not await broker.ready(4)
    # Two connections and 20 fast redials, then at most two per second.
    assert 2 < len(server.sessions) <= 23 + 2 * (now() - began)


@scenario("client-library")
async def a_broker_behind_a_balancer_backs_off_in_an_outage(ctx: Context) -> None:
    rotation = itertools.cycle((True, False, False))

    def banner(session: Session) -> bytes:
        if not next(rotation):  # Two of three nodes are down.
            session.end()
            return b""
        return banner_of(NODES[0], session)

    server = await ctx.server(banner=banner, leader=None)
    broker = await ctx.broker(server)
    assert not await broker.ready(10)
    dialled, began = len(server.sessions), now()
    await asyncio.sleep(16)
    # A redial takes up to three dials, and follows the previous one by 1.6 to 3.2 s.
    assert 4 <= len(server.sessions) - dialled <= 3 + 3 * (now() - began) / 1.6
    server.banner, server.leader = lambda session: banner_of(NODES[1], session), NODES[1]
    assert await broker.ready(10), "only a redial finds this leader"


@scenario("client-library")
async def redialling_spares_a_session_with_a_pending_acquire(ctx: Context) -> None:
    server, _ = await load_balancer(ctx, NODES, leader=None)
    broker = await ctx.broker(server)
    acquire = broker.acquire()
    request = await server.next(ACQUIRE)
    await server.session(4)
    request.grant(5)
    assert (await acquire.ticket()).token == 5


@scenario("client-library")
async def a_first_try_acquire_waits_for_the_connection(ctx: Context) -> None:
    leader = await ctx.server()
    follower = await ctx.server(leader=leader.address)
    balancer, _ = await load_balancer(ctx, NODES, leader=NODES[2])
    for dialled, granting in ((leader, leader), (follower, leader), (balancer, balancer)):
        broker = await ctx.broker(dialled)
        acquire = broker.acquire(wait=0)
        request = await granting.next(ACQUIRE)
        assert request.frame.wait == 0
        request.grant(5)
        assert (await acquire.ticket()).token == 5


@scenario("client-library")
async def the_wait_for_the_first_connection_is_bounded(ctx: Context) -> None:
    server = await ctx.server(leader=NODES[0])
    began = now()
    broker = await ctx.broker(server)
    assert await broker.acquire(wait=0).kind() == "not_connected"
    assert now() - began > 2.9
    server.name_leader(server.address)
    await server.expect_silence(0.5)


@scenario("client-library")
async def a_first_try_acquire_reports_a_wrong_token(ctx: Context) -> None:
    server = await ctx.server(tokens=("right",))
    broker = await ctx.broker(server, token="wrong")
    assert await broker.acquire(wait=0).kind() == "auth"
