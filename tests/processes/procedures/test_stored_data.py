"""What any release stored opens whole: all its nodes stop, and this code starts on their files."""

import asyncio
import signal

import pytest

from tests.processes.procedures.released_program import held_locks, take_each_kind, take_weighted
from tests.support.cluster import PROJECT, run_ticketing, wait_status
from tests.support.releases import RELEASES
from tests.support.sampling import sample
from tests.support.waiting import until_async
from ticketing import TicketBroker, TicketError

pytestmark = [pytest.mark.process, pytest.mark.slow]

LEASE_S = 250


def since(first, version):
    return list(RELEASES).index(version) >= list(RELEASES).index(first)


@pytest.fixture
def commit(version):
    return RELEASES[version]


async def command(cluster, program, line):
    done = await asyncio.to_thread(
        run_ticketing, *line.split(), folder=cluster.folder, within_s=90, program=program
    )
    assert done.status == 0, done


def configuration(cluster):
    return {
        file: file.read_bytes()
        for kind in ("toml", "pem", "key")
        for file in cluster.folder.rglob(f"*.{kind}")
    }


async def lists_every_sale(cluster, sold):
    async def listed():
        answers = [
            await node.admin_request("GET", "/v1/history?key=sale&kinds=released") for node in cluster.nodes
        ]
        return all(sold <= {int(event["token"]) for event in answer["events"]} for answer in answers)

    await until_async(listed, "every node lists every sale", 60)


async def stop_all(cluster, program, saves):
    if saves:
        await command(cluster, program, "node stop --all --yes")
    else:
        # The second signal ends the wait for the other nodes' approval.
        for node in cluster.nodes:
            await node.pause()
            node.signal(signal.SIGTERM)
            node.signal(signal.SIGINT)
            node.resume()
    for node in cluster.nodes:
        await node.ended(30)


async def form_without_the_locks(cluster):
    await command(cluster, PROJECT, "form --yes")
    leader = await until_async(lambda: leader_of(cluster.nodes[0]), "the new domain has a leader")
    (node,) = (node for node in cluster.nodes if node.place == leader["place"])
    assert (await wait_status(node))["serves_in_s"] > LEASE_S - 100, (
        "the old lease must still protect its key"
    )
    await command(cluster, PROJECT, "form --first --yes")


async def leader_of(node):
    return (await wait_status(node))["leader"]


@pytest.mark.parametrize("version", sample(RELEASES, ["0.1.0", "1.1.0", "1.9.0", "1.10.0", "2.0.0"]))
async def test_a_stopped_cluster_starts_as_this_version(make_cluster, open_session, previous, version):
    has_names, saves, has_history = (
        since(first, version) for first in ("0.1.0-second-build", "1.1.0", "1.2.0")
    )
    cluster = make_cluster(options=["--tls"], program=previous)
    if has_names:
        await command(cluster, previous, "token add --name shop --prefix shop/")
    cluster.start()
    # The libraries refuse old nodes, so the test speaks the wire protocol.
    session = await open_session(await cluster.wait_healthy(60))
    sold = set()
    for _ in range(3):
        sold.add(token := (await session.acquire(b"sale", 60, 30)).token)
        await session.release(token, b"sale")
    held = await session.acquire(b"seat", 60, LEASE_S)
    assert held.token > max(sold)
    if saves:
        await take_each_kind(cluster, previous)
        if since("2.0.0", version):
            await take_weighted(cluster, 3)
        before, domain = await held_locks(cluster), (await wait_status(cluster.nodes[0]))["domain"]
    if has_history:
        await lists_every_sale(cluster, sold)
    await stop_all(cluster, previous, saves)
    files = configuration(cluster)

    for node in cluster.nodes:
        node.program = PROJECT
    cluster.start()
    await asyncio.gather(*map(wait_status, cluster.nodes))
    if saves:
        assert await held_locks(cluster) == before
        assert (await wait_status(cluster.nodes[0]))["domain"] == domain
        issued = max(int(lock["token"]) for lock in before)
    else:
        await form_without_the_locks(cluster)
        issued = held.token
    await cluster.wait_healthy(60)
    if has_history:
        await lists_every_sale(cluster, sold)
    async with TicketBroker.from_config(cluster.folder) as broker, broker.lock("sale", wait=60) as ticket:
        assert ticket.token > issued
    if has_names:
        async with TicketBroker.from_config(cluster.folder / "tokens/shop") as broker:
            async with broker.lock("shop/cart", wait=60):
                pass
            with pytest.raises(TicketError) as refused:
                await broker.lock("sale", wait=60).acquire()
            assert refused.value.kind == "denied"
    assert configuration(cluster) == files
