"""Stop, restart and replace whole nodes."""

from functools import partial

import msgspec
import pytest

from tests.server.node.fake_shell import OWNER, Machine, VirtualCluster, formed
from tests.server.node.steps import voter
from ticketing.common.units import MS, SECOND
from ticketing.protocol import frames
from ticketing.server.node.membership.coordinator import REJOIN_NS
from ticketing.server.node.membership.messages import JoinAccepted, encode
from ticketing.server.node.membership.stop_approval import STAYED_NS
from ticketing.server.node.peers.framing import PeerKind, encode_frame
from ticketing.server.node.settings import NodeSpec, OperatorCommand
from ticketing.server.node.state_files import REPLACE
from ticketing.server.raft.types import Configuration


def exited(machine: Machine) -> bool:
    return machine.node is None


def exit_status(machine: Machine) -> int:
    assert machine.stopped is not None
    return machine.stopped[0]


def exit_reason(machine: Machine) -> str:
    assert machine.stopped is not None
    return machine.stopped[1]


def send_sigterm(cluster: VirtualCluster, *machines: Machine) -> None:
    for machine in machines:
        machine.call(machine.up.begin_stop)
    cluster.world.run(0)


# --- stopping


def test_response_buffered_during_a_stall_does_not_prove_liveness() -> None:
    """The responder has failed since, so approving the other follower would leave the leader alone."""
    cluster = formed()
    leader, (leaving, dying) = cluster.leader, cluster.followers
    client = cluster.connect(leader)
    client.send(frames.encode_q(0, 10, OWNER + 1, b"k"))
    cluster.world.run(MS + MS // 2)
    leader.pause()
    cluster.world.run(3 * MS)
    dying.cut = True  # Power loss: the connections stay open.
    send_sigterm(cluster, leaving)
    cluster.world.run(1_500 * MS)
    leader.resume()
    cluster.world.run(5 * SECOND)
    assert not exited(leaving)
    assert not leader.logged(f"leave to stop given to {leaving.spec.name}")


def test_stopping_leader_transfers_gets_approval_and_exits_0() -> None:
    cluster = formed()
    leader = cluster.leader
    client = cluster.connect(leader)
    holder = cluster.connect(leader)
    cluster.request(holder, frames.encode_q(0, 200, OWNER + 1, b"k"), b"G")
    client.send(frames.encode_q(99, 5, OWNER + 2, b"k"))
    cluster.world.run(5 * MS)
    send_sigterm(cluster, leader)
    cluster.world.until(lambda: leader.node is None, 5 * SECOND)
    cluster.world.run(5 * MS)
    assert exit_status(leader) == 0
    assert "stop approved" in exit_reason(leader)
    assert client.opcodes()[0] == "V"
    assert client.opcodes()[-1] == "E"
    assert cluster.serving() != []


@pytest.mark.costly
def test_blocked_leader_logs_each_obstacle_once_and_a_stable_event_at_its_timeout() -> None:
    cluster = formed()
    leader = cluster.leader
    send_sigterm(cluster, leader, *cluster.followers)
    cluster.world.until(lambda: all(map(exited, cluster.machines)), 60 * SECOND)
    assert 1 <= max(machine.logged("giving the lead away") for machine in cluster.machines) <= 3
    assert any(machine.logged("stopped without approval") for machine in cluster.machines)


def test_stopping_node_accepts_no_session() -> None:
    cluster = formed()
    follower = cluster.followers[0]
    halfway = follower.connect()
    cluster.world.run(0)
    send_sigterm(cluster, follower)
    late = follower.connect()
    cluster.world.run(20 * MS)
    assert late.handshake.outcome == "shutting_down"
    assert halfway.handshake.outcome == "shutting_down"


def test_stopping_voters_do_not_pass_leadership_to_each_other() -> None:
    cluster = formed()
    leader, (other, stays) = cluster.leader, cluster.followers
    send_sigterm(cluster, leader, other)
    cluster.world.run(5 * SECOND)
    assert cluster.serving() == [stays]
    left = [machine for machine in (leader, other) if machine.node is None]
    assert len(left) == 1  # The second waits until the first has rejoined.
    left[0].start()
    cluster.world.until(lambda: voter(left[0]), 20 * SECOND)
    second = other if left[0] is leader else leader
    cluster.world.until(lambda: second.node is None, 10 * SECOND)
    assert "stop approved" in exit_reason(second)


@pytest.mark.costly(quick=1)
@pytest.mark.parametrize("apart_ns", [0, 300 * MS])
def test_simultaneous_restarts_are_serialized(apart_ns: int) -> None:
    """The leader has no successor, so it lets another voter go first."""
    cluster = formed()
    client = cluster.connect(cluster.leader)
    token = cluster.request(client, frames.encode_q(0, 200, OWNER + 1, b"k"), b"G")[1]
    former = [machine.up.incarnation for machine in cluster.machines]
    for machine in (cluster.leader, *cluster.followers):
        send_sigterm(cluster, machine)
        cluster.world.run(apart_ns)
    for _ in range(20):
        cluster.world.run(SECOND)
        for machine in filter(exited, cluster.machines):
            assert "stop approved" in exit_reason(machine)
            machine.start()
    assert all(machine.up.incarnation not in former for machine in cluster.machines)
    cluster.settle()
    assert cluster.leader.up.state is not None
    assert cluster.leader.up.state.table.held[b"k"].token == token


def test_stop_of_a_needed_voter_times_out_with_a_warning() -> None:
    cluster = formed()
    leader, (follower, dead) = cluster.leader, cluster.followers
    dead.kill()
    cluster.world.run(2 * SECOND)
    send_sigterm(cluster, follower)
    cluster.world.run(24 * SECOND)
    assert not exited(follower)
    cluster.world.run(2 * SECOND)
    assert exited(follower)
    assert "ticketing status" in exit_reason(follower)
    assert not exited(leader)


def test_late_approval_expires() -> None:
    """The last stop request is delayed beyond the operator's timeout."""
    cluster = formed()
    leader, (stays, third) = cluster.leader, cluster.followers
    third.kill()
    cluster.world.run(2 * SECOND)
    late: list[bytes] = []

    def delayed(place: str, kind: int, payload: bytes) -> bool:
        if place == stays.spec.name and kind == PeerKind.LEAVE:
            late.append(payload)
        return bool(late)

    results: list[bool] = []
    stays.call(lambda: stays.up.operations.leave(None, lambda given, _why: results.append(given)))
    leader.drops = lambda *frame: frame[1] == PeerKind.LEAVE and delayed(*frame)
    cluster.world.until(lambda: results)
    assert results == [False]
    third.start()
    cluster.world.until(lambda: voter(third))
    cluster.world.run(2 * SECOND)
    link = next(link for link in leader.links if link.inbound and link.logic.peer.place == stays.spec.name)
    leader.call(lambda: leader.up.link_data(link, encode_frame(PeerKind.LEAVE, late[-1])))
    cluster.world.run(SECOND)
    assert leader.logged(f"leave to stop given to {stays.spec.name}") == 1
    assert not leader.up.operations.can_stop(third.spec.name)["can_stop"]
    cluster.world.run(STAYED_NS)
    assert leader.up.operations.can_stop(third.spec.name)["can_stop"]
    third.kill()
    cluster.world.run(2 * SECOND)
    send_sigterm(cluster, stays)
    cluster.world.run(2 * SECOND)
    assert not exited(stays)


def test_second_signal_stops_at_once() -> None:
    cluster = formed()
    follower = cluster.followers[0]
    send_sigterm(cluster, follower)
    send_sigterm(cluster, follower)
    assert exited(follower)
    assert exit_status(follower) == 0


def test_unconfirmed_leader_sends_no_grant_when_it_stops() -> None:
    cluster = formed()
    cluster.cover_all_leases()
    leader = cluster.leader
    client = cluster.connect(leader)
    client.send(frames.encode_q(0, 100, OWNER + 1, b"k"))
    cluster.world.run(2 * MS + MS // 2)
    leader.pause()
    cluster.world.run(MS)
    leader.drops = lambda _place, _kind, _payload: True
    cluster.world.run(450 * MS)
    leader.resume()
    assert leader.up.state is not None
    assert leader.up.state.table.held
    leader.call(lambda: leader.up.begin_stop(force=True))
    cluster.world.run(50 * MS)
    assert client.opcodes() == "E"


# --- restarting


def test_node_rejoins_after_power_loss() -> None:
    cluster = formed()
    follower = cluster.followers[0]
    follower.cut = True
    follower.kill()
    cluster.world.run(2 * SECOND)
    follower.cut = False
    follower.start()
    cluster.world.until(lambda: voter(follower), 8 * SECOND)


def test_rolling_restart_keeps_the_locks() -> None:
    cluster = formed()
    client = cluster.connect(cluster.leader)
    token = cluster.request(client, frames.encode_q(0, 200, OWNER + 1, b"k"), b"G")[1]
    for machine in cluster.machines:
        send_sigterm(cluster, machine)
        cluster.world.until(lambda machine=machine: machine.node is None, 10 * SECOND)  # type: ignore[misc]
        assert "stop approved" in exit_reason(machine)
        machine.start()
        cluster.world.until(lambda machine=machine: voter(machine), 20 * SECOND)  # type: ignore[misc]
        cluster.settle()
    for machine in cluster.machines:
        assert machine.up.state is not None
        assert machine.up.state.table.held[b"k"].token == token
    late = cluster.connect(cluster.leader)
    assert cluster.request(late, frames.encode_release(token, b"k"), b"RN")[0] == frames.RELEASED


def test_no_rejoin_exits_without_dialing() -> None:
    cluster = formed()
    follower = cluster.followers[0]
    follower.kill()
    follower.settings = msgspec.structs.replace(follower.settings, rejoin=False)
    node = follower.start()
    cluster.world.run(0)
    assert exit_status(follower) == 2
    assert not node.peers.missing()


def test_process_replaced_while_paused_exits_with_12() -> None:
    cluster = formed()
    old = cluster.followers[0]
    old.pause()
    old.cut = True
    cluster.world.run(5 * SECOND)
    # A second process for the same node takes over its addresses.
    new = Machine(cluster.world, msgspec.structs.replace(old.settings, permit=""), 77)
    new.start()
    cluster.world.until(lambda: voter(new), 30 * SECOND)
    assert not exited(old)
    old.cut = False
    old.resume()
    cluster.world.run(10 * SECOND)
    assert exited(old)
    assert exit_status(old) == 12
    assert voter(new)


@pytest.mark.parametrize("times", [1, 2])
def test_joining_process_records_the_domain_first(times: int) -> None:
    cluster = formed()
    follower = cluster.followers[0]
    follower.kill()
    cluster.world.run(2 * SECOND)
    follower.stores_after_ns = 400 * MS
    follower.start()
    cluster.world.until(lambda: bool(follower.up.local.joining_domain), 10 * SECOND)
    leader = cluster.leader
    assert leader.up.state is not None
    domain = leader.up.state.domain
    taken = JoinAccepted(
        follower.up.incarnation, follower.spec.name, 4, domain.domain_id, domain.first_token, 0
    )
    link = next(
        link
        for link in follower.links
        if link.inbound and link.logic.peer is not None and link.logic.peer.place == leader.spec.name
    )
    frame = encode_frame(PeerKind.MEMBERSHIP, encode(taken))
    follower.call(lambda: follower.up.link_data(link, frame * times))
    cluster.world.run(300 * MS)
    assert follower.up.raft is None
    assert 'node_id":"4' not in follower.disk["record.json"].decode()
    cluster.world.until(lambda: voter(follower), 20 * SECOND)
    assert msgspec.json.decode(follower.disk["record.json"])["node_id"] == "4"


# --- clocks


def test_leader_with_a_wrong_clock_transfers_leadership() -> None:
    cluster = formed()
    leader = cluster.leader
    cluster.world.run(2 * SECOND)
    leader.wall_offset_ns = 2 * SECOND
    cluster.world.until(lambda: cluster.serving() not in ([], [leader]), 10 * SECOND)
    cluster.settle()
    client = cluster.connect(cluster.leader)
    assert cluster.request(client, frames.encode_q(0, 5, OWNER + 1, b"k"), b"GB")[0] == frames.GRANTED_WAITED


def test_closed_gate_blocks_grants_but_not_releases() -> None:
    cluster = formed()
    leader = cluster.leader
    client = cluster.connect(leader)
    token = cluster.request(client, frames.encode_q(0, 200, OWNER + 1, b"k"), b"G")[1]
    for number, machine in enumerate(cluster.machines):
        machine.wall_offset_ns = number * 2 * SECOND
    cluster.world.run(2 * SECOND)
    client = cluster.connect(cluster.leader)
    assert cluster.request(client, frames.encode_q(0, 5, OWNER + 2, b"x"), b"GBTV")[0] == frames.BUSY
    client.send(frames.encode_q(50, 5, OWNER + 3, b"k"))
    assert cluster.request(client, frames.encode_release(token, b"k"), b"RN")[0] == frames.RELEASED
    cluster.world.run(3 * SECOND)
    assert client.replies_with(frames.GRANTED_WAITED) == []
    for machine in cluster.machines:
        machine.wall_offset_ns = 0
    cluster.world.until(lambda: client.replies_with(frames.GRANTED_WAITED), 5 * SECOND)


# --- replacing


def replacement_of(cluster: VirtualCluster, old: Machine) -> Machine:
    """Return an operator's replacement for `old`, at new addresses."""
    name = old.spec.name
    places = tuple(
        NodeSpec(name, f"{name}2:5225", f"{name}2:6225", f"{name}2:7225") if place.name == name else place
        for place in old.settings.places
    )
    settings = msgspec.structs.replace(
        old.settings, places=places, permit="", operator_command=OperatorCommand(command_id="move-1")
    )
    return Machine(cluster.world, settings, 99)


def test_replaced_leader_transfers_and_exits_with_12() -> None:
    cluster = formed()
    old = cluster.leader
    client = cluster.connect(old)
    token = cluster.request(client, frames.encode_q(0, 200, OWNER + 1, b"k"), b"G")[1]
    new = replacement_of(cluster, old)
    new.start()
    cluster.world.until(lambda: voter(new), 20 * SECOND)
    cluster.world.run(SECOND)
    assert exited(old)
    assert exit_status(old) == 12
    cluster.machines[cluster.machines.index(old)] = new
    cluster.settle()
    assert new.up.state is not None
    assert new.up.state.table.held[b"k"].token == token
    late = cluster.connect(cluster.leader)
    assert cluster.request(late, frames.encode_release(token, b"k"), b"RN")[0] == frames.RELEASED
    assert all(machine.up.peers.missing() == [] for machine in cluster.machines if machine is new)


def test_removed_member_is_notified_when_it_sends() -> None:
    cluster = formed()
    old = cluster.followers[0]
    new = replacement_of(cluster, old)
    deaf_until_ns = cluster.world.now_ns + 10 * SECOND
    old.drops = lambda _place, kind, _payload: (
        kind in (PeerKind.MEMBERSHIP, PeerKind.RAFT) and cluster.world.now_ns < deaf_until_ns
    )
    new.start()
    cluster.world.until(lambda: voter(new), 9 * SECOND)
    cluster.world.until(lambda: exited(old), 20 * SECOND)
    assert exit_status(old) == 12


def test_abandoned_learner_exits_with_1_and_can_rejoin() -> None:
    cluster = formed()
    follower = cluster.followers[0]
    follower.kill()
    cluster.world.run(2 * SECOND)
    follower.start()
    cluster.world.until(lambda: follower.up.raft is not None, 10 * SECOND)
    follower.cut = True
    follower.pause()
    cluster.world.run(14 * SECOND)
    leader_raft = cluster.leader.up.raft
    assert leader_raft is not None
    assert leader_raft.configuration.learners == ()
    follower.cut = False
    follower.resume()
    cluster.world.until(lambda: exited(follower), 10 * SECOND)
    assert exit_status(follower) == 1
    assert "before it became a voter: the leader's log says why" in exit_reason(follower)
    follower.start()
    cluster.world.until(lambda: voter(follower), 20 * SECOND)


def test_uncommitted_promotion_keeps_the_operator_command() -> None:
    """When the leader dies, only the learner has the configuration that promotes it."""
    cluster = formed()
    leader, (old, other) = cluster.leader, cluster.followers
    new = replacement_of(cluster, old)
    new.disk[REPLACE] = b"{}"
    new.start()
    cluster.world.until(lambda: leader.up.raft is not None and leader.up.raft.configuration.joint)
    old.drops = other.drops = lambda place, kind, _payload: (
        place == leader.spec.name and kind == PeerKind.RAFT
    )
    cluster.world.until(lambda: new.up.raft is not None and new.up.raft.configuration.joint)
    new.pause()  # It could win the election, and would then commit its promotion.
    leader.kill()
    old.drops = other.drops = lambda *_: False
    cluster.world.until(cluster.serving)
    new.resume()
    cluster.world.run(2 * SECOND)
    leader.start()
    cluster.world.until(lambda: exited(new))
    assert exit_status(new) == 1
    assert REPLACE in new.disk


@pytest.mark.parametrize("leads", [False, True])
def test_outgoing_voter_stays_until_its_removal_commits(*, leads: bool) -> None:
    """The leader fails before the final configuration reaches anyone, so the old majority is still needed."""
    cluster = formed()
    leader, (old, other) = cluster.leader, cluster.followers
    new = replacement_of(cluster, old)
    cluster.machines.append(new)
    gone = old.up.member
    new.start()

    def configuration(machine: Machine) -> Configuration:
        assert machine.up.raft is not None
        return machine.up.raft.configuration

    proposer = leader

    def is_final() -> bool:
        return proposer.node is None or gone not in configuration(proposer).members()

    new.drops = other.drops = lambda _place, kind, _payload: kind == PeerKind.RAFT and is_final()
    cluster.world.until(lambda: configuration(old).joint)
    if leads:
        proposer = old
        leader.kill()
        assert old.up.raft is not None
        old.call(partial(old.up.raft.campaign, cluster.world.now_ns))
    cluster.world.until(is_final)
    send_sigterm(cluster, old)
    cluster.world.run(100 * MS)
    if not leads:
        leader.kill()
    new.drops = other.drops = lambda *_: False
    cluster.world.until(lambda: cluster.serving() in ([new], [other]), 10 * SECOND)
    cluster.world.until(lambda: exited(old), 10 * SECOND)


def test_replaced_leader_does_not_transfer_to_a_stopping_voter() -> None:
    """Otherwise leadership bounces, and no term lasts long enough to approve the stop or start the change."""
    cluster = formed()
    old = cluster.leader
    leaving = cluster.followers[0]
    new = replacement_of(cluster, old)
    send_sigterm(cluster, leaving)
    new.start()
    cluster.world.run(10 * SECOND)
    assert exited(leaving)
    assert "stop approved" in exit_reason(leaving)
    assert sum(machine.logged("leading") for machine in cluster.machines) < 5


def reelect_during_replacement(cluster: VirtualCluster, old: Machine, new: Machine) -> None:
    """Add `new` as a learner, then make `old` the leader again before the swap."""
    new.start()
    cluster.world.until(lambda: cluster.serving() not in ([], [old]))
    leader = cluster.leader
    cluster.world.until(lambda: leader.up.raft is not None and leader.up.raft.configuration.learners)
    leader.call(lambda: leader.up.transfer(old.spec.name))
    cluster.world.until(lambda: cluster.serving() == [old])


def test_leader_awaiting_replacement_approves_stops() -> None:
    """Otherwise the replacement waits for a successor while the stops wait for the replacement."""
    cluster = formed()
    old = cluster.leader
    new = replacement_of(cluster, old)
    reelect_during_replacement(cluster, old, new)
    send_sigterm(cluster, *cluster.followers)
    cluster.world.until(lambda: any(exited(machine) for machine in cluster.machines), 5 * SECOND)
    (gone,) = filter(exited, cluster.machines)
    assert "stop approved" in exit_reason(gone)


def test_optional_stop_takes_no_approval_from_a_stopping_leader() -> None:
    """The leader counts itself as alive when all others want to stop, but it will stop anyway."""
    cluster = formed()
    former, leader = cluster.leader, cluster.followers[0]
    former.call(lambda: former.up.transfer(leader.spec.name))
    cluster.world.until(lambda: cluster.serving() == [leader])
    results: list[tuple[bool, str]] = []
    for follower in cluster.followers:
        follower.call(partial(follower.up.operations.leave, None, lambda *outcome: results.append(outcome)))
    cluster.world.run(100 * MS)
    send_sigterm(cluster, leader)
    cluster.world.run(30 * SECOND)
    assert [given for given, _ in results] == [False, False]
    assert any("the leader is stopping" in reason for _, reason in results)
    assert "stop approved" in exit_reason(leader)
    assert cluster.serving()


def test_optional_stop_does_not_delay_mandatory_stops() -> None:
    """An unused approval would count that voter as lost for ten seconds."""
    cluster = formed()
    leader, (asked, signalled) = cluster.leader, cluster.followers
    asked.call(lambda: asked.up.operations.leave(None, lambda *_: None))
    cluster.world.run(50 * MS)
    send_sigterm(cluster, signalled)
    cluster.world.run(50 * MS)
    send_sigterm(cluster, leader)
    cluster.world.until(lambda: exited(signalled), 2 * SECOND)
    assert "stop approved" in exit_reason(signalled)
    assert not exited(asked)


@pytest.mark.costly
@pytest.mark.parametrize("is_learner", [False, True], ids=["asking", "learner"])
def test_lost_node_rejoins_before_a_leader_without_successor_is_replaced(
    is_learner: bool,
) -> None:
    """Only the lost node's new process can become the successor."""
    cluster = formed()
    old, (lost, other) = cluster.leader, cluster.followers
    new = replacement_of(cluster, old)
    if is_learner:
        reelect_during_replacement(cluster, old, new)
    lost.kill()
    send_sigterm(cluster, other)
    if not is_learner:
        new.start()
    cluster.world.run(2 * SECOND)
    send_sigterm(cluster, old)
    cluster.world.run(old.up.settings.stop_wait_ns - REJOIN_NS + 500 * MS)
    lost.start()
    cluster.world.until(lambda: exited(old) or exited(other), 10 * SECOND)
    assert all("without" not in exit_reason(machine) for machine in (old, other) if exited(machine))
    assert lost.up.raft is not None
    assert lost.up.raft.committed_configuration.is_voter(lost.up.raft.me)
