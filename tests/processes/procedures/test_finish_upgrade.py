"""No process of 1.10 receives or loads a weighted entry, snapshot or saved state.

test_upgrade.py shows that a rollback works until the upgrade is finished.
"""

import asyncio
import json
import signal

import pytest

from tests.processes.procedures.released_program import held_locks
from tests.support.cluster import PROJECT, as_if_upgraded, run_ticketing, wait_status
from tests.support.releases import RELEASES, restart
from tests.support.waiting import until_async
from ticketing import TicketBroker, TicketError
from ticketing.config.edit import set_values
from ticketing.node.peers.handshake import Refusal

pytestmark = [pytest.mark.process, pytest.mark.slow, pytest.mark.parametrize("commit", [RELEASES["1.10.0"]])]


async def command(cluster, line):
    return await asyncio.to_thread(run_ticketing, *line.split(), folder=cluster.folder, within_s=90)


async def take(cluster, weight):
    """Return the slots of a grant that stays held."""
    async with TicketBroker.from_config(cluster.folder) as broker:
        ticket = await broker.semaphore("gpu", 8, weight=weight, lease=250, wait=60).acquire()
        ticket.detach()
        return ticket.slots


async def assert_unsupported(cluster):
    with pytest.raises(TicketError, match="ticketing finish-upgrade") as refused:
        await take(cluster, 3)
    assert refused.value.kind == "unsupported"


async def assert_refused(cluster, cause):
    before = [node.config.read_bytes() for node in cluster.nodes]
    done = await command(cluster, "finish-upgrade --yes")
    assert (done.status, cause in done.error) == (9, True), done
    assert [node.config.read_bytes() for node in cluster.nodes] == before


async def assert_shut_out(cluster, node):
    """The node runs 1.10. It learns why it is refused, and the others go on."""
    await node.logged(event="peer link refused", reason=Refusal.UPGRADE_FINISHED)
    await cluster.leader(among=cluster.others(node))
    assert len(await take(cluster, 2)) == 2
    status = await wait_status(node)
    assert (status["links"]["formats"], (status["locks"] or {}).get("held", 0)) == ({}, 0)
    done = await command(cluster, "status --check --json")
    assert done.status == 9, done
    assert "upgrade_finished" in {finding["code"] for finding in json.loads(done.out)["findings"]}


async def test_weights_need_the_command_and_1_10_cannot_return_after_it(make_cluster, previous):
    cluster = make_cluster(program=previous)
    first, second, third = cluster.nodes
    old_file = third.config.read_bytes()
    cluster.start()
    await cluster.wait_healthy()
    await assert_unsupported(cluster)
    for node in (first, second):
        await restart(node, PROJECT)
        await cluster.wait_healthy()
    await assert_refused(cluster, "node-3 runs 1.10.0")
    third.terminate()
    await third.ended(30)
    await assert_refused(cluster, "no answer from node-3")
    third.program = PROJECT
    third.start()
    await cluster.wait_healthy()
    await assert_unsupported(cluster)
    done = await command(cluster, "doctor")
    assert (done.status, "ticketing finish-upgrade" in done.error) == (0, True), done

    done = await command(cluster, "finish-upgrade --yes --json")
    assert (done.status, json.loads(done.out)["confirmed"]) == (0, ["node-1", "node-2", "node-3"]), done
    assert await take(cluster, 3) == (0, 1, 2)
    assert "finish-upgrade" not in (await command(cluster, "doctor")).error

    # 1.10 does not start from the new file, and leaves the saved state alone.
    await restart(third, previous)
    assert (await third.ended(), "cluster.cluster_version" in third.log_tail()) == (2, True)
    assert (third.folder / "state/saved").exists()
    third.config.write_bytes(old_file)
    third.start()
    await third.logged(event="saved state discarded", reason="a newer version wrote it")
    await assert_shut_out(cluster, third)

    # Its file is still the old one, so only its peers tell it the version before it gets their snapshot.
    await restart(third, PROJECT)
    assert len(await held_locks(cluster)) == 2
    status = await wait_status(third)
    assert (status["cluster_version"], status["configured_cluster_version"]) == (2, 1)
    assert (await command(cluster, "finish-upgrade")).status == 0


async def test_a_voter_of_1_10_loses_its_open_links_and_cannot_resume_them(make_cluster, previous):
    """A file that is edited by hand bypasses the command's check. The second node never gets one."""
    cluster = make_cluster()
    as_if_upgraded(cluster.folder)
    first, second, third = cluster.nodes
    third.program = previous
    cluster.start()
    await cluster.wait_healthy()
    voter = (await wait_status(third))["node_id"]
    set_values(first.config, {"cluster.cluster_version": 2})
    first.signal(signal.SIGHUP)
    await second.logged(event="cluster version raised", source="node-1")
    await assert_shut_out(cluster, third)

    async def stop_third():
        await third.admin_request("POST", "/v1/leave", {"force": True, "reason": "a test"})
        assert await third.ended(30) == 0
        third.log.write_text("")

    await stop_third()
    third.start()
    await third.logged(event="resumed")
    await assert_shut_out(cluster, third)
    await stop_third()
    third.program = PROJECT
    third.start()
    assert len(await held_locks(cluster)) == 2
    assert (await wait_status(third))["node_id"] == voter


async def test_a_standalone_node_resumes_its_weights_but_1_10_waits_for_their_leases(make_cluster, previous):
    cluster = make_cluster(1)
    as_if_upgraded(cluster.folder)
    (node,) = cluster.nodes
    cluster.start()
    await cluster.leader()
    await assert_unsupported(cluster)
    assert (await command(cluster, "finish-upgrade --yes")).status == 0
    assert await take(cluster, 3) == (0, 1, 2)

    as_if_upgraded(cluster.folder)
    await restart(node, PROJECT)
    await cluster.leader()
    assert await take(cluster, 2) == (3, 4)
    await restart(node, previous)
    await node.logged(event="saved state discarded", reason="a newer version wrote it")

    async def wait_s():
        return (await wait_status(node)).get("serves_in_s")

    assert await until_async(wait_s, "the node waits for old leases") > 150
