"""The order of work in an iteration, and a leader's behaviour after a stall."""

import pytest

from tests.server.node.fake_shell import OWNER, Client, Machine, VirtualCluster, formed
from ticketing.common.units import MS, SECOND
from ticketing.protocol import frames
from ticketing.server.locks.table.table import LockTable
from ticketing.server.node.leader.state import AMPLE_BYTES
from ticketing.server.node.peers.framing import PeerKind, encode_frame
from ticketing.server.node.settings import NodeLimits
from ticketing.server.node.state.members import MembersChange
from ticketing.server.raft import messages
from ticketing.server.raft.types import ConfigurationChange, Member, RaftSettings


def drop_acks(cluster: VirtualCluster) -> None:
    """Drop all Raft messages to the leader."""
    cluster.leader.drops = lambda _place, kind, _payload: kind == PeerKind.RAFT


def drop_all_to(machine: Machine) -> None:
    machine.drops = lambda _place, _kind, _payload: True


def drop_nothing(cluster: VirtualCluster) -> None:
    for machine in cluster.machines:
        machine.drops = lambda _place, _kind, _payload: False


def test_stalled_leader_is_silent_until_confirmed() -> None:
    cluster = formed()
    leader = cluster.leader
    client = cluster.connect(leader)
    cluster.request(client, frames.encode_q(0, 100, OWNER + 1, b"held"), b"G")
    leader.pause()
    client.send(frames.encode_acquire(0, 10, OWNER + 2, b"held"))  # The table alone would give T.
    cluster.world.run(450 * MS)
    drop_acks(cluster)
    written = client.written
    leader.resume()
    cluster.world.run(100 * MS)
    assert client.written == written
    drop_nothing(cluster)
    cluster.world.run(100 * MS)
    assert client.opcodes()[:2] == "GT"


def test_deposed_leader_decides_nothing_more_in_the_iteration() -> None:
    cluster = formed()
    leader, node = cluster.leader, cluster.leader.up
    client = cluster.connect(leader)
    session = client.session
    assert session is not None
    assert node.raft is not None
    link = next(link for link in leader.links if link.inbound and link.logic.peer is not None)
    later = node.local.member.domain_tag + messages.encode(messages.StaleTerm(node.raft.term + 1))
    node.link_data(link, encode_frame(PeerKind.RAFT, later))
    node.session_data(session, frames.encode_q(0, 9, OWNER + 1, b"k"))
    assert node.lead is None  # The iteration has not ended yet.
    leader.end_iteration()
    cluster.world.run(5 * MS)
    assert client.opcodes()[:1] == "V"


def test_stall_before_the_flush_is_detected() -> None:
    cluster = formed()
    leader = cluster.leader
    client = cluster.connect(leader)
    cluster.request(client, frames.encode_q(0, 100, OWNER + 1, b"held"), b"G")
    drop_acks(cluster)
    session, node = client.session, leader.up
    assert session is not None
    node.session_data(session, frames.encode_acquire(0, 10, OWNER + 2, b"held"))
    cluster.world.now_ns += 450 * MS
    written = client.written
    leader.end_iteration()
    assert node.iteration.stalls == 1
    assert client.written == written


def test_stall_in_an_idle_iteration_is_detected() -> None:
    cluster = formed()
    leader, node = cluster.leader, cluster.leader.up
    raft = node.raft
    assert raft is not None
    drop_acks(cluster)
    link = next(link for link in leader.links if link.inbound and link.logic.peer is not None)
    known = node.local.member.domain_tag + messages.encode(
        messages.AppendReply(raft.term, 0, 0, raft.last_index)
    )
    node.link_data(link, encode_frame(PeerKind.RAFT, known))
    assert not node.iteration.busy
    cluster.world.now_ns += 450 * MS
    leader.end_iteration()
    assert node.iteration.stalls == 1
    assert not raft.confirmed


def test_unconfirmed_grant_is_never_sent() -> None:
    cluster = formed()
    cluster.cover_all_leases()
    leader = cluster.leader
    client = cluster.connect(leader)
    client.send(frames.encode_q(0, 1, OWNER + 1, b"k"))
    cluster.world.run(2 * MS + MS // 2)  # The followers' acks are in flight.
    leader.pause()
    cluster.world.run(MS)
    # The acks wait in the paused leader's socket while a new leader expires the lease.
    drop_all_to(leader)
    others = [machine for machine in cluster.machines if machine is not leader]
    cluster.world.until(lambda: any(m.up.lead is not None and m.up.lead.serving for m in others))
    cluster.world.until(lambda: all(m.up.state is not None and not m.up.state.table.held for m in others))
    leader.resume()
    assert leader.up.state is not None
    assert leader.up.state.table.held  # The old leader has applied the grant.
    drop_nothing(cluster)
    cluster.world.run(300 * MS)
    assert client.opcodes() in ("E", "M")


def test_grant_cancelled_before_its_write_becomes_timeout() -> None:
    cluster = formed(1)
    client = cluster.connect(cluster.leader)
    client.send(frames.encode_q(9, 9, OWNER + 1, b"k") + frames.encode_cancel(OWNER + 1, b"k"))
    cluster.world.run(50 * MS)
    assert client.opcodes() == "TR"


def test_gate_is_rechecked_after_confirmation() -> None:
    cluster = formed()
    leader = cluster.leader
    first, second = cluster.connect(leader), cluster.connect(leader)
    token = cluster.request(first, frames.encode_q(0, 100, OWNER + 1, b"k"), b"G")[1]
    second.send(frames.encode_q(200, 100, OWNER + 2, b"k"))
    cluster.world.run(20 * MS)
    drop_acks(cluster)
    first.send(frames.encode_extend(token, 200, b"k") + frames.encode_release(token, b"k"))
    cluster.world.run(20 * MS)
    for machine in cluster.machines:
        machine.pause()
    drop_nothing(cluster)
    cluster.world.run(5 * SECOND)  # All clock samples are now too old.
    drop = frames.GRANTED_WAITED
    for machine in cluster.machines:
        machine.drops = lambda _place, kind, _payload: kind == PeerKind.CLOCK
    for machine in cluster.machines:
        machine.resume()
    cluster.world.run(400 * MS)
    assert second.replies_with(drop) == []


def test_unconfirmed_leader_does_not_redirect_to_itself() -> None:
    cluster = formed(limits=NodeLimits(held_back=1))
    leader = cluster.leader
    client = cluster.connect(leader)
    leader.pause()
    client.send(frames.encode_q(9, 9, OWNER + 1, b"k") + frames.encode_release(5, b"k"))
    cluster.world.run(450 * MS)
    drop_acks(cluster)
    leader.resume()
    cluster.world.run(100 * MS)
    drop_nothing(cluster)
    cluster.world.run(100 * MS)
    assert client.replies_with(frames.MOVED) == []


def test_deferred_requests_are_handled_in_ordered_slices() -> None:
    cluster = formed()
    leader = cluster.leader
    client = cluster.connect(leader)
    leader.pause()
    count = 5_000
    client.send(b"".join(frames.encode_q(99, 9, OWNER + n, b"k") for n in range(1, count + 1)))
    cluster.world.run(450 * MS)
    leader.resume()
    cluster.world.until(lambda: leader.up.lead is not None and leader.up.lead.serving)
    lead = leader.up.lead
    assert lead is not None
    assert lead.lock_manager.waiting < count - 1
    client.send(frames.encode_q(0, 9, OWNER + count + 1, b"k"))
    cluster.world.run(200 * MS)
    assert lead.lock_manager.waiting == count - 1
    answered = [reply for reply in client.replies if reply[0] != frames.LEADER]
    assert [(chr(reply[0]), reply[2]) for reply in answered] == [
        ("G", OWNER + 1),
        ("T", OWNER + count + 1),
    ]


def test_leftover_work_continues_promptly() -> None:
    cluster = formed()
    node = cluster.leader.up
    node.iteration.begin()
    node.iteration.work_left = True
    node.flush()
    assert node.next_deadline_ns() - cluster.world.now_ns <= 2 * MS


def test_steady_input_does_not_postpone_background_slices():
    """The shell skips a tick whose deadline has moved."""
    cluster = formed()
    node = cluster.leader.up
    node.tick()
    node._discarded.append(LockTable(1))
    node.flush()
    deadline_ns = node.next_deadline_ns()
    cluster.world.now_ns += MS
    node.iteration.begin()
    node.flush()
    assert node.next_deadline_ns() == deadline_ns


def test_lock_manager_budget_never_exceeds_rafts():
    """Small entries are the worst case, because the lock manager does not count their overhead."""
    settings = RaftSettings(uncommitted_bytes_max=AMPLE_BYTES + 100_000, uncommitted_bytes_reserved=1_024)
    cluster = formed(raft=settings)
    cluster.cover_all_leases()
    session, node = cluster.connect(cluster.leader).session, cluster.leader.up
    for n in range(1, 1_000):
        node.session_data(session, frames.encode_q(60, 60, OWNER + n, b"k%d" % n))
        node.flush()
        assert 0 < node.lead.lock_manager.proposals._budget <= node.raft.budgets()[0]
    assert node.raft.budgets()[0] < AMPLE_BYTES


def test_transfer_withdraws_the_budget_at_once():
    node = formed().leader.up
    assert node.transfer(None) is None
    assert not node.lead.lock_manager.proposals.check_budget()


@pytest.mark.parametrize("stalled", [0, 1])
def test_stalled_follower_delays_at_most_one_request(stalled):
    cluster = formed()
    cluster.cover_all_leases()
    client = cluster.connect(cluster.leader)

    def acquire_ns(n):
        began_ns = cluster.world.now_ns
        cluster.request(client, frames.encode_q(0, 60, OWNER + n, b"k%d" % n), b"G")
        return cluster.world.now_ns - began_ns

    usual_ns = acquire_ns(1)
    cluster.followers[stalled].pause()
    delays = sorted(acquire_ns(n) - usual_ns for n in range(2, 20))
    assert delays[-2] == 0
    assert delays[-1] <= 5 * MS


@pytest.mark.parametrize("late_ms", [0, 10])
def test_refused_transfer_reads_both_clocks_again(
    late_ms: int,
) -> None:
    """An old elapsed clock reading must not be paired with a new wall clock reading."""
    cluster = formed()
    leader, node = cluster.leader, cluster.leader.up
    lead = node.lead
    assert lead is not None
    leader.wall_offset_ns = -252 * MS
    now_ns = node.iteration.begin()
    assert not lead.lock_manager.gate_open
    cluster.world.now_ns += late_ms * MS
    assert node.leadership.transfer_to(Member(99, 99), now_ns) == "not_voter"
    assert not lead.lock_manager.gate_open


def waiters(cluster: VirtualCluster, client: Client, count: int) -> None:
    client.send(b"".join(frames.encode_q(99, 9, OWNER + n, b"w") for n in range(1, count + 1)))
    cluster.world.run(20 * MS)


def test_waiters_are_refused_in_slices_after_step_down() -> None:
    cluster = formed()
    leader = cluster.leader
    client = cluster.connect(leader)
    count = 12_000
    waiters(cluster, client, count)
    assert leader.up.transfer(None) is None
    leader.end_iteration()
    cluster.world.until(lambda: leader.up.lead is None)
    cluster.world.run(0)
    assert len(client.replies_with(frames.NOT_LEADING)) < count - 1
    cluster.world.run(300 * MS)
    assert len(client.replies_with(frames.NOT_LEADING)) == count - 1
    assert len(client.replies_with(frames.GRANTED_WAITED)) == 1


def test_refused_proposal_is_retried() -> None:
    settings = RaftSettings(uncommitted_bytes_max=8_192, uncommitted_bytes_reserved=1_024)
    cluster = formed(raft=settings)
    leader = cluster.leader
    client = cluster.connect(leader)
    drop_acks(cluster)
    cluster.world.run(MS)
    count = 300
    for n in range(1, count + 1):
        client.send(frames.encode_q(60, 60, OWNER + n, b"k%d" % n))
        cluster.world.run(MS)
    drop_nothing(cluster)
    cluster.world.run(2 * SECOND)
    assert len(client.replies_with(frames.GRANTED_WAITED)) == count


@pytest.mark.parametrize("less", [500, 1_000, 2_000, 5_000])
def test_batch_above_the_remaining_budget_waits(less: int) -> None:
    """Raft appends a configuration entry in the middle of the iteration."""
    settings = RaftSettings(uncommitted_bytes_max=8_192, uncommitted_bytes_reserved=1_024)
    cluster = formed(raft=settings)
    leader = cluster.leader
    client = cluster.connect(leader)
    session, node = client.session, leader.up
    assert session is not None
    node.iteration.begin()
    assert node.raft is not None
    requests = b"".join(frames.encode_q(60, 60, OWNER + n, b"k%d" % n) for n in range(1, 200))
    node.session_data(session, requests)
    change = MembersChange("undo", "a", 0, why="x" * (sum(node.raft.budgets()) - less))
    node.raft.propose_configuration(
        ConfigurationChange(node.raft.configuration, change.encode()), cluster.world.now_ns
    )
    leader.end_iteration()
    cluster.world.run(2 * SECOND)
    assert len(client.replies_with(frames.GRANTED_WAITED)) == 199


def test_unproposed_request_is_refused_after_a_raft_transfer() -> None:
    cluster = formed()
    leader = cluster.leader
    client = cluster.connect(leader)
    session, node = client.session, leader.up
    assert session is not None
    node.session_data(session, frames.encode_q(9, 9, OWNER + 1, b"k"))
    assert node.raft is not None
    target = next(m for m in node.raft.configuration.voters if m != node.raft.me)
    assert node.raft.transfer(target, cluster.world.now_ns) is None
    leader.end_iteration()
    cluster.world.run(500 * MS)
    assert client.opcodes()[0] == "V"


def test_deferred_requests_are_refused_in_slices() -> None:
    cluster = formed()
    leader = cluster.leader
    client = cluster.connect(leader)
    leader.pause()
    count = 5_000
    client.send(b"".join(frames.encode_q(99, 9, OWNER + n, b"k") for n in range(1, count + 1)))
    cluster.world.run(1_500 * MS)  # Another node leads by now.
    leader.resume()
    cluster.world.until(lambda: leader.up.lead is None)
    cluster.world.run(MS + MS // 2)
    assert 0 < len(client.replies_with(frames.NOT_LEADING)) < count
    cluster.world.run(100 * MS)
    assert len(client.replies_with(frames.NOT_LEADING)) == count
    assert not client.closed


@pytest.mark.costly
def test_paused_follower_does_not_extend_leases() -> None:
    """Entries that waited in its socket would look new."""
    cluster = formed()
    leader, stopped = cluster.leader, cluster.followers[0]
    client = cluster.connect(leader)
    stopped.pause()
    cluster.request(client, frames.encode_q(0, 100, OWNER + 1, b"early"), b"G")
    cluster.world.run(30 * SECOND)
    cluster.request(client, frames.encode_q(0, 100, OWNER + 2, b"later"), b"G")
    cluster.world.run(30 * SECOND)
    stopped.resume()
    cluster.world.run(2 * SECOND)
    assert leader.up.state is not None
    assert stopped.up.state is not None
    original, replica = leader.up.state.table.held, stopped.up.state.table.held
    for key in (b"early", b"later"):
        assert abs(replica[key].stamp_ns - original[key].stamp_ns) < 1 * SECOND
