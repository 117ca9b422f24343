"""A new domain waits for every lease that can be alive, and no longer. See design/recovery.md."""

import msgspec
import pytest

from tests.server.node.bootstrap.steps import acquire, end_all, every_size, form, kill, rejoin, stop, waits_s
from tests.server.node.fake_shell import formed
from ticketing.common.units import MS, SECOND
from ticketing.protocol import frames
from ticketing.server.node.bootstrap.journal import PERIOD_NS, QUARANTINE_NS, REWRITE_NS
from ticketing.server.node.bootstrap.recovery import REPORT_EVERY_NS, Report, required_wait_ns
from ticketing.server.node.peers.framing import PeerKind
from ticketing.server.node.state_files import Epoch, LeaseBound


@every_size
def test_clean_stop_without_locks_serves_at_once(size):
    cluster = formed(size)
    client, token = acquire(cluster, 200)
    cluster.world.until(lambda: all(follower.up.state.table.held for follower in cluster.followers))
    cluster.request(client, frames.encode_release(token, b"seat"), b"R")
    # The followers have not applied the release yet, so the leader's bound must supersede theirs.
    assert all(follower.up.state.table.held for follower in cluster.followers)
    end_all(cluster, stop)
    assert form(cluster) == 0
    cluster.settle()
    assert acquire(cluster, 5)[1] > token


@pytest.mark.costly(quick=2)
@every_size
def test_after_a_clean_stop_the_new_domain_serves_when_the_old_lease_expires(size):
    cluster = formed(size)
    expiry_ns = cluster.world.now_ns + 200 * SECOND
    acquire(cluster, 200)
    end_all(cluster, stop)
    cluster.world.run(197 * SECOND)
    assert form(cluster) > 2
    cluster.world.until(cluster.serving)
    assert 0 <= cluster.world.now_ns - expiry_ns < 200 * MS


@pytest.mark.costly(quick=1)
@every_size
def test_after_a_crash_the_wait_counts_from_the_last_start_and_not_from_form(size):
    cluster = formed(size)
    acquire(cluster, 20)
    end_all(cluster, kill)
    cluster.world.run(100 * SECOND)
    cluster.start()
    started_ns = cluster.world.now_ns
    cluster.world.run(15 * SECOND)
    if size > 1:
        form(cluster)
    cluster.world.until(cluster.serving)
    assert 20 * SECOND <= cluster.world.now_ns - started_ns < 20_300 * MS


@pytest.mark.parametrize("end", [stop, kill])
@pytest.mark.parametrize("size", [3, 5])
def test_nodes_that_wait_for_an_old_lease_report_at_a_bounded_rate(size, end):
    cluster = formed(size)
    acquire(cluster, 200)
    cluster.world.until(lambda: all(follower.up.state.table.held for follower in cluster.followers))
    end_all(cluster, end)
    form(cluster)
    kinds = []
    cluster.machines[0].drops = lambda _place, kind, _payload: kinds.append(kind)
    cluster.world.run(2 * REPORT_EVERY_NS)
    assert size - 1 <= kinds.count(PeerKind.RECOVERY) <= 4 * (size - 1)


@pytest.mark.costly
def test_a_long_lease_stops_counting_once_it_must_have_expired():
    cluster = formed(1)
    acquire(cluster, 200)
    for stored_s in (200, 3):
        cluster.world.run(PERIOD_NS + REWRITE_NS)
        acquire(cluster, 3, b"%d" % stored_s)
        assert cluster.leader.lease_bound[0].remaining_ns == stored_s * SECOND


@pytest.mark.parametrize("end", [stop, kill])
def test_extension_counts(end):
    cluster = formed()
    client, token = acquire(cluster, 5)
    cluster.request(client, frames.encode_extend(token, 100, b"seat"), b"X")
    end_all(cluster, end)
    assert 97 < form(cluster) < 101


def test_only_a_longer_lease_waits_for_the_disk():
    cluster = formed(1)
    cluster.world.run(SECOND)
    cluster.leader.stores_after_ns = 300 * MS
    for number, (lease_s, waits) in enumerate([(10, True), (10, False), (3, False), (16, True), (13, False)]):
        began_ns = cluster.world.now_ns
        acquire(cluster, lease_s, b"%d" % number)
        assert cluster.leader.lease_bound[0].remaining_ns >= lease_s * SECOND
        assert (cluster.world.now_ns - began_ns >= 300 * MS) == waits


@pytest.mark.parametrize("end", [stop, kill])
def test_restart_during_the_countdown_keeps_the_remainder(end):
    cluster = formed()
    acquire(cluster, 100)
    expiry_s = cluster.world.now_ns / SECOND + 100
    for _ in range(3):
        end_all(cluster, end)
        assert 0 < form(cluster) + cluster.world.now_ns / SECOND - expiry_s < 2


def test_clean_stop_of_an_outdated_follower_proves_nothing():
    cluster = formed()
    leader, (early, late) = cluster.leader, cluster.followers
    stop(early)
    cluster.world.run(5 * SECOND)
    acquire(cluster, 100)
    kill(leader)
    stop(late)
    assert 97 < form(cluster) < 101


def test_survivor_reports_from_memory():
    cluster = formed()
    acquire(cluster, 100)
    for follower in cluster.followers:
        follower.kill()
    cluster.world.run(32 * SECOND)
    assert 67 < form(cluster) < 69


@pytest.mark.parametrize("end", [stop, kill])
def test_lease_from_a_replaced_leader_counts(end):
    cluster = formed()
    acquire(cluster, 100)
    rejoin(cluster, cluster.leader)
    end_all(cluster, end)
    assert 93 < form(cluster) < 101


def test_clean_stop_soon_after_a_rejoin_is_still_exact():
    cluster = formed()
    rejoin(cluster, cluster.followers[0])
    acquire(cluster, 1)
    end_all(cluster, stop)
    assert form(cluster) <= 1


def test_entry_unapplied_since_a_membership_change_delays_the_new_epoch():
    cluster = formed()
    acquire(cluster, 1)
    follower = cluster.followers[0]
    assert follower.up.raft.last_index > follower.up.state.applied_index
    follower.up.state.members.highest += 1
    follower.up.journal.members_changed(follower.up.local.member)
    stop(follower)
    bound = follower.lease_bound[0]
    assert (bound.exact_index, bound.epoch.highest_node_id) == (0, 3)


def test_directory_of_a_replaced_node_is_not_trusted():
    cluster = formed()
    replaced = cluster.followers[0]
    stop(replaced)
    directory = dict(replaced.disk), replaced.lease_bound
    rejoin(cluster, replaced)
    end_all(cluster, stop)
    replaced.disk, replaced.lease_bound = directory
    assert form(cluster) > 249


@every_size
def test_missing_bound_costs_the_full_wait_and_form_first_ends_it(size):
    cluster = formed(size)
    end_all(cluster, stop)
    last = cluster.machines[-1]
    last.lease_bound = None
    assert form(cluster) > 249
    domain = last.up.status().domain
    assert last.up.form(first=False, first_token=0) is not None
    assert last.up.form(first=True, first_token=1 << 60) is not None
    assert min(waits_s(cluster)) > 249
    assert last.up.form(first=True, first_token=0) is None
    cluster.world.run(200 * MS)
    assert max(waits_s(cluster)) == 0
    assert cluster.leader.up.status().domain == domain


def test_node_that_missed_form_first_learns_of_it():
    cluster = formed()
    acquire(cluster, 100)
    end_all(cluster, stop)
    form(cluster)
    cluster.machines[1].drops = lambda _name, kind, _payload: kind == PeerKind.RECOVERY
    cluster.machines[0].up.form(first=True, first_token=0)
    cluster.world.run(SECOND)
    assert waits_s(cluster)[1] > 90
    cluster.machines[1].drops = lambda *_: False
    cluster.world.run(SECOND)
    assert max(waits_s(cluster)) == 0


def test_learner_and_foreign_report_do_not_end_the_quarantine():
    cluster = formed()
    acquire(cluster, 100)
    end_all(cluster, stop)
    form(cluster)
    first, second, learner = cluster.machines
    second.up.peers.send(
        first.up.incarnation, PeerKind.RECOVERY, msgspec.msgpack.encode(Report("0" * 16, 0, None))
    )
    learner.kill()
    learner.drops = lambda _name, kind, _payload: kind == PeerKind.SNAPSHOT
    learner.start()
    cluster.world.run(4 * SECOND)
    assert learner.up.state.applied_index == 0
    assert min(waits_s(cluster)[:2]) > 90


@pytest.mark.parametrize(
    "third",
    [
        LeaseBound(Epoch("other", (1, 2, 3), 3), 3, 0),
        LeaseBound(Epoch("same", (1, 2, 3), 4), 3, 0),
        LeaseBound(Epoch("same", (1, 2, 3), 3), 2, 0),
    ],
)
def test_bounds_must_come_from_all_members_of_one_epoch(third):
    bounds = [LeaseBound(Epoch("same", (1, 2, 3), 3), node_id, 7) for node_id in (1, 2, 3)]
    assert required_wait_ns(bounds) == 7
    assert required_wait_ns([*bounds[:2], third]) == QUARANTINE_NS


@pytest.mark.costly(quick=2)
@pytest.mark.parametrize("outage", ["kill", "quick restart", "pause"])
def test_peer_loss_and_return_are_each_logged_once(outage):
    cluster = formed()
    cluster.world.run(SECOND)
    *others, peer = cluster.machines
    end, resume = (peer.pause, peer.resume) if outage == "pause" else (peer.kill, peer.start)
    end()
    cluster.world.run(0 if outage == "quick restart" else 12 * SECOND)
    resume()
    cluster.world.run(8 * SECOND)
    for machine in others:
        lines = [(event, fields["peer"]) for _, event, fields in machine.lines if "peer" in fields]
        assert lines == [("peer lost", "c"), ("peer returned", "c")]
