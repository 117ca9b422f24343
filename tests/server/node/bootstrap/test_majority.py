"""Recovery by a majority, on whole nodes. `tests/sim/majority.py` searches for the races."""

import msgspec
import pytest

from tests.server.node.bootstrap.steps import acquire, configure, end_all, grant_many, kill, started, stop
from tests.server.node.fake_shell import OWNER
from ticketing.common.units import MS, SECOND
from ticketing.operate.api_client.client import Reply
from ticketing.operate.api_client.health import cluster_health
from ticketing.operate.api_client.power_cut import majority_outlook
from ticketing.protocol import frames
from ticketing.protocol.reports.diagnosis import ClusterState, diagnose
from ticketing.server.node import incarnation as features
from ticketing.server.node.bootstrap.journal import REWRITE_NS
from ticketing.server.node.bootstrap.majority import plan_recovery
from ticketing.server.node.bootstrap.messages import Offer
from ticketing.server.node.bootstrap.state import BootstrapState
from ticketing.server.node.membership.rejoin import START_OVER
from ticketing.server.node.peers.framing import PeerKind
from ticketing.server.node.state_files import Cover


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


def replies(cluster):
    bodies = {
        each.spec.name: each.node and msgspec.to_builtins(each.up.status()) for each in cluster.machines
    }
    return [Reply(name, f"{name}:7225", body) for name, body in bodies.items()]


def outlook(cluster):
    return majority_outlook(replies(cluster))


def stop_after_a_released_lease(cluster, lease_s):
    """The bounds then say that no lock is held, and the covers that this lease was recent."""
    client, token = acquire(cluster, lease_s)
    cluster.request(client, frames.encode_release(token, b"seat"), b"R")
    cluster.world.run(SECOND)
    end_all(cluster, stop)


def votes(machine):
    return bool(machine.up.local.member and machine.up.local.member.was_voter)


@pytest.mark.costly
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


@pytest.mark.costly
def test_wait_allows_for_clock_rates():
    cluster = started()
    acquire(cluster, 250)
    power_cut(cluster, cluster.machines[:2])
    assert seconds_to_service(cluster) > 250 * 1.001 / 0.999


@pytest.mark.costly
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


@pytest.mark.costly
def test_status_counts_down_and_a_late_host_does_not_restart_the_wait():
    cluster = started()
    acquire(cluster, 40)
    cluster.world.run(100 * MS)
    assert str(outlook(cluster)) == "any 2 of a, b, c would recover after 40 s"
    power_cut(cluster, cluster.machines[1:])
    cluster.world.run(30_500 * MS)
    assert diagnosis(cluster).state is ClusterState.MAJORITY_LOST
    assert str(diagnosis(cluster).cause).endswith("recover without a in 10 s")
    cluster.machines[0].start()
    assert 9.5 < seconds_to_service(cluster) < 13


@pytest.mark.costly(quick=1)
@pytest.mark.parametrize("late", [0, 2])
@pytest.mark.parametrize("after_s", [5, 12, 29, 30.5, 31.2])
def test_return_of_the_last_node_never_lengthens_the_wait(late, after_s):
    cluster = started()
    acquire(cluster, 30)
    cluster.world.run(100 * MS)
    power_cut(cluster, cluster.machines[:late] + cluster.machines[late + 1 :])
    cluster.world.run(int(after_s * SECOND))
    cluster.machines[late].start()
    assert 30 < after_s + seconds_to_service(cluster) < 32.5
    cluster.world.until(lambda: votes(cluster.machines[late]), 5 * SECOND)


@pytest.mark.parametrize("late", [0, 2])
def test_all_nodes_do_not_wait_for_a_lease_that_they_know_to_be_released(late):
    cluster = started()
    stop_after_a_released_lease(cluster, 200)
    for machine in cluster.machines[:late] + cluster.machines[late + 1 :]:
        machine.start()
    cluster.world.run(12 * SECOND)
    cluster.machines[late].start()
    assert seconds_to_service(cluster) < 2


@pytest.mark.costly
@pytest.mark.parametrize("late", [0, 2])
def test_node_that_returns_with_a_failed_disk_costs_the_others_no_silence(late):
    cluster = started()
    stop_after_a_released_lease(cluster, 40)
    for machine in cluster.machines[:late] + cluster.machines[late + 1 :]:
        machine.start()
    cluster.world.run(25 * SECOND)
    cluster.machines[late].disk_fails = True
    cluster.machines[late].start()
    assert 15 < seconds_to_service(cluster) < 18
    cluster.machines[late].disk_fails = False
    cluster.world.until(lambda: votes(cluster.machines[late]), 20 * SECOND)


@pytest.mark.costly
def test_bootstrap_that_a_hung_disk_finishes_too_late_elects_nobody_and_its_nodes_rejoin():
    """All five nodes promise a domain, but one disk hangs, so a majority leaves it for a later one.

    When the disk recovers, the other two complete the first domain, whose fencing tokens are lower than those that
    have been granted since. That is safe: its majority has left for good, so it never has a leader.
    """
    cluster = started(5)
    stop_after_a_released_lease(cluster, 30)
    proposer, *majority, hung = cluster.machines
    for machine in majority:
        machine.start()
    cluster.world.run(18 * SECOND)
    hung.disk_fails = True
    hung.start()
    proposer.start()
    seconds_to_service(cluster)
    _, token = acquire(cluster, 60)
    hung.disk_fails = False
    late = (proposer, hung)
    cluster.world.until(lambda: all(machine.up.state for machine in late))
    assert all(machine.up.state.domain.first_token < token for machine in late)
    elected = [machine.logged("leading") for machine in late]
    cluster.world.until(lambda: all(machine.stopped for machine in late), 2 * SECOND)
    assert [machine.logged("leading") for machine in late] == elected
    assert {machine.stopped[0] for machine in late} == {START_OVER}
    for machine in late:
        machine.start()
    cluster.world.until(lambda: all(votes(machine) for machine in late))
    assert all(machine.up.state.table.held.get(b"seat").token == token for machine in late)


def test_longer_lease_in_an_outdated_cover_does_not_lengthen_the_wait():
    cluster = started()
    acquire(cluster, 200)
    cluster.world.run(100 * MS)
    outdated = cluster.followers[0]
    outdated.kill()
    for machine in cluster.machines:
        if machine.node:  # Skip the 1,000 s after which the nodes forget a lease.
            machine.up.journal._longest_s = machine.up.state.table.longest_lease = 0
    cluster.world.run(SECOND)
    power_cut(cluster, cluster.machines)
    assert outdated.up.journal.cover.stored.lease_s == 200
    assert seconds_to_service(cluster) < 13


def test_node_with_a_new_disk_and_a_permit_joins_the_recovery_that_it_watched():
    cluster = started()
    cluster.world.run(100 * MS)
    new = cluster.machines[2]
    new.disk, new.lease_bound = {}, None
    power_cut(cluster, cluster.machines)
    assert new.up.bootstrap.protocol.permit
    seconds_to_service(cluster)
    cluster.world.until(lambda: votes(new), 5 * SECOND)


@pytest.mark.costly(quick=1)
@pytest.mark.parametrize(
    ("size", "majority", "failed", "tolerated"),
    [(3, True, 1, 0), (3, False, 1, 1), (5, True, 1, 1), (5, True, 2, 0), (5, True, 3, 0)],
)
def test_failed_disk_is_no_redundancy_if_grants_need_a_majority_of_disks(size, majority, failed, tolerated):
    cluster = started(size, majority=majority)
    broken = cluster.followers[:failed]
    for machine in broken:
        machine.disk_fails = True
    cluster.world.run(REWRITE_NS + SECOND)
    assert {machine.up.status().raft.redundancy for machine in cluster.machines} == {tolerated}
    answer = cluster.leader.up.operations.can_stop(cluster.leader.spec.name)
    assert (answer["can_stop"], answer["redundancy_after"]) == (tolerated > 0, 0)
    if not tolerated:
        assert {"code": "disk", "nodes": [broken[-1].spec.name]} in answer["causes"]
        assert "no_redundancy" in [finding.code for finding in cluster_health(replies(cluster)).findings]
    # The chart's hook lets a node with a failed disk go unless this is negative.
    assert cluster.leader.up.operations.can_stop(broken[0].spec.name)["redundancy_after"] >= 0
    for machine in broken:
        machine.disk_fails = False
    cluster.world.run(4 * SECOND)
    assert cluster.leader.up.status().raft.redundancy == size // 2


def offer(directory, *, serial=1, lease_s=20, silent_s=30, age_s=None, closed=False):
    cover = Cover((1, 1, serial), {} if closed else {"a": 1, "b": 2, "c": 3}, lease_s, 0)
    age_ns, silent_ns = (silent_s if age_s is None else age_s) * SECOND, silent_s * SECOND
    return Offer(features.in_directory(0, directory), cover, 0, 0, age_ns, 0, False, False, "", silent_ns)


@pytest.mark.parametrize(
    ("offers", "expected"),
    [
        ([offer(1)], None),
        ([offer(1), offer(2), offer(3)], ("abc", 0)),
        ([offer(1), offer(2), offer(3, silent_s=19)], ("ab", 0)),
        ([offer(1), offer(2), offer(3, serial=2, lease_s=200)], ("ab", 0)),
        ([offer(1), offer(2, silent_s=15)], ("ab", 5)),
        ([offer(1), offer(2, age_s=3)], ("ab", 7)),
        ([offer(1, lease_s=100), offer(2, serial=2)], ("ab", 70)),
        ([offer(1), offer(2, serial=2, closed=True)], None),
        ([offer(1, closed=True), offer(2, serial=2)], ("ab", 0)),
        ([offer(1), offer(9)], None),
    ],
)
def test_plan_is_the_soonest_majority_of_its_own_newest_cover(offers, expected):
    plan = plan_recovery(dict(zip("abc", offers, strict=False)), ("a", "b", "c"))
    assert (plan and ("".join(plan.participants), plan.remaining_ns // SECOND)) == expected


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


@pytest.mark.costly
@pytest.mark.parametrize(("write_ms", "within_s"), [(700, 19), (2200, 35)])
def test_slow_disks_cause_no_rival_proposals(write_ms, within_s):
    cluster = started(5)
    cluster.world.run(100 * MS)
    for machine in cluster.machines:
        machine.stores_after_ns = write_ms * MS
    power_cut(cluster, cluster.machines[:4])
    assert seconds_to_service(cluster) < within_s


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


@pytest.mark.costly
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


def test_default_stores_no_cover():
    cluster = started(majority=False)
    assert outlook(cluster) is None
    for machine in cluster.machines:
        assert not features.directory_of(machine.up.incarnation)
        stop(machine)
        assert b"cover" not in msgspec.json.encode(machine.lease_bound[0])
        assert b"directory" not in machine.disk["record.json"]


def test_a_node_that_cannot_rejoin_does_not_flood_a_busy_cluster(monkeypatch):
    cluster = started()
    first = cluster.machines[0]
    first.kill()
    cluster.world.run(4 * SECOND)
    first.disk_fails = True
    first.start()
    cluster.world.run(3 * SECOND)
    sent, send = [], BootstrapState.send
    monkeypatch.setattr(BootstrapState, "send", lambda *arguments: (sent.append(arguments), send(*arguments)))
    client = cluster.connect(cluster.leader)
    for number in range(200):
        client.send(frames.encode_q(0, 5, OWNER, b"seat/%d" % number))
        cluster.world.run(5 * MS)
    assert 0 < len(sent) < 30
