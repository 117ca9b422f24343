"""Brokers that follow their `client.toml`."""

import json
from pathlib import Path

from tests.conformance.context import Context, scenario
from tests.conformance.scenarios.connections import serve
from tests.conformance.scenarios.domains import NEWER
from tests.conformance.scenarios.tls import tls_context
from tests.conformance.server import DOMAIN, Server


def write_config(path: Path, *servers: Server, **settings: str) -> Path:
    addrs = [server.address for server in servers]
    lines = [f"{key} = {json.dumps(value)}\n" for key, value in {"addrs": addrs, **settings}.items()]
    path.touch(0o600)
    path.write_text("".join(lines))
    return path


def restart(server: Server) -> None:
    for session in server.open_sessions:
        session.end()


@scenario("connections")
async def paths_in_the_configuration_are_relative_to_it(ctx: Context) -> None:
    issuer = ctx.ca()
    server = await ctx.server(answers=serve, tokens=("secret",), tls=tls_context(issuer))
    ctx.path("token").touch(0o600)
    ctx.path("token").write_text("secret\n")
    ca = str(issuer.ca.relative_to(ctx.path("")))
    config = write_config(ctx.path("client.toml"), server, token_file="token", tls=ca)
    for path in (config, config.parent):
        assert await (await (await ctx.configured_broker(path)).ticket()).released()


@scenario("connections")
async def a_holder_picks_up_a_rotated_client_token(ctx: Context) -> None:
    server = await ctx.server(answers=serve, tokens=("old",))
    config = write_config(ctx.path("client.toml"), server, token="old")
    ticket = await (await ctx.configured_broker(config)).ticket()
    await server.opened(2)
    write_config(config, server, token="rotated")
    server.tokens = ("rotated",)
    restart(server)
    assert await ticket.extended()
    assert await ticket.released()


@scenario("connections")
async def a_holder_picks_up_new_addresses(ctx: Context) -> None:
    old, new = await ctx.server(answers=serve), await ctx.server(answers=serve)
    config = write_config(ctx.path("client.toml"), old)
    ticket = await (await ctx.configured_broker(config)).ticket()
    write_config(config, old, new)
    await old.stop()
    await new.opened()
    assert await ticket.released()


@scenario("connections")
async def a_broker_stays_with_its_cluster_when_its_file_names_another(ctx: Context) -> None:
    own = await ctx.server(answers=serve, tokens=("own",))
    other = await ctx.server(answers=serve, tokens=("other",), domain=NEWER)
    config, driver = write_config(ctx.path("client.toml"), own, token="own"), await ctx.own_driver()
    broker = await ctx.configured_broker(config, driver)
    ticket = await broker.ticket(lease=120)
    write_config(config, other, token="other")
    for _ in range(2):
        await own.opened(2)
        dialled = len(own.sessions)
        restart(own)
        await own.session(dialled + 1)
        assert await ticket.extended()
    assert (await broker.ticket("another")).domain == DOMAIN
    assert not other.sessions
    await own.until(lambda: "restart the program" in driver.stderr(), "an error in the log")
    assert driver.stderr().count(f"now lists {other.address}, and none of these is a known address") == 1


@scenario("connections")
async def a_file_may_name_only_a_node_that_the_cluster_announced(ctx: Context) -> None:
    added = await ctx.server(answers=serve, tokens=("old",))
    removed = await ctx.server(leader=added.address, tokens=("old",))
    config = write_config(ctx.path("client.toml"), removed, token="old")
    broker = await ctx.configured_broker(config)
    await broker.until_routed_to(added)
    ticket = await broker.ticket(lease=120)
    write_config(config, added, token="rotated")
    added.tokens = ("rotated",)
    await removed.stop()
    restart(added)
    assert await ticket.extended()


@scenario("connections")
async def a_broker_follows_its_file_through_replacements_and_a_recovery(ctx: Context) -> None:
    first, second = await ctx.server(answers=serve), await ctx.server(answers=serve)
    recovered = await ctx.server(answers=serve, domain=NEWER)
    config = write_config(ctx.path("client.toml"), first)
    broker = await ctx.configured_broker(config)
    assert await broker.ready()
    for old, new in ((first, second), (second, recovered)):
        write_config(config, old, new)
        await old.stop()
        await new.opened()
    assert (await broker.lock("key").ticket()).domain == NEWER


@scenario("connections")
async def a_broken_or_weaker_configuration_changes_nothing(ctx: Context) -> None:
    issuer = ctx.ca()
    server = await ctx.server(answers=serve, tokens=("secret",), tls=tls_context(issuer))
    config = write_config(ctx.path("client.toml"), server, token="secret", tls=str(issuer.ca))
    ticket = await (await ctx.configured_broker(config)).ticket(lease=120)
    for damage in (
        lambda: config.write_text("addrs = ["),
        config.unlink,
        lambda: write_config(config, server, token="secret", tls="off"),
    ):
        await server.opened(2)
        damage()
        dialled = len(server.sessions)
        restart(server)
        await server.session(dialled + 1)
        assert await ticket.extended()
