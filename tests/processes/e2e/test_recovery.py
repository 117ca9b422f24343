"""Restart all node processes and check how long the new domain waits."""

import signal
import time

import pytest

from tests.support.cluster import PROJECT, wait_status
from tests.support.sampling import sample
from tests.support.waiting import until, until_async
from ticketing import TicketBroker
from ticketing.common.clock import elapsed_ns
from ticketing.common.units import SECOND
from ticketing.server.shell.state_dir import LeaseFile


async def stop_all(cluster, *, clean):
    for node in cluster.nodes:
        if clean:
            await node.pause()  # A standalone node could exit between the signals.
            node.signal(signal.SIGTERM)
            node.signal(signal.SIGINT)
            node.resume()
            await node.ended()
        else:
            node.kill()


async def has_leader(node):
    status = await node.status()
    return status and status["leader"]


async def start_and_form(cluster):
    """Return the first node's status once every node has joined the new domain and knows its leader."""
    first = cluster.nodes[0]
    for node in cluster.nodes:
        node.start(*["--no-resume"] * (node.program == PROJECT))
    await until_async(first.status, "the admin API responds")
    if len(cluster.nodes) > 1:
        await first.admin_request("POST", "/v1/form", {})

    async def led():
        return all([await has_leader(node) for node in cluster.nodes])

    await until_async(led, "the new domain has a leader")
    return await wait_status(first)


async def bounds_are_stored(cluster, below_s):
    """Wait for the writes that follow a domain's start. A node that is killed before them costs the full wait."""

    def stored(node):
        bound = LeaseFile(node.folder / "state").read(elapsed_ns())
        return bound is not None and bound.remaining_ns < below_s * SECOND

    await until(lambda: all(map(stored, cluster.nodes)), "every node has stored its lease bound")


@pytest.mark.parametrize("size", [1, 3])
async def test_restart_waits_only_for_live_leases(make_cluster, open_session, size):
    cluster = make_cluster(size)
    cluster.start()
    session = await open_session(await cluster.wait_healthy())
    released = await session.acquire(b"seat", 5, 200)
    assert (await session.release(released.token, b"seat")).what == "R"
    await stop_all(cluster, clean=True)
    await start_and_form(cluster)

    session = await open_session(await cluster.leader())
    expiry_s = time.monotonic() + 200
    held = await session.acquire(b"seat", 5, 200)
    assert held.token > released.token
    for clean in (False, True):
        await bounds_are_stored(cluster, 206)
        await stop_all(cluster, clean=clean)
        status = await start_and_form(cluster)
        assert expiry_s - time.monotonic() <= status["serves_in_s"] < 206
        session = await open_session(cluster.by_address(status["leader"]["client"]))
        assert (await session.acquire(b"seat", 0, 5)).what == "V"

    await cluster.nodes[0].admin_request("POST", "/v1/form", {"first": True})
    session = await open_session(await cluster.leader())
    assert session.banner.domain == status["domain"]
    assert (await session.acquire(b"seat", 5, 5)).token > held.token


async def test_client_accepts_a_cluster_that_restarted_six_times(make_cluster):
    cluster = make_cluster()
    cluster.start()
    await cluster.wait_healthy()
    for _ in range(6):
        await stop_all(cluster, clean=True)
        await start_and_form(cluster)
        await cluster.wait_healthy()
    async with TicketBroker(cluster.addresses, token=cluster.token) as broker:
        ticket = await broker.acquire("seat", 20, 30, 0)
        assert await ticket.release()


async def test_survivor_logs_lost_peers_and_the_diagnosis(make_cluster):
    cluster = make_cluster()
    cluster.start()
    survivor = await cluster.leader()
    await survivor.logged(event="cluster state", state="serving")
    for node in cluster.others(survivor):
        node.kill()
    await survivor.logged(event="cluster state", state="majority_lost")
    assert "ticketing form" in (await survivor.logged(event="cluster state"))[-1]["message"]
    lost = sorted(line["peer"] for line in await survivor.logged(event="peer lost"))
    assert lost == [node.place for node in cluster.others(survivor)]


@pytest.mark.slow
@pytest.mark.parametrize("commit", ["6077f92"])
@pytest.mark.parametrize("size", sample([1, 3], [1]))
async def test_tokens_rise_and_leases_hold_through_an_upgrade(make_cluster, open_session, previous, size):
    """The old version dates its second domain 68 minutes ahead, so from then on only the files protect the tokens."""
    cluster = make_cluster(size, program=previous)
    cluster.start()
    token, old, new = 0, [previous] * size, [PROJECT] * size
    for clean, programs in ((True, old), (False, new), (True, new)):
        expiry_s = time.monotonic() + 100
        before, token = (
            token,
            (await (await open_session(await cluster.leader())).acquire(b"seat", 5, 100)).token,
        )
        assert token > before
        await stop_all(cluster, clean=clean)
        for node, program in zip(cluster.nodes, programs, strict=True):
            node.program = program
        assert (await start_and_form(cluster))["serves_in_s"] >= expiry_s - time.monotonic() - 0.5
        await cluster.nodes[0].admin_request("POST", "/v1/form", {"first": True})
    assert (await (await open_session(await cluster.leader())).acquire(b"seat", 5, 5)).token > token
