"""Paused nodes: a minority grants nothing, and a resumed leader sends no stale response."""

import asyncio
import time

import pytest

from tests.processes.workload.load import under_load
from tests.support.cluster import Cluster, NodeProcess
from tests.support.fixtures import OpenSession
from tests.support.waiting import until, until_async
from tests.support.wire import SessionClosedError, WireSession
from ticketing.client import TicketBroker, TicketError

EITHER_SURVIVOR = pytest.mark.parametrize(
    "leader_survives", [True, False], ids=["leader survives", "follower survives"]
)


async def pause_two(cluster: Cluster, *, leader_survives: bool) -> tuple[NodeProcess, list[NodeProcess]]:
    """Pause two nodes. Return the running node and the paused ones."""
    leader = await cluster.leader()
    followers = cluster.others(leader)
    survivor = leader if leader_survives else followers[0]
    paused = cluster.others(survivor)
    for node in paused:
        await node.pause()
    return survivor, paused


async def does_not_serve(node: NodeProcess) -> bool:
    status = await node.status()
    return status is not None and not status["serving"] and status["leader"] is None


async def acquire_outcome(session: WireSession, key: bytes, wait: int, *, published: bool = False) -> str:
    """Return the opcode of the response, or of the frame that closed the session."""
    try:
        async with asyncio.timeout(wait + 6):
            return (await session.acquire(key, wait, 5, published=published)).what
    except SessionClosedError as over:
        return over.last[:1] or "closed"


@EITHER_SURVIVOR
async def test_minority_grants_nothing_and_rejects_requests(
    cluster: Cluster, open_session: OpenSession, leader_survives: bool
) -> None:
    async with under_load(cluster, wait=1) as (workload, load):
        await workload.keep(3)
        await load.more()
        survivor, paused = await pause_two(cluster, leader_survives=leader_survives)
        clients = [
            await open_session(survivor),
            await open_session(survivor),
        ]
        in_time = asyncio.gather(
            acquire_outcome(clients[0], b"free", 0), acquire_outcome(clients[1], b"free", 2)
        )
        await until_async(lambda: does_not_serve(survivor), "the survivor serves no more")
        alone = time.monotonic()
        assert set(await in_time) <= {"V", "E", "M", "T"}

        session = await open_session(survivor)
        assert await acquire_outcome(session, b"free", 0) == "V"
        assert await acquire_outcome(session, b"free", 2) == "V"
        assert await acquire_outcome(session, b"free", 2, published=True) == "B"
        _, ticket = workload.kept[0]
        with pytest.raises(SessionClosedError, match=r"^(Eno_leader|M)"):
            await session.release(ticket.token, ticket.key.encode())
        assert not [grant for grant in load.grants if grant.granted_at > alone]

        paused[0].resume()
        resumed = time.monotonic()
        await load.granted_since(resumed, 10)
        await workload.assert_kept()
        paused[1].resume()
        await cluster.wait_healthy()
        await load.every_key_granted_since(resumed, workload.profile.lease + 10)
        await workload.release_kept()


@EITHER_SURVIVOR
async def test_library_times_out_without_a_majority(cluster: Cluster, leader_survives: bool) -> None:
    await cluster.wait_healthy()
    wait_s = 1
    async with TicketBroker(cluster.addresses, token=cluster.token) as broker:
        assert await broker.wait_ready(10)
        ticket = await broker.acquire("seat", wait_s, 5, 0)
        await ticket.release()
        _survivor, paused = await pause_two(cluster, leader_survives=leader_survives)

        async def refused(number: int) -> str:
            began = time.monotonic()
            with pytest.raises(TicketError) as caught:
                await broker.acquire(f"seat-{number}", wait_s, 5, 0)
            assert time.monotonic() - began <= wait_s + 6
            return caught.value.kind

        kinds = await asyncio.gather(*(refused(number) for number in range(10)))
        assert set(kinds) <= {"timeout", "indeterminate", "not_connected", "busy"}

        paused[0].resume()
        deadline = time.monotonic() + 15
        while True:
            try:
                ticket = await broker.acquire("after", 5, 5, 0)
                break
            except TicketError:
                assert time.monotonic() < deadline, "no grant although a majority runs again"
        assert await ticket.release()


async def test_resumed_leader_does_not_respond_from_stale_state(
    cluster: Cluster, open_session: OpenSession
) -> None:
    old = await cluster.wait_healthy()
    at_old = {
        name: await open_session(old)
        for name in ("try freed", "try taken", "release", "release other", "extend", "cancel", "silent")
    }
    held = await at_old["silent"].acquire(b"freed", 0, 250)
    assert held.what == "G"
    await old.pause()

    new = await cluster.leader(cluster.others(old))
    at_new = await open_session(new)
    assert (await at_new.release(held.token, b"freed")).what == "R"
    assert (await at_new.acquire(b"taken", 0, 250)).what == "G"

    # On resuming, the old leader reads these requests together with the new leader's messages.
    tries = [
        at_old["try freed"].acquire(b"freed", 0, 5),
        at_old["try taken"].acquire(b"taken", 0, 5),
    ]
    unanswerable = [
        at_old["release"].release(held.token, b"freed"),
        at_old["release other"].release(held.token + 10**6, b"freed"),
        at_old["extend"].extend(held.token, 250, b"freed"),
        at_old["cancel"].cancel(held.owner, b"freed"),
    ]
    old.resume()
    async with asyncio.timeout(10):
        responses = await asyncio.gather(*tries)
        ends = await asyncio.gather(*unanswerable, return_exceptions=True)
    assert [response.what for response in responses] == ["V", "V"]
    for end in ends:
        assert isinstance(end, SessionClosedError), end
        assert end.last in (f"M{new.client}", "Eno_leader"), end
    # An idle session stays open and learns the new leader.
    assert at_old["silent"].is_open
    await until(lambda: at_old["silent"].leader == new.client, "the old leader names the new one")
    await cluster.wait_healthy()
