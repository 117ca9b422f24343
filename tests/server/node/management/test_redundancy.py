"""The verdict on whole nodes: the reported redundancy, `can-stop` and the stop approval agree, and are true."""

import pytest

from tests.server.node.fake_shell import OWNER, VirtualCluster, formed
from tests.server.node.steps import SMALL_LOG, hold
from tests.support.sampling import sample
from ticketing.common.units import MS, SECOND
from ticketing.protocol import frames
from ticketing.protocol.reports.models import Cause, RedundancyLimit
from ticketing.server.node.membership.voter_faults import LASTING_NS
from ticketing.server.node.peers.framing import PeerKind


def settled(size, **options):
    cluster = formed(size, **options)
    cluster.world.run(2 * SECOND)
    assert reported(cluster) == size // 2
    return cluster


def reported(cluster):
    return cluster.leader.up.status().raft.redundancy


@pytest.mark.costly(quick=1)
@pytest.mark.parametrize("size", [3, 5])
def test_a_follower_that_is_heard_but_does_not_replicate_does_not_count(size):
    cluster = settled(size)
    stuck, other, *_ = cluster.followers
    stuck.drops = lambda _sender, kind, _payload: kind == PeerKind.RAFT
    cluster.world.run(3 * SECOND)
    for _ in range(20):
        cluster.world.run(500 * MS)
        assert reported(cluster) == size // 2 - 1
        answer = cluster.leader.up.operations.can_stop(other.spec.name)
        assert answer["redundancy_after"] == reported(cluster) - 1

    stuck.drops = lambda *_: False
    cluster.world.until(lambda: reported(cluster) == size // 2)


def test_a_stopped_follower_does_not_count_from_the_moment_it_exits():
    cluster = settled(3)
    follower = cluster.followers[0]
    follower.call(follower.up.begin_stop)
    cluster.world.until(lambda: follower.node is None)
    assert reported(cluster) == 0


def test_a_leader_that_hears_a_majority_does_not_report_its_loss():
    cluster = settled(3)
    leader = cluster.leader
    for follower in cluster.followers:
        follower.kill()
    cluster.world.run(10 * MS)
    assert leader.up.status().raft.redundancy == 0
    cluster.world.run(3 * SECOND)
    assert leader.up.status().raft.redundancy == -1


# --- links, clocks and disks


def cut(first, second):
    for machine, other in (first, second), (second, first):
        machine.drops = lambda sender, *_, name=other.spec.name: sender == name


def names(*machines):
    return tuple(sorted(machine.spec.name for machine in machines))


def limit(cluster):
    return cluster.leader.up.status().raft.redundancy_limit


def with_skewed_follower():
    cluster = settled(3)
    skewed, other = cluster.followers
    skewed.wall_offset_ns = 5 * SECOND
    cluster.world.run(LASTING_NS + SECOND)
    return cluster, skewed, other


def request_stop(cluster, machine, **options):
    decisions = []
    machine.call(
        lambda: machine.up.operations.leave(None, lambda *result: decisions.append(result), **options)
    )
    cluster.world.until(lambda: decisions)
    cluster.world.run(10 * MS)
    return decisions[0]


def grants(cluster):
    cluster.world.run(10 * SECOND)
    request = frames.encode_q(0, 5, OWNER, b"free")
    return any(
        cluster.request(cluster.connect(each), request, b"GB")[0] == ord("G") for each in cluster.serving()
    )


@pytest.mark.costly
def test_cut_between_the_followers_makes_the_leader_indispensable_until_it_is_repaired():
    cluster = settled(3)
    leader, followers = cluster.leader, cluster.followers
    cut(*followers)
    cluster.world.run(LASTING_NS + 100 * MS)
    assert (reported(cluster), limit(cluster)) == (
        0,
        RedundancyLimit((Cause("link", names(*followers)),), names(leader), 1),
    )
    assert [leader.up.operations.can_stop(name)["can_stop"] for name in names(*followers)] == [True, True]
    approved, reason = request_stop(cluster, leader)
    assert (approved, reason, cluster.leader) == (
        False,
        leader.up.operations.can_stop(leader.spec.name)["reason"],
        leader,
    )
    assert "first restore the link" in reason
    for machine in followers:
        machine.drops = lambda *_: False
    cluster.world.until(lambda: reported(cluster) == 1, 7 * SECOND)
    assert limit(cluster) == RedundancyLimit()


def test_every_member_gives_the_same_verdict_on_a_skewed_clock():
    cluster, skewed, _ = with_skewed_follower()
    cluster.world.run(SECOND)
    verdicts = {
        (each.up.status().raft.redundancy, each.up.status().raft.redundancy_limit.causes)
        for each in cluster.machines
    }
    assert verdicts == {(0, (Cause("clock", names(skewed)),))}


def test_stop_beside_a_skewed_clock_is_refused_unless_it_is_forced():
    cluster, skewed, other = with_skewed_follower()
    approved, reason = request_stop(cluster, other)
    assert (approved, f"first fix time synchronization on {skewed.spec.name}" in reason) == (False, True)
    assert grants(cluster)
    assert request_stop(cluster, other, may_halt=True)[0]
    assert not grants(cluster)


def test_forced_stop_still_needs_a_running_majority():
    cluster, skewed, other = with_skewed_follower()
    assert request_stop(cluster, skewed)[0]
    assert "1 of 3 voters would remain" in request_stop(cluster, other, may_halt=True)[1]


def test_fault_outlasts_a_restart_of_the_faulty_node():
    cluster, skewed, _ = with_skewed_follower()
    skewed.kill()
    skewed.start()
    for _ in range(100):
        cluster.world.run(50 * MS)
        assert reported(cluster) == 0
    assert limit(cluster).causes == (Cause("clock", names(skewed)),)


@pytest.mark.costly
def test_signal_waits_for_a_repair_but_no_longer_than_its_limit():
    cluster, _, other = with_skewed_follower()
    other.call(other.up.begin_stop)
    cluster.world.run(other.settings.stop_wait_ns - SECOND)
    assert "could not grant locks without it" in other.up.status().membership.state
    cluster.world.run(SECOND + 100 * MS)
    assert other.stopped[0] == 0


@pytest.mark.costly
def test_delayed_signal_goes_first_when_another_voter_wants_to_stop():
    """Otherwise both could time out together, and lose the locks."""
    cluster, skewed, other = with_skewed_follower()
    other.call(other.up.begin_stop)
    cluster.world.run(20 * SECOND)
    skewed.call(skewed.up.begin_stop)
    cluster.world.run(SECOND)
    assert ("stop approved" in other.stopped[1], skewed.stopped) == (True, None)


def test_leader_with_a_wrong_clock_gives_way_to_the_one_voter_that_it_reaches():
    cluster = settled(3)
    leader, (reached, unreached) = cluster.leader, cluster.followers
    cut(leader, unreached)
    leader.wall_offset_ns = 5 * SECOND
    assert grants(cluster)
    assert cluster.leader is reached


def test_five_nodes_with_a_cut_link_survive_two_losses_although_the_middle_node_lags():
    cluster = settled(5)
    leader, (ahead, middle, beyond, other) = cluster.leader, cluster.followers
    cut(ahead, beyond)
    cluster.world.run(2 * LASTING_NS)
    assert reported(cluster) == 2
    client = cluster.connect(leader)
    cluster.cover_all_leases()
    middle.drops = lambda sender, *_: sender == leader.spec.name
    token = cluster.request(client, frames.encode_q(0, 60, OWNER + 1, b"held"), b"G")[1]
    assert middle.up.raft.last_index < ahead.up.raft.last_index
    leader.kill()
    other.kill()
    assert grants(cluster)
    assert (cluster.leader, middle.up.state.table.held.get(b"held").token) == (middle, token)


@pytest.mark.costly
def test_five_nodes_with_a_cut_link_survive_two_leaders_although_the_middle_node_diverges():
    cluster = settled(5)
    leader, (ahead, middle, beyond, other) = cluster.leader, cluster.followers
    cut(ahead, beyond)
    cluster.world.run(2 * LASTING_NS)
    client = cluster.connect(leader)
    cluster.cover_all_leases()
    assert reported(cluster) == 2
    lasting, missed = {each: each.drops for each in cluster.followers}, names(leader, middle)
    for each in ahead, beyond, other:
        each.drops = lambda sender, *frame, drops=each.drops: sender in missed or drops(sender, *frame)
    client.send(frames.encode_q(0, 60, OWNER + 1, b"lost"))
    cluster.world.until(lambda: middle.up.raft.last_index > ahead.up.raft.last_index)
    leader.kill()
    middle.drops = lambda _sender, kind, _payload: kind == PeerKind.RAFT
    cluster.world.until(lambda: ahead.up.raft.last_term > middle.up.raft.last_term)
    other.kill()
    cluster.world.run(10 * MS)
    for each, drops in lasting.items():
        each.drops = drops
    assert grants(cluster)
    assert (cluster.leader, middle.up.state.table.held.get(b"lost")) == (middle, None)


@pytest.mark.slow
@pytest.mark.parametrize("caught_up", [False, True])
def test_middle_node_that_needs_a_snapshot_is_not_counted_on(caught_up):
    cluster = settled(5, raft=SMALL_LOG)
    leader, (ahead, middle, beyond, other) = cluster.leader, cluster.followers
    cut(ahead, beyond)
    cluster.world.run(2 * LASTING_NS)
    cluster.cover_all_leases()
    leader.buffered = lambda link: 1 << 30 if link.purpose == "snapshot" else 0
    middle.drops = lambda sender, *_: sender == leader.spec.name
    hold(cluster, range(100))
    middle.drops = lambda *_: False
    cluster.world.run(2 * SECOND)
    assert (reported(cluster), limit(cluster).without) == (1, names(leader, other))
    if caught_up:
        del leader.buffered
        cluster.world.until(lambda: reported(cluster) == 2, 30 * SECOND)
    leader.kill()
    other.kill()
    assert grants(cluster) == caught_up


# --- no false alarms


def never_limited(cluster, for_ns):
    for _ in range(for_ns // (50 * MS)):
        cluster.world.run(50 * MS)
        awake = [each for each in cluster.machines if each.node and not each.paused]
        assert [each.up.status().raft.redundancy_limit.causes for each in awake] == [()] * len(awake)


@pytest.mark.slow
@pytest.mark.parametrize("size", [3, 5])
@pytest.mark.parametrize("resume_ns", [0, 900 * SECOND])
def test_start_and_rolling_restart_name_no_fault(size, resume_ns):
    cluster = VirtualCluster(size, resume_ns=resume_ns)
    cluster.start()
    never_limited(cluster, 4 * SECOND)
    for machine in cluster.machines[:3]:
        machine.call(machine.up.begin_stop)
        while machine.node:
            never_limited(cluster, 500 * MS)
        machine.start()
        never_limited(cluster, 3 * SECOND)
        assert reported(cluster) == size // 2


@pytest.mark.slow
@pytest.mark.parametrize("how", ["pause", "resume", "rejoin"])
@pytest.mark.parametrize("absent_ms", sample([2_000, 5_300, 20_700], [5_300]))
def test_return_after_a_long_absence_names_no_fault(how, absent_ms):
    cluster = formed(resume_ns=900 * SECOND)
    cluster.world.run(2 * SECOND)
    leader, absent = cluster.leader, cluster.followers[0]
    {"pause": absent.pause, "resume": lambda: absent.call(absent.up.begin_stop), "rejoin": absent.kill}[how]()
    never_limited(cluster, absent_ms * MS)
    absent.resume() if how == "pause" else absent.start()
    for _ in range(3_000):
        cluster.world.run(MS)
        assert limit(cluster).causes == ()
    assert (cluster.leader, reported(cluster)) == (leader, 1)


def test_start_long_after_the_first_node_names_no_fault():
    cluster = formed(resume_ns=900 * SECOND)
    for machine in cluster.machines:
        machine.call(lambda machine=machine: machine.up.begin_stop(force=True))
    cluster.world.run(SECOND)
    first, *others = cluster.machines
    first.start()
    cluster.world.run(10_300 * MS)
    for machine in others:
        machine.start()
    never_limited(cluster, 1_500 * MS)
    assert reported(cluster) == 1


@pytest.mark.costly
def test_short_faults_name_nothing():
    cluster = settled(3)
    first, second = cluster.followers
    cut(first, second)
    first.wall_offset_ns = SECOND
    never_limited(cluster, 1_500 * MS)
    first.drops = second.drops = lambda *_: False
    first.wall_offset_ns = 0
    never_limited(cluster, 5 * SECOND)
