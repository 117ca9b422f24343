"""A broker stays with one cluster ID."""

from pathlib import Path

from tests.conformance.context import Broker, Context, scenario
from tests.conformance.scenarios.configuration import restart, write_config
from tests.conformance.scenarios.connections import serve
from tests.conformance.scenarios.domains import NEWER
from tests.conformance.server import DOMAIN, Server

OURS, THEIRS = "00000000000a", "00000000000b"


async def assert_ignored(foreign: Server) -> None:
    """Assert that the broker closes the next two connections without answering their banners."""
    dialled = len(foreign.sessions)
    for number in (dialled, dialled + 1):
        session = await foreign.session(number)
        await session.wait_closed()
        assert not session.received


def become_other_cluster(server: Server, *tokens: str) -> None:
    server.cluster_id, server.domain, server.tokens = THEIRS, NEWER, tokens
    restart(server)


async def connected(ctx: Context, config: Path, *servers: Server) -> Broker:
    broker = await ctx.configured_broker(config)
    assert await broker.ready()
    for server in servers:
        await server.opened(2 if len(servers) == 1 else 1)
    return broker


@scenario("cluster-identity")
async def a_broker_stays_with_the_first_cluster_id_that_it_meets(ctx: Context) -> None:
    leader = await ctx.server(answers=serve, cluster_id=OURS)
    reused = await ctx.server(answers=serve, cluster_id=OURS, leader=leader.address)
    broker = await ctx.ready_broker(leader, reused)
    ticket = await broker.ticket(lease=120)
    reused.leader = reused.address
    become_other_cluster(reused)
    await assert_ignored(reused)
    assert await ticket.extended()
    assert (await broker.ticket("another")).domain == DOMAIN


@scenario("cluster-identity")
async def a_broker_uses_only_nodes_with_the_id_in_its_file(ctx: Context) -> None:
    foreign = await ctx.server(answers=serve, cluster_id=THEIRS, domain=NEWER)
    own = await ctx.server(answers=serve, cluster_id=OURS, holds_first_line=True)
    broker = await ctx.configured_broker(write_config(ctx.path("client.toml"), foreign, own, cluster_id=OURS))
    acquire = broker.lock("key")
    await assert_ignored(foreign)
    own.holds_first_line = False
    for session in own.sessions:
        session.end()
    assert (await acquire.ticket()).domain == DOMAIN


@scenario("cluster-identity")
async def the_error_for_another_cluster_names_both_ids(ctx: Context) -> None:
    foreign = await ctx.server(answers=serve, cluster_id=THEIRS)
    broker = await ctx.configured_broker(write_config(ctx.path("client.toml"), foreign, cluster_id=OURS))
    error = await broker.lock("key", wait=20).failure()
    assert error.kind == "protocol"
    assert f"belongs to cluster {THEIRS}, but this program uses cluster {OURS}" in str(error)
    assert not any(session.received for session in foreign.sessions)


@scenario("cluster-identity")
async def only_a_node_that_accepts_the_client_token_sets_the_id(ctx: Context) -> None:
    server = await ctx.server(answers=serve, cluster_id=THEIRS, tokens=("theirs",))
    broker = await ctx.broker(server, token="ours")
    assert await broker.lock("key", wait=20).kind() == "auth"
    server.cluster_id, server.tokens = OURS, ("ours",)
    await server.opened()
    await broker.until_routed_to(server)


@scenario("cluster-identity")
async def of_two_clusters_in_concurrent_handshakes_only_the_first_is_used(ctx: Context) -> None:
    first = await ctx.server(answers=serve, cluster_id=OURS, holds_first_line=True)
    second = await ctx.server(answers=serve, cluster_id=THEIRS, domain=NEWER, holds_first_line=True)
    broker = await ctx.broker(first, second)
    acquire = broker.lock("key")
    for server in (first, second):
        await server.until(lambda server=server: any(each.response for each in server.sessions), "a response")
    first.sessions[0].first_line()
    ticket = await acquire.ticket()
    second.sessions[0].first_line()
    await second.sessions[0].wait_closed()
    assert await ticket.extended()
    assert (await broker.ticket("another")).domain == DOMAIN


@scenario("cluster-identity")
async def a_node_without_an_id_is_never_foreign_for_that_reason(ctx: Context) -> None:
    server = await ctx.server(answers=serve)
    broker = await ctx.configured_broker(write_config(ctx.path("client.toml"), server, cluster_id=OURS))
    assert await (await broker.ticket()).released()


@scenario("cluster-identity")
async def an_invalid_id_in_a_banner_is_refused(ctx: Context) -> None:
    for field in ("a" * 11, "A" * 12, f"{OURS}+u={OURS}"):
        server = await ctx.server(answers=serve, cluster_id=field)
        assert await (await ctx.broker(server)).lock("key", wait=20).kind() == "protocol"


@scenario("cluster-identity")
async def a_file_with_the_same_id_needs_no_known_address(ctx: Context) -> None:
    old, new = [await ctx.server(answers=serve, cluster_id=OURS) for _ in range(2)]
    config = write_config(ctx.path("client.toml"), old)
    ticket = await (await connected(ctx, config, old)).ticket(lease=120)
    write_config(config, new, cluster_id=OURS)
    await old.stop()
    await new.opened()
    assert await ticket.released()


@scenario("cluster-identity")
async def a_file_with_another_id_is_ignored_although_it_shares_an_address(ctx: Context) -> None:
    own = await ctx.server(answers=serve, cluster_id=OURS, tokens=("own",))
    other = await ctx.server(answers=serve, cluster_id=THEIRS, domain=NEWER, tokens=("other",))
    config, driver = write_config(ctx.path("client.toml"), own, token="own"), await ctx.own_driver()
    ticket = await (await ctx.configured_broker(config, driver)).ticket(lease=120)
    await own.opened(2)
    write_config(config, own, other, token="other", cluster_id=THEIRS)
    dialled = len(own.sessions)
    restart(own)
    await own.session(dialled + 1)
    assert await ticket.extended()
    assert not other.sessions
    await own.until(lambda: "restart the program" in driver.stderr(), "an error in the log")
    assert OURS in driver.stderr()
    assert THEIRS in driver.stderr()


@scenario("cluster-identity")
async def a_broker_follows_a_rebuild_in_place(ctx: Context) -> None:
    for before, after in (
        ({"cluster_id": OURS}, {"cluster_id": THEIRS}),
        ({}, {"cluster_id": THEIRS}),
        ({}, {}),
    ):
        server = await ctx.server(answers=serve, cluster_id=OURS, tokens=("old",))
        config = write_config(ctx.path(f"{len(before)}{len(after)}.toml"), server, token="old", **before)
        broker = await connected(ctx, config, server)
        write_config(config, server, token="new", **after)
        old = server.open_sessions
        become_other_cluster(server, "new")
        for session in old:
            await session.wait_closed()
        await server.opened()
        assert (await broker.lock("key").ticket()).domain == NEWER


@scenario("cluster-identity")
async def a_rotated_client_token_keeps_the_id(ctx: Context) -> None:
    server = await ctx.server(answers=serve, cluster_id=OURS, tokens=("old",))
    config = write_config(ctx.path("client.toml"), server, token="old")
    ticket = await (await connected(ctx, config, server)).ticket(lease=120)
    write_config(config, server, token="rotated")
    server.tokens = ("rotated",)
    restart(server)
    assert await ticket.extended()
    await server.opened(2)
    become_other_cluster(server, "rotated")
    await assert_ignored(server)
