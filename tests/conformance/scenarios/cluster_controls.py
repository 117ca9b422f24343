"""Pools and pauses on three real nodes."""

from tests.conformance.clusters import control
from tests.conformance.context import Context, scenario
from tests.conformance.scenarios.clusters import connected
from tests.conformance.scenarios.controls import SECTION, assert_carries
from tests.support.cluster import until_queued


@scenario(SECTION)
async def a_pool_grows_and_loses_a_slot_while_it_is_in_use(ctx: Context) -> None:
    cluster, name = await ctx.cluster(), "growing-pool"
    broker = await connected(ctx, cluster)
    error = await broker.lock(name, pool=True).failure()
    assert (error.kind, f"there is no pool '{name}'" in error.message) == ("conflict", True), error
    await control(cluster, "set", name, limit=2)
    first = await broker.lock(name, pool=True, weight=2).ticket()
    waiter = broker.lock(name, pool=True)
    await until_queued(cluster, name, 1)
    await control(cluster, "set", name, limit=3)
    second = await waiter.ticket()
    assert (first.slots, second.slots) == ([0, 1], [2])
    assert (await broker.begin("inspect", key=name).answer())["pool_limit"] == 3

    await control(cluster, "disable", name, slot=0, reason="fan broken")
    assert await first.released()
    stated = await broker.lock(name, limit=2).ticket()
    assert stated.slots == [1]
    assert await broker.lock(name, pool=True, wait=0).kind() == "timeout"
    error = await broker.lock(name, pool=True, weight=3).failure()
    assert (error.kind, "only 2 permits" in error.message, "fan broken" in error.message) == (
        "busy",
        True,
        True,
    )
    assert await broker.lock(name).kind() == "conflict"


@scenario(SECTION)
async def a_pause_keeps_its_queue_and_tells_callers_why(ctx: Context) -> None:
    cluster, key = await ctx.cluster(), "paused:web"
    broker = await connected(ctx, cluster)
    ticket = await broker.lock(key).ticket()
    waiters = [broker.lock(key)]
    await until_queued(cluster, key, 1)
    await control(cluster, "pause", "paused:", prefix=True, reason="incident 4711", for_s=3600)
    waiters.append(broker.lock(key))
    await until_queued(cluster, key, 2)
    assert await ticket.extended()
    assert await ticket.released()

    state = await broker.begin("inspect", key=key).answer()
    assert (state["holders"], state["waiting"], state["pause"]["reason"]) == ([], 2, "incident 4711")
    assert state["pause"]["who"]
    assert state["pause"]["until_ms"]
    for call, kind in (
        (broker.lock(key, wait=1), "timeout"),
        (broker.lock(key, wait=0), "busy"),
        (broker.once(key, 250).call, "busy"),
    ):
        error = await call.failure()
        assert (error.kind, error.unavailable, "incident 4711" in error.message) == (kind, False, True), error
        assert_carries(ctx, error, state["pause"])

    await control(cluster, "resume", "paused:", prefix=True)
    ticket = await waiters[0].ticket()
    assert not waiters[1].done
    assert await ticket.released()
    assert await (await waiters[1].ticket()).released()
    once = broker.once(key, 250)
    assert await once.ran()
    await once.end().answer()
