"""Host names: slow and failed look-ups, and one name for several nodes."""

import asyncio

from tests.conformance.context import Context, scenario
from tests.conformance.name_server import NAME, loopback_address, resolving
from tests.conformance.scenarios.connections import serve
from tests.conformance.scenarios.discovery import NODES
from tests.conformance.server import Server, Session

SLOW_S = 4.5
"""Longer than the time for connecting, and than a try-acquire waits for it."""


def named(server: Server) -> list[str]:
    return [server.address.replace("127.0.0.1", NAME)]


@scenario("names")
async def a_first_try_lock_waits_for_a_slow_look_up(ctx: Context) -> None:
    server = await ctx.server(answers=serve)
    async with resolving(ctx, "127.0.0.1") as (names, driver):
        names.delay_s = SLOW_S
        broker = await ctx.broker(addrs=named(server), driver=driver)
        assert await (await broker.lock("key", wait=0).ticket()).released()


@scenario("names")
async def a_failed_look_up_is_named(ctx: Context) -> None:
    async with resolving(ctx) as (_, driver):
        broker = await ctx.broker(addrs=[NAME], driver=driver)
        error = await broker.lock("key", wait=0).failure()
        assert error.kind == "not_connected"
        assert NAME in error.message
        assert any(word in error.message for word in ("DNS", "look-up", "lookup", "look up")), error


@scenario("names")
async def a_holder_reconnects_although_its_name_server_is_slow_or_wrong(ctx: Context) -> None:
    async def survives(delay_s: float, addresses: list[str]) -> None:
        server = await ctx.server(answers=serve)
        async with resolving(ctx, "127.0.0.1") as (names, driver):
            broker = await ctx.broker(addrs=named(server), driver=driver)
            ticket = await broker.lock("key", lease=4, auto_extend=True).ticket()
            await server.opened(2)
            names.delay_s, names.addresses = delay_s, addresses
            for session in server.open_sessions:
                session.end()
            await asyncio.sleep(5)
            assert not await ticket.lost(), delay_s
            assert await ticket.released()

    await survives(SLOW_S, ["127.0.0.1"])
    await survives(0, [])


@scenario("names")
async def a_first_try_lock_finds_the_leader_behind_one_name(ctx: Context) -> None:
    hosts, servers, port = [loopback_address() for _ in NODES], [], 0

    def banner(session: Session) -> bytes:
        node = NODES[servers.index(session.server)]
        return session.usual_banner().replace(session.server.address.encode(), node.encode())

    for host in hosts:
        servers.append(await ctx.server(listens_on=(host, port), banner=banner, answers=serve))
        port = int(servers[0].address.rpartition(":")[2])
    async with resolving(ctx, *hosts) as (_, driver):
        for node, leader in zip(NODES, servers, strict=True):
            for server in servers:
                server.leader = node
            broker = await ctx.broker(addrs=[f"{NAME}:{port}"], driver=driver)
            assert await (await broker.lock("key", wait=0).ticket()).released()
            assert len(leader.log) == 2
            await broker.close()
