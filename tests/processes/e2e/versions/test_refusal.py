"""A node or command before 2.0 gets one refusal, and the cluster loses nothing by it."""

import asyncio

import pytest

from tests.processes.procedures.released_program import take_each_kind
from tests.support.cluster import PROJECT, run_ticketing, wait_status
from tests.support.raw_http import request
from tests.support.releases import RELEASES, restart
from ticketing.operate.api_client.client import Reply
from ticketing.operate.deploy.kubernetes.pods import NodePod
from ticketing.operate.kubernetes.pre_stop import may_stop

pytestmark = [pytest.mark.process, pytest.mark.slow]

REFUSAL = "and this version works only with nodes of 2.0 or later"
CHANGES = (
    "node restart --rolling --supervised --force",
    "node replace --node 2 --yes --host 127.0.0.2",
    "resize --nodes 5 --yes",
    "node transfer-leader",
    "form --yes",
    "locks list",
)
READS = (
    "locks list --holder job",
    "locks show seat",
    "locks stats",
    "locks history --kind timed_out",
    "locks history --export jsonl",
)


async def command(cluster, line, program=PROJECT):
    return await asyncio.to_thread(run_ticketing, *line.split(), folder=cluster.folder, program=program)


@pytest.mark.parametrize(("version", "commit"), [(each, RELEASES[each]) for each in ("0.2.0", "1.10.0")])
async def test_commands_refuse_old_nodes_and_change_nothing_but_can_stop_them(
    make_cluster, previous, version
):
    cluster = make_cluster(program=previous)
    cluster.start()
    await cluster.wait_healthy()
    files = {file: file.read_bytes() for file in cluster.folder.rglob("*.toml")}
    for line in CHANGES:
        done = await command(cluster, line)
        assert (done.status, f"runs {version}, {REFUSAL}" in done.error) == (1, True), (line, done)
        # A query stops waiting once the leader and a majority have answered.
        assert done.error.count(f"runs {version}") >= (2 if line == "locks list" else 3), (line, done)
    for line in READS:
        done = await command(cluster, line)
        assert (done.status, done.out, f"runs {version}, {REFUSAL}" in done.error) == (1, "", True), done
    for line in ("finish-upgrade --yes", "finish-upgrade --yes --files-only", "top --once"):
        done = await command(cluster, line)
        assert (done.status, f"runs {version}, {REFUSAL}" in done.error) == (9, True), (line, done)
    assert {file: file.read_bytes() for file in cluster.folder.rglob("*.toml")} == files
    assert (await command(cluster, "node stop --all --yes")).status == 0
    assert [await node.ended() for node in cluster.nodes] == [0, 0, 0]


@pytest.mark.parametrize("commit", [RELEASES["1.10.0"]])
async def test_a_refused_rollout_stops_at_one_node_and_rolls_back(make_cluster, previous, open_session):
    cluster = make_cluster(program=previous)
    cluster.start()
    leader = await cluster.wait_healthy()
    kept = await (await open_session(leader)).acquire(b"kept", 5, 250)
    new, _ = cluster.others(leader)
    await restart(new, PROJECT)
    for node in (new, leader):
        await node.logged("upgrade every node to 2.0 first")

    status = await command(cluster, "status --check")
    assert (status.status, REFUSAL in status.error, "firewall" in status.error) == (9, True, False), status
    status = await command(cluster, "status", previous)
    assert "works only with commands of 2.0 or later" in status.out + status.error, status

    # Kubernetes goes no further than a pod that is not ready, and replaces it only after its hook has ended.
    assert (await request(new.admin, "GET", "/readyz?voter=true"))[0] == 503
    replies = [Reply(node.place, node.admin, await wait_status(node)) for node in cluster.nodes]
    pods = [NodePod(n, "", "", ready=node is not new) for n, node in enumerate(cluster.nodes, 1)]
    agrees = (await leader.admin_request("GET", f"/v1/can-stop?place={new.place}"))["can_stop"]
    assert may_stop(pods[cluster.nodes.index(new)], pods, replies, leader_agrees=agrees)

    await restart(new, previous)
    session = await open_session(await cluster.wait_healthy())
    assert (await session.release(kept.token, b"kept")).what == "R"


@pytest.mark.parametrize("commit", [RELEASES["1.10.0"]])
async def test_the_library_of_a_refused_release_keeps_working(make_cluster, previous):
    cluster = make_cluster(1, options=["--no-client-id"])
    cluster.start()
    await cluster.leader()
    grants = await take_each_kind(cluster, previous)
    later = await take_each_kind(cluster, previous, release=grants)
    assert min(token for _, token in later) > max(token for _, token in grants)
