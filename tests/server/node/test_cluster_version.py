"""A process has the highest cluster version that it has heard of, whatever its own file says."""

import msgspec
import pytest

from tests.server.node.bootstrap.steps import configure
from tests.server.node.fake_shell import VirtualCluster, formed
from tests.server.node.steps import hold, stop_and_save, voter, write_version
from ticketing.common.units import MS, SECOND
from ticketing.server.node.peers.framing import PeerKind


def upgraded(count=3):
    return formed(count, cluster_version=1, resume_ns=900 * SECOND)


def versions(cluster):
    return [machine.up.status().cluster_version for machine in cluster.machines]


def allows_weights(cluster):
    cluster.settle()
    return cluster.leader.up.lead.lock_manager.weights_allowed


@pytest.mark.parametrize("count", [1, 3])
def test_a_reload_allows_weights_without_an_election_or_a_lost_lock(count):
    cluster = upgraded(count)
    hold(cluster, range(3))
    term = cluster.leader.up.raft.term
    assert not allows_weights(cluster)
    for machine in cluster.machines:
        write_version(machine, 2)
    cluster.world.run(5 * SECOND)
    assert allows_weights(cluster)
    hold(cluster, range(3, 6))
    assert {(each.up.raft.term, len(each.up.state.table.held)) for each in cluster.machines} == {(term, 6)}
    assert [line for each in cluster.machines for line in each.lines if line[0] == "warning"] == []


@pytest.mark.parametrize("first", ["leader", "follower"])
def test_one_file_raises_every_node(first):
    cluster = upgraded()
    write_version(cluster.leader if first == "leader" else cluster.followers[0], 2)
    cluster.world.run(100 * MS)
    assert (versions(cluster), allows_weights(cluster)) == ([2, 2, 2], True)
    assert sorted(each.up.status().configured_cluster_version for each in cluster.machines) == [1, 1, 2]


@pytest.mark.parametrize("before", [1, 2])
def test_version_3_spreads_and_is_saved(before):
    cluster = formed(cluster_version=before, resume_ns=900 * SECOND)
    write_version(cluster.followers[0], 3)
    cluster.world.run(100 * MS)
    assert (versions(cluster), allows_weights(cluster)) == ([3, 3, 3], True)
    assert [stop_and_save(machine) for machine in cluster.machines] == [3, 3, 3]


def test_a_follower_is_raised_before_the_first_entry_that_a_raised_leader_sends():
    cluster = upgraded()
    leader, follower = cluster.leader, cluster.followers[0]
    seen = set()

    def note(_place, kind, payload):
        if kind == PeerKind.RAFT and b"k7" in payload:
            seen.add(follower.up.local.cluster_version)
        return False

    follower.drops = note
    # Only the leader can raise this follower.
    cluster.followers[1].kill()
    write_version(leader, 2)
    hold(cluster, range(7, 8))
    assert seen == {2}


def test_an_older_file_lowers_nothing_while_the_node_runs_or_resumes():
    cluster = upgraded()
    write_version(cluster.leader, 2)
    cluster.world.run(100 * MS)
    for machine in cluster.machines:
        write_version(machine, 1)
    assert versions(cluster) == [2, 2, 2]
    assert [stop_and_save(machine) for machine in cluster.machines] == [2, 2, 2]
    cluster.start()
    assert allows_weights(cluster)
    assert versions(cluster) == [2, 2, 2]


@pytest.mark.parametrize("resumes", [True, False])
def test_a_node_that_was_absent_is_raised_when_it_returns(resumes):
    cluster = upgraded()
    absent = cluster.followers[0]
    if resumes:
        assert stop_and_save(absent) == 1
    else:
        absent.kill()
    write_version(cluster.leader, 2)
    hold(cluster, range(3))
    absent.start()
    cluster.world.until(lambda: voter(absent) and len(absent.up.state.table.held) == 3)
    assert (absent.up.status().cluster_version, stop_and_save(absent)) == (2, 2)


def test_a_new_domain_takes_the_version_from_any_file():
    cluster = upgraded()
    for machine in cluster.machines:
        machine.kill()
        machine.settings = msgspec.structs.replace(machine.settings, auto_recover=True, permit="")
    write_version(cluster.machines[2], 2)
    cluster.start()
    cluster.world.run(30 * SECOND)
    assert (allows_weights(cluster), versions(cluster)) == (True, [2, 2, 2])


@pytest.mark.parametrize(("with_file", "at_first"), [(0, True), (2, False)])
def test_a_majority_that_recovers_shares_the_highest_version_with_the_absent_node(with_file, at_first):
    cluster = VirtualCluster(cluster_version=1)
    for machine in cluster.machines:
        configure(machine, majority=True)
    cluster.start()
    write_version(cluster.machines[with_file], 2)
    assert allows_weights(cluster)
    for machine in cluster.machines:
        machine.kill()
    *back, absent = cluster.machines
    for machine in back:
        machine.start()
    cluster.world.until(cluster.serving, 60 * SECOND)
    assert allows_weights(cluster) == at_first
    absent.start()
    cluster.world.until(lambda: voter(absent))
    assert (allows_weights(cluster), versions(cluster)) == (True, [2, 2, 2])
