"""Recovery by a majority, on whole nodes. `tests/sim/majority.py` searches for the races."""

import msgspec
import pytest

from tests.node.bootstrap.steps import acquire, end_all, grant_many, kill, stop
from tests.node.fake_shell import OWNER, VirtualCluster
from ticketing import features
from ticketing.admin.client import Reply
from ticketing.admin.diagnosis import ClusterState, diagnose
from ticketing.admin.power_cut import majority_outlook
from ticketing.node.membership.rejoin import START_OVER
from ticketing.node.peers.framing import PeerKind
from ticketing.protocol import frames
from ticketing.units import MS, SECOND


def configure(machine, *, majority):
    machine.settings = msgspec.structs.replace(
        machine.settings, auto_recover=True, recover_with_majority=majority
    )


def started(size=3, *, majority=True):
    cluster = VirtualCluster(size, resume_ns=900 * SECOND)
    for machine in cluster.machines:
        configure(machine, majority=majority)
    cluster.start()
    cluster.settle()
    return cluster


def power_cut(cluster, back):
    end_all(cluster, kill)
    for machine in back:
        machine.start()


def seconds_to_service(cluster):
    began_ns = cluster.world.now_ns
    cluster.world.until(lambda: any(not each.paused for each in cluster.serving()), 270 * SECOND)
    return (cluster.world.now_ns - began_ns) / SECOND


def diagnosis(cluster):
    return diagnose(machine.up.status() for machine in cluster.machines if machine.node)


def outlook(cluster):
    bodies = {
        each.spec.name: each.node and msgspec.to_builtins(each.up.status()) for each in cluster.machines
    }
    return majority_outlook([Reply(name, "", body) for name, body in bodies.items()])


@pytest.mark.parametrize("size", [3, 5])
def test_majority_outwaits_the_lease_and_the_others_rejoin(size):
    cluster = started(size)
    _, token = acquire(cluster, 20)
    power_cut(cluster, cluster.machines[size // 2 :])
    assert 20 < seconds_to_service(cluster) < 24
    assert acquire(cluster, 60)[1] > token
    for machine in cluster.machines[: size // 2]:
        machine.start()
    cluster.world.run(10 * SECOND)
    assert all(
        each.up.local.member.was_voter and b"seat" in each.up.state.table.held for each in cluster.machines
    )


def test_wait_allows_for_clock_rates():
    cluster = started()
    acquire(cluster, 250)
    power_cut(cluster, cluster.machines[:2])
    assert seconds_to_service(cluster) > 250 * 1.001 / 0.999


def test_fencing_tokens_rise_after_many_grants_although_the_clocks_went_back():
    cluster = started()
    grant_many(cluster, 1 << 21)
    _, token = acquire(cluster, 1)
    for machine in cluster.machines:
        machine.wall_offset_ns -= 3600 * SECOND
    power_cut(cluster, cluster.followers)
    seconds_to_service(cluster)
    assert acquire(cluster, 1)[1] > token


def test_emptied_directory_completes_no_majority():
    cluster = started()
    _, b, c = cluster.machines
    c.disk, c.lease_bound = {}, None
    power_cut(cluster, [b, c])
    cluster.world.run(45 * SECOND)
    assert b.up.state is c.up.state is None
    assert "a: is not connected to b; c: its state directory is new" in diagnosis(cluster).cause


def test_status_counts_down_and_a_late_host_does_not_restart_the_wait():
    cluster = started()
    acquire(cluster, 40)
    cluster.world.run(100 * MS)
    assert str(outlook(cluster)) == "any 2 of a, b, c would recover after 40 s"
    power_cut(cluster, cluster.machines[1:])
    cluster.world.run(30_500 * MS)
    assert diagnosis(cluster).state is ClusterState.MAJORITY_LOST
    assert diagnosis(cluster).cause.endswith("recover without a in 10 s")
    cluster.machines[0].start()
    assert 9.5 < seconds_to_service(cluster) < 13


def test_frozen_leader_starts_over():
    cluster = started()
    old, others = cluster.leader, cluster.followers
    old.pause()
    for machine in others:
        machine.kill()
        machine.start()
    seconds_to_service(cluster)
    old.resume()
    cluster.world.until(lambda: old.stopped)
    assert old.stopped[0] == START_OVER


def test_surviving_majority_keeps_its_domain():
    cluster = started()
    domain = cluster.leader.up.status().domain
    for machine in cluster.machines:
        machine.drops = lambda _name, kind, _payload: kind == PeerKind.RAFT
    cluster.world.run(20 * SECOND)
    assert {machine.up.status().domain for machine in cluster.machines} == {domain}


def test_slow_disks_cause_no_rival_proposals():
    cluster = started(5)
    cluster.world.run(100 * MS)
    for machine in cluster.machines:
        machine.stores_after_ns = 700 * MS
    power_cut(cluster, cluster.machines[:4])
    assert seconds_to_service(cluster) < 19


def test_failed_disks_stop_only_longer_leases_even_under_a_new_leader():
    cluster = started()
    acquire(cluster, 10)
    cluster.world.run(SECOND)
    cluster.followers[0].disk_fails = True
    cluster.leader.kill()
    cluster.world.run(8 * SECOND)
    client = cluster.connect(cluster.leader)
    assert cluster.request(client, frames.encode_q(0, 11, OWNER, b"long"), b"GB")[0] == ord("B")
    acquire(cluster, 10, b"short")


@pytest.mark.parametrize("majority", [True, False])
def test_setting_changes_node_by_node_without_losing_a_lock(majority):
    cluster = started(majority=not majority)
    acquire(cluster, 30)
    for machine in cluster.machines:
        machine.call(machine.up.begin_stop)
        cluster.world.until(lambda machine=machine: machine.node is None)
        configure(machine, majority=majority)
        machine.start()
        cluster.world.run(6 * SECOND)
        assert b"seat" in machine.up.state.table.held
        if machine is not cluster.machines[-1]:
            assert not outlook(cluster).possible
            assert 'needs recover_with = "majority"' in str(outlook(cluster))
    power_cut(cluster, cluster.machines[1:])
    cluster.world.run(45 * SECOND)
    assert bool(cluster.serving()) == majority


def test_default_stores_nothing_that_version_1_2_does_not_know():
    cluster = started(majority=False)
    assert outlook(cluster) is None
    for machine in cluster.machines:
        assert not features.supports(machine.up.incarnation, features.COVERS)
        stop(machine)
        assert b"cover" not in msgspec.json.encode(machine.lease_bound[0])
        assert b"directory" not in machine.disk["record.json"]
