"""A broker learns the members' addresses, and dials them when its own lead to no leader."""

import asyncio

from tests.conformance import wire
from tests.conformance.context import Context, scenario
from tests.conformance.scenarios.configuration import restart, write_config
from tests.conformance.scenarios.connections import serve
from tests.conformance.scenarios.identity import OURS, THEIRS, assert_ignored, become_other_cluster
from tests.conformance.scenarios.tls import tls_context
from tests.conformance.server import Server


async def nodes(ctx: Context, count: int, **options: object) -> list[Server]:
    return [await ctx.server(answers=serve, cluster_id=OURS, **options) for _ in range(count)]


@scenario("members")
async def a_broker_outlives_all_of_its_configured_addresses(ctx: Context) -> None:
    old, replaced, new = await nodes(ctx, 3)
    old.members = [old.address, replaced.address]
    broker = await ctx.ready_broker(old)
    await old.list_members(old.address, new.address)
    ticket = await broker.ticket(lease=120)
    assert not new.sessions
    await old.stop()
    await new.opened()
    assert await ticket.extended()
    assert not replaced.sessions


@scenario("members")
async def members_are_dialled_if_the_configured_node_knows_no_leader(ctx: Context) -> None:
    cut_off, leader = await nodes(ctx, 2)
    cut_off.leader, cut_off.in_outage, cut_off.members = None, True, [cut_off.address, leader.address]
    cut_off.answers = lambda request: request.answer("V" if request.frame.opcode in wire.ACQUIRE else "N")
    assert await (await (await ctx.broker(cut_off)).lock("key").ticket()).released()
    assert leader.log


@scenario("members")
async def a_member_is_redialled_for_as_long_as_the_leader_is_missing(ctx: Context) -> None:
    old, new = await nodes(ctx, 2)
    old.members, new.refuses_connections = [old.address, new.address], True
    broker = await ctx.ready_broker(old)
    assert await (await broker.ticket()).released()
    await old.stop()
    await new.session(5)
    assert new.sessions[5].connected_at - new.sessions[0].connected_at > 1, "no backoff"
    new.refuses_connections = False
    assert await (await broker.lock("key").ticket()).released()


@scenario("members")
async def a_followers_list_does_not_replace_the_leaders(ctx: Context) -> None:
    leader, follower, retired, new = await nodes(ctx, 4)
    follower.leader, leader.members = leader.address, [leader.address, follower.address, new.address]
    broker = await ctx.ready_broker(leader, follower)
    assert await (await broker.ticket()).released()
    await follower.list_members(leader.address, follower.address, retired.address)
    await asyncio.sleep(0.5)
    await follower.stop()
    await leader.stop()
    await new.opened()
    assert not retired.sessions


@scenario("members")
async def a_remote_member_is_dialled_only_with_verified_tls(ctx: Context) -> None:
    old, new = await nodes(ctx, 2)
    old.members = [old.address, new.address]
    broker = await ctx.broker(addrs=[old.remote_address])
    assert await (await broker.lock("key").ticket()).released()
    await old.stop()
    await asyncio.sleep(4)
    assert not await broker.ready(0.5)
    assert not new.sessions


@scenario("members")
async def a_member_is_dialled_with_tls(ctx: Context) -> None:
    issuer = ctx.ca()
    old, new = await nodes(ctx, 2, tls=tls_context(issuer))
    old.members = [old.address, new.address]
    ticket = await (await ctx.ready_broker(old, tls=str(issuer.ca))).ticket(lease=120)
    await old.stop()
    await new.opened()
    assert await ticket.released()


@scenario("members")
async def a_balancer_that_works_stays_in_use(ctx: Context) -> None:
    balancer, member = await nodes(ctx, 2)
    balancer.members = [balancer.address, member.address]
    broker = await ctx.ready_broker(balancer)
    ticket = await broker.ticket(lease=120)
    for _ in range(2):
        await asyncio.sleep(1.1)  # A short session would lengthen the backoff.
        restart(balancer)
        assert await ticket.extended()
        await balancer.opened(2)
    assert not member.sessions


@scenario("members")
async def a_member_whose_address_is_reused_is_ignored(ctx: Context) -> None:
    old, reused = await nodes(ctx, 2)
    old.members, reused.cluster_id = [old.address, reused.address], THEIRS
    assert await (await (await ctx.ready_broker(old)).ticket()).released()
    await old.stop()
    await assert_ignored(reused)


@scenario("members")
async def a_file_without_an_id_may_name_only_a_member(ctx: Context) -> None:
    old, new = await nodes(ctx, 2, tokens=("old",))
    old.members, new.tokens = [old.address, new.address], ("rotated",)
    config = write_config(ctx.path("client.toml"), old, token="old")
    ticket = await (await ctx.configured_broker(config)).ticket(lease=120)
    assert await ticket.extended()
    write_config(config, new, token="rotated")
    await old.stop()
    await new.opened()
    assert await ticket.released()


@scenario("members")
async def a_malformed_list_of_members_closes_the_session(ctx: Context) -> None:
    for text in ("", "no-port", "a:1  b:2", " ".join(f"node-{number}:1" for number in range(16))):
        (server,) = await nodes(ctx, 1)
        await ctx.ready_broker(server)
        session = server.open_sessions[0]
        session.send(wire.text("O", text))
        await session.wait_closed()


@scenario("members")
async def a_waiting_call_reaches_a_member_although_its_addresses_are_reused(ctx: Context) -> None:
    old, new = await nodes(ctx, 2)
    old.members, new.refuses_connections = [new.address], True
    broker = await ctx.ready_broker(old)
    assert await (await broker.ticket()).released()
    become_other_cluster(old)
    await assert_ignored(old)
    acquire = broker.lock("key")
    await assert_ignored(old)
    new.refuses_connections = False
    assert await (await acquire.ticket()).released()
