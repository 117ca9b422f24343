"""Brokers that follow their `client.toml`."""

from __future__ import annotations

import json
from pathlib import Path

from tests.conformance.context import Context, scenario
from tests.conformance.scenarios.connections import serve
from tests.conformance.scenarios.tls import tls_context
from tests.conformance.server import Server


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
