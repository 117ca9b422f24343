"""A confirmed control reaches every later leader. See design/controls.md#the-document."""

import msgspec
import pytest

from tests.server.node.bootstrap.steps import configure
from tests.server.node.fake_shell import OWNER, VirtualCluster, formed
from ticketing.common.units import MS, SECOND
from ticketing.protocol import frames
from ticketing.protocol.reports.controls import PAUSES_MAX, Action, Change
from ticketing.server.locks.controls import Controls, Decision, Pause, Pool
from ticketing.server.node.errors import CannotError
from ticketing.server.node.management.control_edits import edited
from ticketing.server.node.peers.framing import PeerKind
from ticketing.server.node.state_files import CONTROLS

PAUSE = Change(Action.PAUSE, "k", "incident")


def begin(machine, change):
    """Start a change, and return the list that gets its outcome."""
    outcomes = []
    machine.call(lambda: machine.up.controls.change(change, "ops", outcomes.append))
    return outcomes


def confirmed(cluster, change):
    outcomes = begin(cluster.leader, change)
    cluster.world.until(lambda: outcomes)
    assert outcomes[0] is not None
    return outcomes[0]


def is_paused(cluster):
    cluster.settle()
    client = cluster.connect(cluster.leader)
    return cluster.request(client, frames.encode_q(0, 1, OWNER + 1, b"k"), b"GB")[0] == frames.BUSY


def test_a_cluster_without_controls_writes_nothing():
    cluster = formed()
    assert not is_paused(cluster)
    assert not any(CONTROLS in machine.disk for machine in cluster.machines)


@pytest.mark.parametrize("count", [1, 3])
def test_a_repeated_change_says_that_nothing_changed_and_is_no_event(count):
    cluster = formed(count)
    assert [confirmed(cluster, PAUSE).changed for _ in range(2)] == [True, False]
    assert is_paused(cluster)
    assert [line[1] for line in cluster.leader.lines].count("controls changed") == 1


def test_a_change_waits_for_the_disks_of_a_majority():
    cluster = formed()
    for machine in cluster.followers:
        machine.disk_fails = True
    outcomes = begin(cluster.leader, PAUSE)
    cluster.world.run(SECOND)
    assert not outcomes
    cluster.followers[0].disk_fails = False
    cluster.world.until(lambda: outcomes)
    assert outcomes[0].changed


def test_a_change_waits_for_the_grants_that_were_decided_before_it():
    cluster = formed()
    cluster.cover_all_leases()
    client = cluster.connect(cluster.leader)
    for machine in cluster.followers:
        machine.drops = lambda _place, kind, _payload: kind == PeerKind.RAFT
    client.send(frames.encode_q(9, 9, OWNER + 1, b"k"))
    cluster.world.run(5 * MS)
    outcomes = begin(cluster.leader, PAUSE)
    cluster.world.run(100 * MS)
    assert not outcomes


def test_a_node_that_missed_a_change_has_it_before_it_can_lead():
    cluster = formed(resume_ns=900 * SECOND)
    leader, absent = cluster.leader, cluster.followers[0]
    absent.call(lambda: absent.up.begin_stop(force=True))
    cluster.world.until(lambda: absent.saved)
    confirmed(cluster, PAUSE)
    leader.kill()
    absent.start()
    assert is_paused(cluster)
    assert absent.up.status().controls.pauses == 1


@pytest.mark.parametrize("survivor", [0, 1])
def test_a_majority_with_one_stale_node_recovers_the_controls_and_the_version(survivor):
    cluster = VirtualCluster()
    for machine in cluster.machines:
        configure(machine, majority=True)
    cluster.start()
    cluster.settle()
    stale, other = cluster.followers
    informed = (cluster.leader, other)[survivor]
    stale.drops = lambda _place, kind, _payload: kind == PeerKind.CONTROLS
    confirmed(cluster, PAUSE)
    for machine in cluster.machines:
        machine.kill()
        machine.settings = msgspec.structs.replace(machine.settings, cluster_version=2)
    assert CONTROLS not in stale.disk
    stale.drops = lambda *_: False
    stale.start()
    informed.start()
    cluster.world.until(cluster.serving, 60 * SECOND)
    assert is_paused(cluster)
    assert cluster.leader.up.status().cluster_version == 3


def test_a_disabled_slot_counts_as_held_until_the_leases_from_before_a_crash_have_ended():
    cluster = VirtualCluster()
    for machine in cluster.machines:
        configure(machine, majority=True)
    cluster.start()
    cluster.settle()
    confirmed(cluster, Change(Action.SET, "gpu", limit=2))
    confirmed(cluster, Change(Action.DISABLE, "gpu", "fan", slot=0))
    cluster.request(cluster.connect(cluster.leader), frames.encode_q(0, 20, OWNER + 1, b"k"), b"G")
    for machine in cluster.machines:
        machine.kill()
    cluster.start()

    def slots():
        leaders = [each.up for each in cluster.machines if each.up.leadership.leader]
        return [slot.held for node in leaders for slot in node.controls.listing().pools[0].disabled]

    cluster.world.until(slots, 60 * SECOND)
    assert (slots(), cluster.serving()) == ([True], [])
    cluster.world.until(cluster.serving, 600 * SECOND)
    assert slots() == [False]


def test_an_unconfirmed_change_does_not_return_with_its_node():
    cluster = formed()
    confirmed(cluster, Change(Action.SET, "gpu", limit=2))
    old = cluster.leader
    for machine in cluster.followers:
        machine.drops = lambda place, _kind, _payload: place == old.spec.name
    outcomes = begin(old, PAUSE)
    cluster.world.until(lambda: outcomes and cluster.serving(), 30 * SECOND)
    cluster.world.run(SECOND)
    for machine in cluster.machines:
        machine.drops = lambda *_: False
    old.call(lambda: old.up.peers.dismiss(lambda _facts: True, cluster.world.now_ns))
    cluster.world.run(5 * SECOND)
    assert (outcomes, is_paused(cluster)) == ([None], False)
    assert [machine.up.status().controls.pauses for machine in cluster.machines] == [0, 0, 0]


def test_a_timed_pause_ends_with_an_event():
    cluster = formed()
    confirmed(cluster, PAUSE._replace(for_s=5))
    cluster.world.run(4 * SECOND)
    assert is_paused(cluster)
    cluster.world.run(2 * SECOND)
    assert not is_paused(cluster)
    actions = [line[2]["action"].code for line in cluster.leader.lines if line[1] == "controls changed"]
    assert actions == ["pause_began", "pause_ended"]


def test_a_leader_with_a_wrong_clock_refuses_a_timed_pause():
    cluster = formed()
    leader = cluster.leader
    leader.wall_offset_ns -= 3_600 * SECOND
    cluster.world.until(lambda: leader.up.status().clock.gate == "closed")
    with pytest.raises(CannotError, match="pause without --for"):
        leader.up.controls.change(PAUSE._replace(for_s=1_800), "ops", print)
    outcomes = []
    leader.up.controls.change(PAUSE, "ops", outcomes.append)
    cluster.world.until(lambda: outcomes)
    assert is_paused(cluster)


def test_a_step_of_the_leaders_clock_ends_no_timed_pause():
    cluster = formed()
    confirmed(cluster, PAUSE._replace(for_s=1_800))
    cluster.leader.wall_offset_ns += 3_600 * SECOND
    cluster.leader.call(cluster.leader.up.controls.tick)
    cluster.leader.wall_offset_ns -= 3_600 * SECOND
    cluster.world.run(20 * SECOND)
    assert cluster.leader.up.controls.listing().pauses


def test_an_unfinished_upgrade_and_a_held_lock_are_refused():
    leader = formed(cluster_version=2).leader
    with pytest.raises(CannotError, match="ticketing finish-upgrade"):
        leader.up.controls.change(PAUSE, "ops", print)
    cluster = formed()
    assert not is_paused(cluster)
    with pytest.raises(CannotError, match="in use as a lock"):
        cluster.leader.up.controls.change(Change(Action.SET, "k", limit=2), "ops", print)


def test_a_full_document_refuses_more_and_allows_less():
    full = Controls(keys={str(number): Pause() for number in range(PAUSES_MAX)})
    with pytest.raises(CannotError, match="at most 1,000 pauses"):
        edited(full, PAUSE, Decision())
    assert len(edited(full, Change(Action.RESUME, "7"), Decision()).keys) == PAUSES_MAX - 1


def test_a_disabled_slot_outlasts_a_lower_limit():
    controls = Controls(pools={"gpu": Pool(limit=4, disabled={3: Decision()})})
    for limit in (2, 8):
        controls = edited(controls, Change(Action.SET, "gpu", limit=limit), Decision())
    assert list(controls.pools["gpu"].disabled) == [3]
    with pytest.raises(CannotError, match="has no slot 8; its slots are 0 to 7"):
        edited(controls, Change(Action.DISABLE, "gpu", slot=8), Decision())
