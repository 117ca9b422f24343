"""A member that stops cleanly continues in its next process. design/resuming.md has the invariant."""

from contextlib import nullcontext

import msgspec
import pytest

from tests.server.node.bootstrap.steps import acquire, every_size, form
from tests.server.node.fake_shell import OWNER, formed
from tests.server.node.steps import SMALL_LOG, hold, moved, voter
from ticketing.common.units import MS, SECOND
from ticketing.protocol import frames
from ticketing.protocol.reports.diagnosis import ClusterState, clock_time, diagnose
from ticketing.server.node.membership.rejoin import START_OVER
from ticketing.server.node.peers.framing import PeerKind
from ticketing.server.node.settings import OperatorCommand
from ticketing.server.node.snapshots import saved_state
from ticketing.server.node.state.initial import clock_token

WITHIN_NS = 120 * SECOND


def resuming(count=3, **options):
    cluster = formed(count, resume_ns=WITHIN_NS, **options)
    cluster.world.run(1100 * MS)  # A new leader approves no stop in its first second.
    return cluster


def stop(cluster, *machines, force=False, within_ns=2 * SECOND):
    for machine in machines:
        machine.call(lambda machine=machine: machine.up.begin_stop(force=force))
    cluster.world.until(lambda: all(machine.node is None for machine in machines), within_ns)


def change(machine, **settings):
    machine.settings = msgspec.structs.replace(machine.settings, **settings)


def holder(cluster, key=b"seat"):
    held = cluster.leader.up.state.table.held.get(key)
    return held and held.token


def diagnosis(cluster):
    return diagnose([machine.up.status() for machine in cluster.machines if machine.node])


@every_size
def test_all_nodes_stop_without_waiting_and_resume_with_their_locks(size):
    cluster = resuming(size)
    _, token = acquire(cluster, 200)
    before = [(machine.up.member, machine.up.status().domain) for machine in cluster.machines]
    stop(cluster, *cluster.machines)
    cluster.world.run(60 * SECOND)
    cluster.start()
    began_ns = cluster.world.now_ns
    cluster.settle()
    assert acquire(cluster, 5, b"other")[1] > token
    assert cluster.world.now_ns - began_ns < 2 * SECOND
    assert holder(cluster) == token
    assert [(machine.up.member, machine.up.status().domain) for machine in cluster.machines] == before


@pytest.mark.costly
def test_a_needed_node_waits_for_approval_and_then_resumes():
    cluster = resuming()
    _, token = acquire(cluster, 200)
    dead, drained = cluster.followers
    dead.kill()
    cluster.world.run(2 * SECOND)
    began_ns = cluster.world.now_ns
    stop(cluster, drained, within_ns=26 * SECOND)
    assert cluster.world.now_ns - began_ns >= 25 * SECOND
    drained.rebooted = True
    drained.start()
    cluster.settle()
    assert holder(cluster) == token


@pytest.mark.costly(quick=1)
@pytest.mark.parametrize("size", [3, 5])
def test_a_silent_voter_does_not_delay_the_stop_of_all_others(size):
    """This is an uninstall while one host is dead."""
    cluster = resuming(size)
    _, token = acquire(cluster, 200)
    silent = cluster.followers[0]
    silent.cut = True
    cluster.world.run(5 * SECOND)
    rest = [machine for machine in cluster.machines if machine is not silent]
    stop(cluster, *rest)
    for machine in rest:
        machine.start()
    silent.cut = False
    cluster.settle()
    assert holder(cluster) == token


@pytest.mark.costly
def test_a_node_that_reaches_nobody_still_waits_for_approval():
    cluster = resuming()
    alone = cluster.followers[0]
    alone.cut = True
    cluster.world.run(5 * SECOND)
    alone.call(alone.up.begin_stop)
    cluster.world.run(10 * SECOND)
    assert alone.node is not None


def test_stops_stay_in_turn_if_a_voter_cannot_save():
    cluster = resuming()
    unable, other = cluster.followers
    unable.up.local.settings = msgspec.structs.replace(unable.up.local.settings, resume_ns=0)
    cluster.world.run(SECOND)
    other.call(other.up.begin_stop)
    cluster.world.until(lambda: other.node is None)
    rest = [machine for machine in cluster.machines if machine.node]
    for machine in rest:
        machine.call(machine.up.begin_stop)
    cluster.world.run(10 * SECOND)
    assert all(machine.node for machine in rest)


def test_a_restarted_node_counts_again_within_a_second():
    cluster = resuming()
    first, second = cluster.followers
    stop(cluster, first)
    assert not cluster.leader.up.operations.can_stop(second.spec.name)["can_stop"]
    first.start()
    cluster.world.until(lambda: cluster.leader.up.operations.can_stop(second.spec.name)["can_stop"], SECOND)
    cluster.world.run(100 * MS)
    assert not first.up.status().membership.resumed_after_outage
    assert cluster.leader.up.transfer(first.spec.name) is None, "its old stop request must not count"


def test_a_member_that_stopped_earlier_catches_up_without_a_snapshot():
    cluster = resuming()
    early, late = cluster.followers
    leader = cluster.leader
    stop(cluster, early)
    hold(cluster, range(20))
    stop(cluster, leader, late)
    early.start(), late.start()
    cluster.settle()
    assert acquire(cluster, 5)
    assert not late.logged("sending a snapshot")


@pytest.mark.costly
@pytest.mark.parametrize(("rebooted", "left_s"), [(False, 40), (True, 100)])
def test_downtime_counts_towards_a_lease_only_within_one_boot(rebooted, left_s):
    cluster = resuming()
    acquire(cluster, 100)
    stop(cluster, *cluster.machines, force=True)
    cluster.world.run(60 * SECOND)
    for machine in cluster.machines:
        machine.rebooted = rebooted
        machine.start()
    cluster.world.run((left_s - 1) * SECOND)
    assert holder(cluster)
    cluster.world.run(3 * SECOND)
    assert not holder(cluster)


def test_the_status_names_the_nodes_to_start_until_their_state_expires():
    cluster = resuming()
    stopped = cluster.followers
    stop(cluster, *stopped, force=True)
    until_ms = (stopped[0].wall_ns() + WITHIN_NS) // MS
    cluster.world.run(3 * SECOND)
    found = diagnosis(cluster)
    assert found.state is ClusterState.MAJORITY_STOPPED
    assert f"Start {stopped[0].spec.name} and {stopped[1].spec.name} by {clock_time(until_ms)}" in str(
        found.advice
    )
    cluster.world.run(WITHIN_NS)
    assert diagnosis(cluster).state is ClusterState.MAJORITY_LOST


def test_the_first_node_to_resume_names_the_others():
    cluster = resuming()
    stop(cluster, *cluster.machines)
    cluster.machines[0].start()
    cluster.world.run(3 * SECOND)
    assert diagnosis(cluster).cause == "b and c are stopped, and can resume if they saved their state"


@pytest.mark.costly(quick=1)
@pytest.mark.parametrize(
    ("alter", "reason"),
    [
        (lambda m: m.world.run(WITHIN_NS + SECOND), "expired"),
        (lambda m: setattr(m, "wall_offset_ns", WITHIN_NS + SECOND), "expired"),
        (lambda m: vars(m).update(wall_offset_ns=-100 * SECOND, rebooted=True), "age is unknown"),
        (lambda m: m.saved.pop(), "incomplete"),
        (lambda m: m.saved.insert(0, b"\x01"), "damaged"),
        (lambda m: m.saved.insert(0, msgspec.msgpack.encode({"format": 4})), "newer version"),
        (lambda m: change(m, resume_ns=0), "resume_within_s is 0"),
        (lambda m: change(m, delta_ns=SECOND), "delta_ms"),
        (lambda m: change(m, first_token_floor=1 << 60), "first_token"),
        (lambda m: change(m, operator_command=OperatorCommand(command_id="x")), "replacement"),
        (lambda m: change(m, places=tuple(s._replace(admin="x:1") for s in m.settings.places)), "addresses"),
    ],
)
def test_a_doubtful_state_is_discarded_and_the_node_rejoins(alter, reason):
    cluster = resuming()
    acquire(cluster, 200)
    machine = cluster.followers[0]
    old = machine.up.member
    cluster.world.until(lambda: machine.up.state.table.held)
    stop(cluster, machine)
    alter(machine)
    machine.start()
    assert reason in machine.not_resumed
    cluster.world.until(lambda: voter(machine))
    assert machine.up.member.node_id > old.node_id


def test_a_standalone_node_resumes_at_another_address():
    cluster = resuming(1)
    _, token = acquire(cluster, 200)
    (machine,) = cluster.machines
    stop(cluster, machine)
    machine.spec = machine.spec._replace(client="a:9999")
    change(machine, places=(machine.spec,))
    machine.start()
    cluster.settle()
    assert holder(cluster) == token


def starts_over(cluster, machine):
    machine.start()
    cluster.world.until(lambda: machine.stopped, 5 * SECOND)
    assert (machine.stopped[0], machine.saved) == (START_OVER, None)


def test_a_member_that_was_replaced_meanwhile_starts_over():
    cluster = resuming()
    machine = cluster.followers[0]
    stop(cluster, machine)
    other = moved(cluster, machine.spec.name, "x")
    other.start()
    cluster.world.until(lambda: voter(other))
    starts_over(cluster, machine)


def test_a_member_that_finds_a_newer_domain_starts_over():
    cluster = resuming()
    machine = cluster.machines[2]
    stop(cluster, machine)
    saved, machine.saved = machine.saved, None
    for other in cluster.machines[:2]:
        other.kill()
    form(cluster)
    machine.kill()
    machine.saved = saved
    starts_over(cluster, machine)


def test_peers_refuse_a_state_that_a_reverted_disk_offers_twice():
    cluster = resuming()
    machine = cluster.followers[0]
    stop(cluster, machine)
    saved = list(machine.saved)
    machine.start()
    hold(cluster, range(3))
    machine.kill()
    machine.saved = saved
    starts_over(cluster, machine)


def test_a_resumed_minority_does_not_delay_automatic_recovery():
    cluster = resuming()
    acquire(cluster, 20)
    earlier = cluster.leader.up.status().domain
    stop(cluster, cluster.machines[1])
    for machine in cluster.machines:
        machine.kill()
        change(machine, auto_recover=True)
    cluster.start()
    cluster.world.until(lambda: cluster.machines[1].up.status().domain not in (None, earlier), 5 * SECOND)
    assert cluster.machines[1].up.status().serves_in_s > 10


def test_a_resumed_minority_forms_at_once_however_often_it_is_asked():
    cluster = resuming()
    proposer = cluster.machines[0]
    earlier = proposer.up.status().domain
    stop(cluster, proposer, force=True)
    for machine in cluster.machines:
        machine.kill()
    cluster.start()
    for _ in range(30):
        if proposer.up.status().domain in (None, earlier):
            proposer.call(lambda: proposer.up.form(first=False, first_token=0))
        cluster.world.run(100 * MS)
    assert proposer.up.status().domain not in (None, earlier)


@pytest.mark.costly
def test_a_resumed_majority_prevents_automatic_recovery():
    cluster = resuming()
    _, token = acquire(cluster, 200)
    cluster.machines[0].kill()
    stop(cluster, *cluster.machines[1:], force=True)
    for machine in cluster.machines:
        change(machine, auto_recover=True)
    cluster.start()
    cluster.world.run(40 * SECOND)
    assert holder(cluster) == token


def test_a_crash_after_a_resume_still_waits_for_the_resumed_leases():
    cluster = resuming(raft=SMALL_LOG)
    acquire(cluster, 200)
    stop(cluster, *cluster.machines)
    cluster.start()
    cluster.settle()
    for machine in cluster.machines:
        machine.kill()
    assert form(cluster) > 195


@pytest.mark.costly
def test_form_after_a_resume_keeps_the_locks_unless_it_needs_higher_tokens():
    cluster = resuming()
    _, token = acquire(cluster, 30)
    stop(cluster, *cluster.machines)
    cluster.machines[0].start(), cluster.machines[1].start()
    cluster.settle()
    cluster.machines[2].start()
    cluster.world.run(SECOND)
    proposer = cluster.machines[0].up
    assert proposer.form(first=False, first_token=token + 1) is None
    cluster.world.run(SECOND)
    assert holder(cluster) == token
    assert proposer.form(first=False, first_token=1 << 60) is None
    cluster.world.until(lambda: proposer.state and proposer.state.domain.first_token == 1 << 60, SECOND)
    cluster.world.run(SECOND)
    assert 20 < proposer.status().serves_in_s < 30, "the discarded lock's lease must run out first"
    cluster.settle()
    client = cluster.connect(cluster.leader)
    assert cluster.request(client, frames.encode_q(0, 5, OWNER + 1, b"seat"), b"G")[1] == 1 << 60


@every_size
def test_fencing_tokens_rise_after_the_disks_are_reverted_to_a_cold_snapshot(size):
    cluster, token = resuming(size), 0
    stop(cluster, *cluster.machines)
    snapshot = [(machine.disk, machine.lease_bound, machine.saved) for machine in cluster.machines]
    for _ in range(2):
        for machine, (disk, bound, saved) in zip(cluster.machines, snapshot, strict=True):
            machine.disk, machine.lease_bound, machine.saved = dict(disk), bound, saved
        cluster.start()
        cluster.world.until(cluster.serving)
        before, (_, token) = token, acquire(cluster, 5)
        assert before < token <= clock_token(cluster.leader.wall_ns() // MS)
        assert token < int(msgspec.json.decode(cluster.leader.disk["floor.json"])["mark"])
        stop(cluster, *cluster.machines)


def test_fencing_tokens_are_raised_only_to_a_time_that_the_clocks_agree_on():
    cluster = resuming()
    _, token = acquire(cluster, 200)
    stop(cluster, *cluster.machines)
    for number, machine in enumerate(cluster.machines, 1):
        machine.wall_offset_ns = number * 30 * SECOND
    cluster.start()
    cluster.world.run(3 * SECOND)
    assert cluster.leader.up.state.table.next_token == token + 1
    for machine in cluster.machines:
        machine.wall_offset_ns = 0
    cluster.settle()
    assert token + 1 < acquire(cluster, 5, b"other")[1] <= clock_token(cluster.leader.wall_ns() // MS)


def test_a_standalone_node_raises_its_tokens_although_chrony_fails():
    cluster = resuming(1)
    _, token = acquire(cluster, 200)
    stop(cluster, *cluster.machines)
    node = cluster.machines[0].start()
    node.clock_source(synchronised=False, detail="")
    cluster.settle()
    assert acquire(cluster, 5, b"other")[1] > token + 1


def test_a_node_that_resumes_after_the_raise_grants_without_its_disk():
    cluster = resuming()
    *early, late = cluster.machines
    stop(cluster, *cluster.machines)
    for machine in early:
        machine.start()
    cluster.settle()
    cluster.world.run(2 * SECOND)
    late.start()
    _, token = acquire(cluster, 5)
    cluster.world.run(2 * SECOND)
    late.disk_fails = True
    assert cluster.leader.up.transfer(late.spec.name) is None
    cluster.world.until(lambda: cluster.serving() == [late])
    assert acquire(cluster, 5, b"other")[1] == token + 1


def test_a_leader_that_cannot_store_its_mark_leaves_the_raise_to_the_next_one():
    cluster = resuming()
    _, token = acquire(cluster, 200)
    stop(cluster, *cluster.machines)
    for machine in cluster.machines:
        machine.disk_fails = True
    cluster.start()
    cluster.world.run(4 * SECOND)
    first = cluster.leader
    assert first.up.state.table.next_token == token + 1
    for machine in cluster.followers:
        machine.disk_fails = False
    cluster.settle()
    assert cluster.leader is not first
    assert acquire(cluster, 5, b"other")[1] > token + 1


@pytest.mark.parametrize(("size", "force"), [(1, False), (3, False), (3, True)])
def test_a_key_that_had_waiters_awaits_their_longest_back_off(size, force):
    def wait(number, began_ns):
        client = cluster.connect(cluster.leader)
        times_us = began_ns // 1000, cluster.world.now_ns // 1000
        client.send(frames.encode_w(60, 5, OWNER + number, (b"seat",), 0, *times_us))
        cluster.world.run(100 * MS)
        return client

    cluster = resuming(size)
    acquire(cluster, 5)
    began = {}
    for number in (1, 2):
        began[number] = cluster.world.now_ns
        wait(number, began[number])
    stop(cluster, *cluster.machines, force=force)
    cluster.world.run(10 * SECOND)
    cluster.start()
    cluster.settle()
    second = wait(2, began[2])
    assert acquire(cluster, 5, b"other"), "other keys do not wait"
    cluster.world.run(3100 * MS)
    first = wait(1, began[1])
    cluster.world.run(SECOND)
    assert ("G" in first.opcodes(), "G" in second.opcodes()) == (True, False)


@pytest.mark.parametrize(
    ("cut", "state"), [(False, ClusterState.MAJORITY_LOST), (True, ClusterState.MAJORITY_UNREACHABLE)]
)
def test_a_resumed_node_does_not_call_crashed_nodes_resumable(cut, state):
    cluster = resuming()
    survivor = cluster.leader
    for machine in cluster.followers:
        machine.cut = cut  # A host without power refuses no connection.
        if not cut:
            machine.kill()
    cluster.world.run(15 * SECOND)
    for _ in range(2):
        stop(cluster, survivor, force=True)
        survivor.start()
        cluster.world.run(3 * SECOND)
        assert diagnose([survivor.up.status()]).state is state


def test_a_request_to_discard_the_domain_outlives_the_proposers_rejoin():
    cluster = resuming()
    proposer = cluster.machines[0]
    proposer.kill()
    proposer.start()
    proposer.drops = lambda _name, kind, _payload: kind == PeerKind.FORMING
    proposer.call(lambda: proposer.up.form(first=False, first_token=1 << 60, discard=True))
    cluster.world.until(lambda: proposer.up.state)
    proposer.drops = lambda *_: False
    cluster.world.until(
        lambda: proposer.up.state and proposer.up.state.domain.first_token == 1 << 60, 5 * SECOND
    )


@pytest.mark.parametrize(
    ("alter", "reason"),
    [
        (lambda m: setattr(m, "wall_offset_ns", -100 * SECOND), ""),
        (lambda m: (m.world.run(2 * WITHIN_NS), setattr(m, "wall_offset_ns", -2 * WITHIN_NS)), "expired"),
        (lambda m: change(m, first_token_floor=1), ""),
        (lambda m: change(m, place="z", places=(m.spec._replace(name="z"),)), "name"),
    ],
    ids=["clock set back", "clock hides the downtime", "floor below the tokens", "renamed"],
)
def test_a_state_is_refused_only_if_it_is_really_too_old_or_no_longer_fits(alter, reason):
    cluster = resuming(1)
    (machine,) = cluster.machines
    stop(cluster, machine)
    alter(machine)
    with pytest.raises(saved_state.CannotResumeError, match=reason) if reason else nullcontext():
        saved_state.load(machine.saved, machine.settings, machine, same_boot=True)


def test_a_floor_that_the_stopped_process_already_had_does_not_prevent_a_resume():
    cluster = resuming(1)
    (machine,) = cluster.machines
    change(machine, first_token_floor=1 << 60)
    change(machine.up.local, first_token_floor=1 << 60)  # As if it had joined the domain with this setting.
    stop(cluster, machine)
    assert saved_state.load(machine.saved, machine.settings, machine, same_boot=True)
