"""`finish-upgrade` on real nodes, some of which run the last release.

test_upgrade.py shows that an upgrade and a rollback keep the cluster version, and e2e/versions/test_refusal.py that the
command refuses nodes that are too old.
"""

import asyncio
import json
import shutil
import signal

import pytest

from tests.processes.procedures.released_program import held_locks, take_weighted
from tests.support.cluster import PROJECT, as_if_upgraded, run_ticketing, wait_status
from tests.support.releases import LAST_RELEASE, RELEASES, restart
from ticketing import TicketError
from ticketing.operate.config.edit import set_values
from ticketing.server.node.peers.handshake import Refusal

pytestmark = [pytest.mark.process, pytest.mark.slow]


async def command(cluster, line, program=PROJECT):
    return await asyncio.to_thread(
        run_ticketing, *line.split(), folder=cluster.folder, within_s=90, program=program
    )


async def assert_unsupported(cluster):
    with pytest.raises(TicketError, match="ticketing finish-upgrade") as refused:
        await take_weighted(cluster, 3)
    assert refused.value.kind == "unsupported"


async def cluster_versions(node):
    """Return the version in force, and that of the file which the node has loaded."""
    status = await wait_status(node)
    return status["cluster_version"], status["configured_cluster_version"]


@pytest.mark.parametrize("commit", [LAST_RELEASE])
async def test_an_unfinished_cluster_of_the_last_release_needs_the_command_for_weights(
    make_cluster, previous
):
    cluster = make_cluster(program=previous)
    as_if_upgraded(cluster.folder)
    first, second, third = cluster.nodes
    cluster.start()
    await cluster.wait_healthy()
    await assert_unsupported(cluster)
    for node in (first, second):
        await restart(node, PROJECT)
        await cluster.wait_healthy()
    await assert_unsupported(cluster)
    done = await command(cluster, "doctor")
    assert (done.status, "ticketing finish-upgrade" in done.error) == (0, True), done

    files = [node.config.read_bytes() for node in cluster.nodes]
    third.terminate()
    await third.ended(30)
    done = await command(cluster, "finish-upgrade --yes")
    assert (done.status, "no answer from node-3" in done.error) == (9, True), done
    assert [node.config.read_bytes() for node in cluster.nodes] == files

    third.start()
    await cluster.wait_healthy()
    for line in ("finish-upgrade --yes", "finish-upgrade --yes --files-only"):
        done = await command(cluster, line)
        assert (done.status, "release on node-3 does not support" in done.error) == (9, True), done
    assert [node.config.read_bytes() for node in cluster.nodes] == files

    await restart(third, PROJECT)
    await cluster.wait_healthy()
    done = await command(cluster, "finish-upgrade --yes --json")
    assert (done.status, json.loads(done.out)["confirmed"]) == (0, ["node-1", "node-2", "node-3"]), done
    assert await take_weighted(cluster, 3) == (0, 1, 2)
    assert "finish-upgrade" not in (await command(cluster, "doctor")).error

    # The last release does not start from the new file, and leaves the saved state alone.
    await restart(first, previous)
    assert (await first.ended(), "cluster.cluster_version" in first.log_tail()) == (2, True)
    first.program = PROJECT
    first.start()
    await cluster.wait_healthy()
    assert await take_weighted(cluster, 2) == (3, 4)

    # With its old file and no saved state, only its peers tell a node the version before it gets their snapshot.
    third.terminate()
    await third.ended(30)
    third.config.write_bytes(files[2])
    third.start("--no-resume")
    await third.logged(event="snapshot installed")
    assert (len(await held_locks(cluster)), await cluster_versions(third)) == (2, (3, 1))
    assert (await command(cluster, "finish-upgrade")).status == 0
    assert await cluster_versions(third) == (3, 3)


async def test_a_node_keeps_its_id_when_it_starts_from_an_older_file(make_cluster):
    cluster = make_cluster(1)
    cluster.start()
    own = (await wait_status(node := await cluster.leader()))["cluster_id"]
    as_if_upgraded(cluster.folder)
    await restart(node, PROJECT)
    assert (await wait_status(node))["cluster_id"] == own
    done = await command(cluster, "finish-upgrade --yes")
    assert (done.status, own in node.config.read_text()) == (0, True), done


async def test_a_copy_that_got_another_id_is_refused_until_it_has_the_nodes_id(make_cluster, tmp_path):
    cluster = make_cluster(1)
    cluster.start()
    own = (await wait_status(await cluster.leader()))["cluster_id"]
    clone = shutil.copytree(cluster.folder, tmp_path / "clone", ignore=shutil.ignore_patterns("state"))
    for cluster_id, status in (("0123456789ab", 9), (own, 0)):
        set_values(clone / "node-1/node.toml", {"cluster.cluster_id": cluster_id})
        done = await command(cluster, f"finish-upgrade --files-only --config {clone}")
        assert (done.status, own in done.out + done.error) == (status, True), done


@pytest.mark.parametrize("commit", [LAST_RELEASE])
async def test_one_nodes_file_raises_the_version_of_every_voter(make_cluster, previous):
    """The version passes from this code to the last release. Only the first node gets a new file."""
    cluster = make_cluster()
    as_if_upgraded(cluster.folder)
    first, second, third = cluster.nodes
    third.program = previous
    cluster.start()
    await cluster.wait_healthy()
    voters = [(await wait_status(node))["node_id"] for node in cluster.nodes]
    set_values(first.config, {"cluster.cluster_version": 2})
    first.signal(signal.SIGHUP)
    for node in (second, third):
        await node.logged(event="cluster version raised")
    assert await take_weighted(cluster, 2) == (0, 1)
    assert len(await held_locks(cluster)) == 1
    assert [await cluster_versions(node) for node in cluster.nodes] == [(2, 2), (2, 1), (2, 1)]
    assert [(await wait_status(node))["node_id"] for node in cluster.nodes] == voters


@pytest.mark.parametrize("commit", [LAST_RELEASE])
async def test_a_standalone_node_resumes_its_weights_although_its_file_lacks_the_version(
    make_cluster, previous
):
    cluster = make_cluster(1)
    as_if_upgraded(cluster.folder)
    (node,) = cluster.nodes
    cluster.start()
    await cluster.leader()
    await assert_unsupported(cluster)
    # The last release's command sets version 2, which both releases support.
    assert (await command(cluster, "finish-upgrade --yes", previous)).status == 0
    assert await take_weighted(cluster, 3) == (0, 1, 2)

    as_if_upgraded(cluster.folder)
    for program, slots in ((previous, (3, 4)), (PROJECT, (5, 6))):
        await restart(node, program)
        await cluster.leader()
        assert await take_weighted(cluster, 2) == slots


@pytest.mark.parametrize("commit", [RELEASES["1.10.0"]])
async def test_a_release_without_weights_gets_none_from_its_saved_state_or_its_peers(make_cluster, previous):
    cluster = make_cluster()
    third = cluster.nodes[2]
    as_if_upgraded(cluster.folder, 2)
    cluster.start()
    await cluster.wait_healthy()
    assert await take_weighted(cluster, 3) == (0, 1, 2)

    # It does not start from a file with the cluster version, and leaves the saved state alone.
    await restart(third, previous)
    assert (await third.ended(), "cluster.cluster_version" in third.log_tail()) == (2, True)
    assert (third.folder / "state/saved").exists()

    set_values(third.config, {"cluster.cluster_version": None})
    third.start()
    await third.logged(event="saved state discarded", reason="a newer version wrote it")
    await third.logged(Refusal.TOO_OLD)
    await cluster.leader(among=cluster.others(third))
    assert await take_weighted(cluster, 2) == (3, 4)
    status = await wait_status(third)
    assert (status["links"]["formats"], (status["locks"] or {}).get("held", 0)) == ({}, 0)
