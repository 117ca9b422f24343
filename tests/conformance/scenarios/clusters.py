"""Scenarios on three real nodes, including TLS, client tokens and leader failures."""

import asyncio
import contextlib
import itertools
import random

from tests.conformance.context import Acquire, Broker, Context, Ticket, now, scenario
from tests.conformance.library import CallError, Driver
from tests.conformance.rolling_restarts import try_through_restarts
from tests.conformance.scenarios.inspection import holder_tokens
from tests.support.cluster import Cluster, run_ticketing, until_queued


async def connected(ctx: Context, cluster: Cluster, driver: Driver | None = None) -> Broker:
    """Return a ready broker that uses TLS if the cluster does."""
    issuer = cluster.folder / "ca" / "ca.pem"
    tls = str(issuer) if issuer.exists() else "off"
    broker = await ctx.broker(addrs=cluster.addresses, token=cluster.token, tls=tls, driver=driver)
    assert await broker.ready(30)
    return broker


async def acquire_with_failover(broker: Broker, key: str, lease: float = 120) -> Ticket:
    """Acquire as an application must during a failover: send a new request after `indeterminate`."""
    deadline = now() + 60
    while True:
        try:
            return await broker.ticket(key, wait=30, lease=lease)
        except CallError as error:
            if error.kind != "indeterminate" or now() > deadline:
                raise


async def release_with_failover(ticket: Ticket) -> None:
    """Release as an application must during a failover: repeat the release after `io`."""
    deadline = now() + 60
    while True:
        try:
            await ticket.released()
        except CallError as error:
            if error.kind != "io" or now() > deadline:
                raise
        else:
            return


@scenario("overview")
async def a_queue_is_served_in_order_with_growing_tokens(ctx: Context) -> None:
    cluster = await ctx.cluster()
    broker, other = await connected(ctx, cluster), await connected(ctx, cluster)
    ticket = await broker.ticket("queue", wait=5)
    waiting: list[Acquire] = []
    for number in range(6):
        waiting.append((broker, other)[number % 2].acquire("queue", wait=60))
        await until_queued(cluster, "queue", number + 1)
    token = ticket.token
    for acquire in waiting:
        assert not acquire.done
        assert await ticket.released()
        ticket = await acquire.ticket()
        assert ticket.token > token
        token = ticket.token
    assert await ticket.released()


@scenario("overview")
async def a_frozen_clients_waiters_are_skipped_and_keep_their_positions(ctx: Context) -> None:
    cluster, driver = await ctx.cluster(), await ctx.own_driver()
    healthy, paused = await connected(ctx, cluster), await connected(ctx, cluster, driver)
    holder = await healthy.ticket("frozen", lease=120)
    waiting: list[Acquire] = []
    for start in (
        lambda: paused.lock("frozen", lease=1),
        lambda: paused.acquire("frozen", lease=120),
        lambda: paused.lock("frozen", "frozen-too"),
        lambda: paused.lock("frozen", shared=True),
        lambda: healthy.lock("frozen"),
        lambda: healthy.lock("frozen"),
    ):
        waiting.append(start())
        await until_queued(cluster, "frozen", len(waiting))
    expired, *skipped, passing, last = waiting
    with driver.frozen():
        assert await holder.released()
        ticket = await passing.ticket()  # Any further grant to the frozen client would last two minutes.
    with contextlib.suppress(CallError):
        await expired.dropped_or_granted()
    await paused.ticket("frozen-awake")
    for acquire in (*skipped, last):
        assert not acquire.done
        assert await ticket.released()
        ticket = await acquire.ticket()


@scenario("overview")
async def readers_share_a_key_and_a_nested_read_passes_the_waiting_writer(ctx: Context) -> None:
    cluster = await ctx.cluster()
    broker = await connected(ctx, cluster)
    readers = [await broker.lock("page", shared=True).ticket() for _ in range(2)]
    writer = broker.lock("page")
    await until_queued(cluster, "page", 1)
    assert await broker.lock("page", shared=True, wait=0).kind() == "timeout"
    readers.append(await broker.lock("page", shared=True, inside=readers[0].number).ticket())
    for reader in readers:
        assert not writer.done
        assert await reader.released()
    assert (await writer.ticket()).token > readers[-1].token


@scenario("overview")
async def a_semaphore_changes_its_limit_while_it_is_busy(ctx: Context) -> None:
    broker = await connected(ctx, await ctx.cluster())
    old = await broker.lock("deploy", limit=1, allow_other_limits=True).ticket()
    assert "limit 1" in (await broker.lock("deploy", limit=2).failure()).message
    new = [broker.lock("deploy", limit=2, allow_other_limits=True) for _ in range(2)]
    assert await old.released()
    assert {(await each.ticket()).slot for each in new} == {0, 1}


@scenario("fields")
async def a_held_key_times_out_other_acquires(ctx: Context) -> None:
    cluster = await ctx.cluster()
    broker = await connected(ctx, cluster)
    ticket = await broker.ticket("held")
    assert await broker.acquire("held", wait=0).kind() == "timeout"
    began = now()
    assert await broker.acquire("held", wait=1).kind() == "timeout"
    assert 0.9 < now() - began < 6
    assert await ticket.released()
    again = await broker.ticket("held", wait=0)
    assert again.token > ticket.token
    assert again.domain == ticket.domain
    assert again.domain is not None
    assert await again.released()


@scenario("overview")
async def a_lease_expires_but_never_early(ctx: Context) -> None:
    cluster = await ctx.cluster()
    broker = await connected(ctx, cluster)
    began = now()
    ticket = await broker.ticket("lease", lease=2)
    after = await broker.ticket("lease", wait=30)
    assert now() - began >= 2 * 0.998
    assert await ticket.lost()  # The holder knows before another caller gets the key.
    assert after.token > ticket.token
    assert not await ticket.released()
    assert await after.released()


@scenario("client-wire-protocol")
async def an_extended_lease_stays_held(ctx: Context) -> None:
    cluster = await ctx.cluster()
    broker = await connected(ctx, cluster)
    ticket = await broker.ticket("extended", lease=6)
    for _ in range(3):
        await asyncio.sleep(2.5)
        assert await ticket.extended()
    assert not await ticket.lost()
    assert await broker.acquire("extended", wait=0).kind() == "timeout"
    assert await ticket.extended(60)
    assert await ticket.remaining() > 50
    assert await ticket.released()


@scenario("client-library")
async def dropped_tickets_and_waiters_do_not_block_a_key(ctx: Context) -> None:
    cluster = await ctx.cluster()
    broker = await connected(ctx, cluster)
    ticket = await broker.ticket("dropped", lease=250)
    ghost = broker.acquire("dropped", wait=200, lease=250)
    await until_queued(cluster, "dropped", 1)
    await ghost.drop()
    await ticket.abandon()
    following = await broker.ticket("dropped", wait=20)
    assert await following.released()


@scenario("client-library")
async def thousands_of_drops_leave_no_key_held(ctx: Context) -> None:
    cluster = await ctx.cluster()
    rng = random.Random(3)
    broker = await connected(ctx, cluster)
    keys = [f"drops/{number}" for number in range(4)]

    async def caller() -> None:
        for _ in range(50):
            acquire = broker.acquire(rng.choice(keys), wait=60, lease=250)
            await asyncio.sleep(rng.choice((0, 0.001, 0.004, 0.02)))
            if await acquire.dropped_or_granted():
                ticket = await acquire.ticket()
                await (ticket.released() if rng.random() < 0.5 else ticket.abandon())

    await asyncio.gather(*(caller() for _ in range(20)))
    checker = await connected(ctx, cluster)
    for key in keys:
        ticket = await checker.ticket(key, wait=20)
        assert await ticket.released()


@scenario("client-wire-protocol")
async def a_wrong_token_is_auth_on_real_nodes(ctx: Context) -> None:
    cluster = await ctx.cluster()
    issuer = str(cluster.folder / "ca" / "ca.pem")
    broker = await ctx.broker(addrs=cluster.addresses, token="wrong", tls=issuer)
    assert (await broker.begin("wait_ready", timeout_ms=15_000).failure()).kind == "auth"
    assert await broker.acquire("auth").kind() == "auth"


@scenario("client-library")
async def tls_and_token_work_on_real_nodes(ctx: Context) -> None:
    cluster = await ctx.cluster()
    issuer = str(cluster.folder / "ca" / "ca.pem")
    broker = await ctx.broker(addrs=cluster.addresses, token=cluster.token, tls=issuer)
    assert await broker.ready()
    tickets = [await broker.ticket(f"tls/{number}") for number in range(10)]
    assert [ticket.token for ticket in tickets] == sorted(ticket.token for ticket in tickets)
    for ticket in tickets:
        assert await ticket.extended(100)
        assert await ticket.released()


@scenario("client-wire-protocol")
async def a_wrong_ca_or_no_tls_fails_on_real_nodes(ctx: Context) -> None:
    cluster = await ctx.cluster()
    foreign = await ctx.broker(addrs=cluster.addresses, token=cluster.token, tls=str(ctx.ca().ca))
    assert await foreign.acquire("strange").kind() == "io"
    plain = await ctx.broker(addrs=cluster.addresses, token=cluster.token)
    assert await plain.acquire("plain", wait=1).kind() == "timeout"


@scenario("overview")
async def a_ticket_survives_a_leader_crash(ctx: Context) -> None:
    async with ctx.cluster_for_faults() as cluster:
        broker = await connected(ctx, cluster)
        ticket = await acquire_with_failover(broker, "survives")
        free = await acquire_with_failover(broker, "freed")
        leader = await cluster.leader()
        leader.kill()
        new = await cluster.leader(cluster.others(leader))
        assert new is not leader
        assert await broker.ready(30)
        assert await ticket.extended()
        await release_with_failover(free)
        following = await acquire_with_failover(broker, "freed")
        assert following.token > free.token
        await release_with_failover(following)
        assert not await ticket.lost()
        assert await ticket.remaining() > 60
        await release_with_failover(ticket)


@scenario("client-library")
async def waiters_are_indeterminate_after_a_leader_crash(ctx: Context) -> None:
    async with ctx.cluster_for_faults() as cluster:
        broker = await connected(ctx, cluster)
        ticket = await acquire_with_failover(broker, "waited")
        waiting = [broker.acquire("waited", wait=100) for _ in range(5)]
        await until_queued(cluster, "waited", 5)
        leader = await cluster.leader()
        leader.kill()
        for acquire in waiting:
            assert await acquire.kind() == "indeterminate"
        # The new leader received their cancels, so none of them blocks the key.
        await release_with_failover(ticket)
        await release_with_failover(await acquire_with_failover(broker, "waited"))


@scenario("sessions")
async def waiters_move_to_the_new_leader_after_a_graceful_stop(ctx: Context) -> None:
    async with ctx.cluster_for_faults() as cluster:
        broker = await connected(ctx, cluster)
        ticket = await acquire_with_failover(broker, "handed")
        waiting = [broker.acquire("handed", wait=100) for _ in range(3)]
        await until_queued(cluster, "handed", 3)
        leader = await cluster.leader()
        leader.terminate()
        new = await cluster.leader(cluster.others(leader))
        assert new is not leader
        await until_queued(cluster, "handed", 3)
        await release_with_failover(ticket)
        tokens = []
        for granting in asyncio.as_completed([acquire.ticket() for acquire in waiting]):
            next_one = await granting
            tokens.append(next_one.token)
            await release_with_failover(next_one)
        assert tokens == sorted(tokens)
        assert tokens[0] > ticket.token
        await leader.ended(60)


@scenario("planned-changes-of-leader")
async def no_try_fails_in_a_rolling_restart(ctx: Context) -> None:
    async with ctx.cluster_for_faults() as cluster:
        result = await try_through_restarts(await connected(ctx, cluster), cluster, tries=1, stops=2)
        assert not result.failures, result


@scenario("overview")
async def the_client_leaves_a_paused_leader(ctx: Context) -> None:
    async with ctx.cluster_for_faults() as cluster:
        broker = await connected(ctx, cluster)
        ticket = await acquire_with_failover(broker, "frozen")
        leader = await cluster.leader()
        await leader.pause()
        await cluster.leader(cluster.others(leader))
        other = await acquire_with_failover(broker, "moving")
        assert other.token > ticket.token
        await release_with_failover(other)
        leader.resume()
        await cluster.wait_healthy(60)
        assert await ticket.extended()
        await release_with_failover(ticket)


@scenario("overview")
async def drops_and_leader_kills_leave_no_key_held(ctx: Context) -> None:
    async with ctx.cluster_for_faults() as cluster:
        rng = random.Random(5)
        broker = await connected(ctx, cluster)
        keys = [f"kills/{number}" for number in range(3)]
        over = False
        tokens: dict[str, list[int]] = {key: [] for key in keys}

        async def caller() -> None:
            while not over:
                key = rng.choice(keys)
                acquire = broker.acquire(key, wait=10, lease=250)
                try:
                    if rng.random() < 0.5:
                        await asyncio.sleep(rng.choice((0, 0.002, 0.02)))
                        if not await acquire.dropped_or_granted():
                            continue
                    ticket = await acquire.ticket()
                except CallError as error:
                    if error.kind not in ("indeterminate", "timeout"):
                        raise
                    continue
                tokens[key].append(ticket.token)
                await (release_with_failover(ticket) if rng.random() < 0.5 else ticket.abandon())

        callers = [asyncio.ensure_future(caller()) for _ in range(12)]
        for _ in range(2):
            leader = await cluster.leader()
            await asyncio.sleep(1)
            leader.kill()
            await cluster.leader(cluster.others(leader))
            leader.start()
            await cluster.wait_healthy(60)
        over = True
        await asyncio.gather(*callers)
        checker = await connected(ctx, cluster)
        for key in keys:
            ticket = await acquire_with_failover(checker, key)
            assert ticket.token > max(tokens[key])
            await release_with_failover(ticket)


@scenario("client-library")
async def locks_keep_their_order_through_a_leader_crash(ctx: Context) -> None:
    async with ctx.cluster_for_faults() as cluster:
        brokers = [await connected(ctx, cluster) for _ in range(3)]
        ticket = await brokers[0].lock("ordered").ticket()
        waiting = []
        for number in range(9):
            waiting.append(brokers[number % 3].lock("ordered"))
            await until_queued(cluster, "ordered", number + 1)
            await asyncio.sleep(0.1)
        (await cluster.leader()).kill()
        await until_queued(cluster, "ordered", 9)
        for lock in waiting:
            await release_with_failover(ticket)
            ticket = await lock.ticket()
        await release_with_failover(ticket)


@scenario("client-library")
async def overlapping_key_sets_exclude_each_other(ctx: Context) -> None:
    broker = await connected(ctx, await ctx.cluster())
    first = await broker.lock("set/a", "set/b").ticket()
    assert await broker.lock("set/b", wait=0).kind() == "timeout"
    waiting = broker.lock("set/c", "set/b")
    assert await first.extended()
    assert not waiting.done
    assert await first.released()
    assert (await waiting.ticket()).token > first.token
    assert await (await broker.lock("set/a", wait=0).ticket()).released()


@scenario("client-library")
async def a_semaphore_admits_its_limit_and_reuses_slots(ctx: Context) -> None:
    broker = await connected(ctx, await ctx.cluster())
    permits = [await broker.lock("pool", limit=3).ticket() for _ in range(3)]
    assert {permit.slot for permit in permits} == {0, 1, 2}
    assert await broker.lock("pool", limit=3, wait=0).kind() == "timeout"
    assert await broker.lock("pool", limit=4).kind() == "conflict"
    assert await broker.lock("pool").kind() == "conflict"
    waiting = broker.lock("pool", limit=3)
    assert await permits[1].extended()
    assert await permits[1].released()
    following = await waiting.ticket()
    assert following.slot == permits[1].slot
    assert following.token > permits[1].token


@scenario("client-library")
async def weighted_requests_get_all_their_permits_in_arrival_order(ctx: Context) -> None:
    cluster = await ctx.cluster()
    broker, other = await connected(ctx, cluster), await connected(ctx, cluster)
    first, second = [await broker.lock("gpu", limit=8, weight=weight).ticket() for weight in (2, 3)]
    assert (first.slots, second.slots) == ([0, 1], [2, 3, 4])
    assert await broker.lock("gpu", limit=8, weight=4, wait=0).kind() == "timeout"
    large = broker.lock("gpu", limit=8, weight=5)
    await until_queued(cluster, "gpu", 1)
    small = other.lock("gpu", limit=8)
    await until_queued(cluster, "gpu", 2)
    state = await other.begin("inspect", key="gpu").answer()
    assert ([holder["weight"] for holder in state["holders"]], state["in_use"]) == ([2, 3], 5)
    assert (await other.adopt("gpu", second.token).ticket()).slots == [2, 3, 4]
    assert await first.released()
    assert (await large.ticket()).slots == [0, 1, 5, 6, 7]
    assert not small.done
    assert await second.extended()
    assert await second.released()
    assert (await small.ticket()).slots == [2]


@scenario("client-library")
async def the_queue_moves_when_a_large_waiter_leaves(ctx: Context) -> None:
    cluster = await ctx.cluster()
    broker = await connected(ctx, cluster)
    await broker.lock("cores", limit=4).ticket()
    large = broker.lock("cores", limit=4, weight=4)
    await until_queued(cluster, "cores", 1)
    small = broker.lock("cores", limit=4, weight=2, wait=30)
    await until_queued(cluster, "cores", 2)
    await large.drop()
    assert (await small.ticket()).slots == [1, 2]


@scenario("client-library")
async def a_scoped_token_is_limited_and_removable_on_real_nodes(ctx: Context) -> None:
    async def token(*words: str) -> None:
        done = await asyncio.to_thread(run_ticketing, "token", *words, folder=cluster.folder, within_s=60)
        assert done.status == 0, done

    cluster, secret = await ctx.cluster(), ctx.path("secret")
    await token("add", "--name", "team", "--prefix", "team/", "--max-held", "1", "--out", str(secret))
    issuer = str(cluster.folder / "ca" / "ca.pem")
    broker = await ctx.broker(addrs=cluster.addresses, token=secret.read_text(), tls=issuer)
    for call in (broker.acquire("other"), broker.lock("team/a", "other"), broker.lock("other", limit=2)):
        assert await call.kind() == "denied"
    ticket = await broker.lock("team/a").ticket()
    assert await broker.lock("team/b").kind() == "busy"
    assert await ticket.extended()
    await token("remove", "team", "--disconnect", "--yes")
    assert (await ticket.begin("release").failure()).kind == "auth"


@scenario("overview")
async def a_follower_finds_the_leader_by_its_note_and_adopts_its_lock(ctx: Context) -> None:
    cluster = await ctx.cluster()
    leader, follower = await connected(ctx, cluster), await connected(ctx, cluster)
    next_state = await follower.watch("elected")
    assert holder_tokens(await next_state().answer()) == []
    change = next_state()
    ticket = await leader.lock("elected", note="10.0.3.7:8080").ticket()
    assert [holder["note"] for holder in (await change.answer())["holders"]] == ["10.0.3.7:8080"]
    waiter = leader.lock("elected", "elected/spare")
    await until_queued(cluster, "elected", 1)
    assert (await follower.begin("inspect", key="elected/spare").answer())["blocked_by"] == "elected"
    assert await (await follower.adopt("elected", ticket.token).ticket()).released()
    successor = await waiter.ticket()
    assert holder_tokens(await next_state().answer()) == [successor.token]
    assert await follower.adopt("elected", ticket.token).kind() == "lease_lost"


@scenario("lease-end-and-release")
async def a_try_lock_follows_its_own_unconfirmed_release_on_real_nodes(ctx: Context) -> None:
    broker = await connected(ctx, await ctx.cluster())
    kinds = (
        (("own/a",), {}),
        (("own/b", "own/a"), {}),
        (("own/a",), {"shared": True}),
        (("own/a",), {"limit": 1}),
    )
    for before, after in itertools.product(kinds, repeat=2):
        for keys, options in (before, after):
            ticket = await broker.lock(*keys, wait=0, confirm_release=False, **options).ticket()
            assert await ticket.released()


@scenario("lease-end-and-release")
async def an_unconfirmed_release_outlives_a_leader_that_dies_before_committing_it(ctx: Context) -> None:
    async with ctx.cluster_for_faults() as cluster:
        broker, rival = await connected(ctx, cluster), await connected(ctx, cluster)
        ticket = await broker.lock("unconfirmed", lease=250, confirm_release=False).ticket()
        leader = await cluster.leader()
        await leader.pause()
        assert await ticket.released()
        leader.kill()
        following = await rival.lock("unconfirmed", wait=30).ticket()
        assert following.token > ticket.token
        await release_with_failover(following)
