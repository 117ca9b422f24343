"""Processes that stop, start again, are replaced, and are told so (spec 9)."""

from __future__ import annotations

from functools import partial

import msgspec
import pytest

from tests.node.fake_shell import OWNER, Cluster, Machine, formed
from ticketing.node.membership.coordinator import REJOIN_NS
from ticketing.node.membership.messages import JoinAccepted, encode
from ticketing.node.membership.stop_approval import STAYED_NS
from ticketing.node.peers.framing import PeerKind, encode_frame
from ticketing.node.settings import NodeSpec, OperatorCommand
from ticketing.node.state_files import REPLACE
from ticketing.protocol import frames
from ticketing.raft.types import Configuration
from ticketing.units import MS, SECOND


def voter(machine: Machine) -> bool:
    raft = machine.up.raft
    return raft is not None and raft.configuration.is_voter(raft.me) and not raft.configuration.joint


def ended(machine: Machine) -> bool:
    return machine.node is None


def status(machine: Machine) -> int:
    assert machine.stopped is not None
    return machine.stopped[0]


def why(machine: Machine) -> str:
    assert machine.stopped is not None
    return machine.stopped[1]


def stopping(cluster: Cluster, *machines: Machine) -> None:
    for machine in machines:
        machine.call(machine.up.begin_stop)
    cluster.world.run(0)


# --- stopping


def test_an_answer_that_lay_unread_while_the_leader_stood_still_is_no_sign_of_life() -> None:
    """Its sender has died since: with leave for the other follower the leader would be alone."""
    cluster = formed()
    leader, (leaving, dying) = cluster.leader, cluster.followers
    client = cluster.connect(leader)
    client.send(frames.encode_q(0, 10, OWNER + 1, b"k"))
    cluster.world.run(MS + MS // 2)
    leader.pause()
    cluster.world.run(3 * MS)
    dying.cut = True  # its machine loses power: connections stand
    stopping(cluster, leaving)
    cluster.world.run(1_500 * MS)
    leader.resume()
    cluster.world.run(5 * SECOND)
    assert not ended(leaving)
    assert not leader.logged(f"leave to stop given to {leaving.place.name}")


def test_a_leader_that_stops_gives_its_lead_away_asks_for_leave_and_ends_with_status_0() -> None:
    cluster = formed()
    leader = cluster.leader
    client = cluster.connect(leader)
    holder = cluster.connect(leader)
    cluster.ask(holder, frames.encode_q(0, 200, OWNER + 1, b"k"), b"G")
    client.send(frames.encode_q(99, 5, OWNER + 2, b"k"))
    cluster.world.run(5 * MS)
    stopping(cluster, leader)
    cluster.world.until(lambda: leader.node is None, 5 * SECOND)
    cluster.world.run(5 * MS)
    assert status(leader) == 0
    assert "leave was given" in why(leader)
    assert client.word()[0] == "V"
    assert client.word()[-1] == "E"
    assert cluster.serving() != []


def test_a_node_that_stops_accepts_no_new_session() -> None:
    cluster = formed()
    follower = cluster.followers[0]
    halfway = follower.connect()
    cluster.world.run(0)
    stopping(cluster, follower)
    late = follower.connect()
    cluster.world.run(20 * MS)
    assert late.handshake.outcome == "shutting_down"
    assert halfway.handshake.outcome == "shutting_down"


def test_two_voters_that_stop_at_once_do_not_hand_the_lead_to_each_other() -> None:
    cluster = formed()
    leader, (other, stays) = cluster.leader, cluster.followers
    stopping(cluster, leader, other)
    cluster.world.run(5 * SECOND)
    assert cluster.serving() == [stays]
    left = [machine for machine in (leader, other) if machine.node is None]
    assert len(left) == 1  # the second one waits until the place of the first is filled
    left[0].start()
    cluster.world.until(lambda: voter(left[0]), 20 * SECOND)
    second = other if left[0] is leader else leader
    cluster.world.until(lambda: second.node is None, 10 * SECOND)
    assert "leave was given" in why(second)


@pytest.mark.parametrize("apart_ns", [0, 300 * MS])
def test_all_voters_that_are_told_to_start_anew_at_once_go_one_after_the_other(apart_ns: int) -> None:
    """Whoever leads finds nobody to give the lead to: it lets another one go first."""
    cluster = formed()
    client = cluster.connect(cluster.leader)
    token = cluster.ask(client, frames.encode_q(0, 200, OWNER + 1, b"k"), b"G")[1]
    former = [machine.up.incarnation for machine in cluster.machines]
    for machine in (cluster.leader, *cluster.followers):
        stopping(cluster, machine)
        cluster.world.run(apart_ns)
    for _ in range(20):
        cluster.world.run(SECOND)
        for machine in filter(ended, cluster.machines):
            assert "leave was given" in why(machine)
            machine.start()
    assert all(machine.up.incarnation not in former for machine in cluster.machines)
    cluster.settle()
    assert cluster.leader.up.state is not None
    assert cluster.leader.up.state.table.held[b"k"].token == token


def test_the_last_majority_gets_no_leave_and_says_what_stopping_may_have_done() -> None:
    cluster = formed()
    leader, (follower, dead) = cluster.leader, cluster.followers
    dead.kill()
    cluster.world.run(2 * SECOND)
    stopping(cluster, follower)
    cluster.world.run(24 * SECOND)
    assert not ended(follower)
    cluster.world.run(2 * SECOND)
    assert ended(follower)
    assert "may have ended the domain" in why(follower)
    assert not ended(leader)


def test_a_leave_that_comes_when_its_voter_has_decided_to_stay_is_void() -> None:
    """An operator's word waits for some seconds; the last ask for leave was under way for longer."""
    cluster = formed()
    leader, (stays, third) = cluster.leader, cluster.followers
    third.kill()
    cluster.world.run(2 * SECOND)
    late: list[bytes] = []

    def under_way(place: str, kind: int, payload: bytes) -> bool:
        if place == stays.place.name and kind == PeerKind.LEAVE:
            late.append(payload)
        return bool(late)

    told: list[bool] = []
    stays.call(lambda: stays.up.operations.leave(None, lambda given, _why: told.append(given)))
    leader.drops = lambda *frame: frame[1] == PeerKind.LEAVE and under_way(*frame)
    cluster.world.until(lambda: told)
    assert told == [False]
    third.start()
    cluster.world.until(lambda: voter(third))
    cluster.world.run(2 * SECOND)
    link = next(link for link in leader.links if link.inbound and link.logic.peer.place == stays.place.name)
    leader.call(lambda: leader.up.link_data(link, encode_frame(PeerKind.LEAVE, late[-1])))
    cluster.world.run(SECOND)
    assert leader.logged(f"leave to stop given to {stays.place.name}") == 1
    assert not leader.up.operations.can_stop(third.place.name)["can_stop"]
    cluster.world.run(STAYED_NS)
    assert leader.up.operations.can_stop(third.place.name)["can_stop"]
    third.kill()
    cluster.world.run(2 * SECOND)
    stopping(cluster, stays)
    cluster.world.run(2 * SECOND)
    assert not ended(stays)


def test_a_second_word_stops_at_once() -> None:
    cluster = formed()
    follower = cluster.followers[0]
    stopping(cluster, follower)
    stopping(cluster, follower)
    assert ended(follower)
    assert status(follower) == 0


def test_answers_that_may_not_leave_do_not_leave_because_the_process_stops() -> None:
    cluster = formed()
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
    assert client.word() == "E"


# --- coming back


def test_a_machine_that_lost_its_power_takes_its_place_again_soon_after_it_is_back() -> None:
    cluster = formed()
    follower = cluster.followers[0]
    follower.cut = True
    follower.kill()
    cluster.world.run(2 * SECOND)
    follower.cut = False
    follower.start()
    cluster.world.until(lambda: voter(follower), 8 * SECOND)


def test_every_place_can_be_restarted_one_after_the_other_and_locks_outlive_it() -> None:
    cluster = formed()
    client = cluster.connect(cluster.leader)
    token = cluster.ask(client, frames.encode_q(0, 200, OWNER + 1, b"k"), b"G")[1]
    for machine in cluster.machines:
        stopping(cluster, machine)
        cluster.world.until(lambda machine=machine: machine.node is None, 10 * SECOND)  # type: ignore[misc]
        assert "leave was given" in why(machine)
        machine.start()
        cluster.world.until(lambda machine=machine: voter(machine), 20 * SECOND)  # type: ignore[misc]
        cluster.settle()
    for machine in cluster.machines:
        assert machine.up.state is not None
        assert machine.up.state.table.held[b"k"].token == token
    late = cluster.connect(cluster.leader)
    assert cluster.ask(late, frames.encode_release(token, b"k"), b"RN")[0] == frames.RELEASED


def test_a_process_that_is_told_not_to_rejoin_takes_part_in_nothing() -> None:
    cluster = formed()
    follower = cluster.followers[0]
    follower.kill()
    follower.settings = msgspec.structs.replace(follower.settings, rejoin=False)
    node = follower.start()
    cluster.world.run(0)
    assert status(follower) == 2
    assert not node.peers.missing()


def test_a_process_that_was_replaced_while_it_stood_still_stops_with_status_12() -> None:
    cluster = formed()
    old = cluster.followers[0]
    old.pause()
    old.cut = True
    cluster.world.run(5 * SECOND)
    # Another process of the same place, somewhere else on the same addresses.
    new = Machine(cluster.world, msgspec.structs.replace(old.settings, permit=""), 77)
    new.start()
    cluster.world.until(lambda: voter(new), 30 * SECOND)
    assert not ended(old)
    old.cut = False
    old.resume()
    cluster.world.run(10 * SECOND)
    assert ended(old)
    assert status(old) == 12
    assert voter(new)


@pytest.mark.parametrize("times", [1, 2])
def test_a_process_that_is_taken_in_records_it_before_it_acts(times: int) -> None:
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
        follower.up.incarnation, follower.place.name, 4, domain.domain_id, domain.first_token, 0
    )
    link = next(
        link
        for link in follower.links
        if link.inbound and link.logic.peer is not None and link.logic.peer.place == leader.place.name
    )
    frame = encode_frame(PeerKind.MEMBERSHIP, encode(taken))
    follower.call(lambda: follower.up.link_data(link, frame * times))
    cluster.world.run(300 * MS)
    assert follower.up.raft is None
    assert 'node_id":"4' not in follower.disk["record.json"].decode()
    cluster.world.until(lambda: voter(follower), 20 * SECOND)
    assert msgspec.json.decode(follower.disk["record.json"])["node_id"] == "4"


# --- clocks


def test_a_leader_whose_own_clock_is_outside_gives_its_lead_to_a_voter_inside() -> None:
    cluster = formed()
    leader = cluster.leader
    cluster.world.run(2 * SECOND)
    leader.wall_offset_ns = 2 * SECOND
    cluster.world.until(lambda: cluster.serving() not in ([], [leader]), 10 * SECOND)
    cluster.settle()
    client = cluster.connect(cluster.leader)
    assert cluster.ask(client, frames.encode_q(0, 5, OWNER + 1, b"k"), b"GB")[0] == frames.GRANTED_WAITED


def test_while_the_gate_is_closed_nothing_is_granted_and_releases_go_on() -> None:
    cluster = formed()
    leader = cluster.leader
    client = cluster.connect(leader)
    token = cluster.ask(client, frames.encode_q(0, 200, OWNER + 1, b"k"), b"G")[1]
    for number, machine in enumerate(cluster.machines):
        machine.wall_offset_ns = number * 2 * SECOND
    cluster.world.run(2 * SECOND)
    client = cluster.connect(cluster.leader)
    assert cluster.ask(client, frames.encode_q(0, 5, OWNER + 2, b"x"), b"GBTV")[0] == frames.BUSY
    client.send(frames.encode_q(50, 5, OWNER + 3, b"k"))
    assert cluster.ask(client, frames.encode_release(token, b"k"), b"RN")[0] == frames.RELEASED
    cluster.world.run(3 * SECOND)
    assert client.said(frames.GRANTED_WAITED) == []
    for machine in cluster.machines:
        machine.wall_offset_ns = 0
    cluster.world.until(lambda: client.said(frames.GRANTED_WAITED), 5 * SECOND)


# --- replacing


def replacement_of(cluster: Cluster, old: Machine) -> Machine:
    """A process for the place of `old` at other addresses, prepared by an operator's command."""
    name = old.place.name
    places = tuple(
        NodeSpec(name, f"{name}2:5225", f"{name}2:6225", f"{name}2:7225") if place.name == name else place
        for place in old.settings.places
    )
    settings = msgspec.structs.replace(
        old.settings, places=places, permit="", operator_command=OperatorCommand(command_id="move-1")
    )
    return Machine(cluster.world, settings, 99)


def test_a_leader_that_is_to_be_replaced_gives_its_lead_away_first_and_its_process_ends_with_12() -> None:
    cluster = formed()
    old = cluster.leader
    client = cluster.connect(old)
    token = cluster.ask(client, frames.encode_q(0, 200, OWNER + 1, b"k"), b"G")[1]
    new = replacement_of(cluster, old)
    new.start()
    cluster.world.until(lambda: voter(new), 20 * SECOND)
    cluster.world.run(SECOND)
    assert ended(old)
    assert status(old) == 12
    cluster.machines[cluster.machines.index(old)] = new
    cluster.settle()
    assert new.up.state is not None
    assert new.up.state.table.held[b"k"].token == token
    late = cluster.connect(cluster.leader)
    assert cluster.ask(late, frames.encode_release(token, b"k"), b"RN")[0] == frames.RELEASED
    assert all(machine.up.peers.missing() == [] for machine in cluster.machines if machine is new)


def test_a_member_that_did_not_hear_of_its_removal_is_told_when_it_speaks() -> None:
    cluster = formed()
    old = cluster.followers[0]
    new = replacement_of(cluster, old)
    deaf_until_ns = cluster.world.now_ns + 10 * SECOND
    old.drops = lambda _place, kind, _payload: (
        kind in (PeerKind.MEMBERSHIP, PeerKind.RAFT) and cluster.world.now_ns < deaf_until_ns
    )
    new.start()
    cluster.world.until(lambda: voter(new), 9 * SECOND)
    cluster.world.until(lambda: ended(old), 20 * SECOND)
    assert status(old) == 12


def test_a_learner_that_is_given_up_ends_with_a_failure_and_its_next_process_is_taken() -> None:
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
    cluster.world.until(lambda: ended(follower), 10 * SECOND)
    assert status(follower) == 1
    follower.start()
    cluster.world.until(lambda: voter(follower), 20 * SECOND)


def test_a_learner_whose_swap_was_never_committed_is_started_again_with_the_operators_command() -> None:
    """Only it has the configuration in which it is a voter when the leader dies."""
    cluster = formed()
    leader, (old, other) = cluster.leader, cluster.followers
    new = replacement_of(cluster, old)
    new.disk[REPLACE] = b"{}"
    new.start()
    cluster.world.until(lambda: leader.up.raft is not None and leader.up.raft.configuration.joint)
    old.drops = other.drops = lambda place, kind, _payload: (
        place == leader.place.name and kind == PeerKind.RAFT
    )
    cluster.world.until(lambda: new.up.raft is not None and new.up.raft.configuration.joint)
    leader.kill()
    old.drops = other.drops = lambda *_: False
    cluster.world.run(2 * SECOND)
    leader.start()
    cluster.world.until(lambda: ended(new))
    assert status(new) == 1
    assert REPLACE in new.disk


@pytest.mark.parametrize("leads", [False, True])
def test_a_voter_that_is_being_replaced_is_let_go_once_that_is_committed_and_not_before(
    *, leads: bool
) -> None:
    """The final configuration has reached nobody when its leader is lost: the others need the former majority."""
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
    stopping(cluster, old)
    cluster.world.run(100 * MS)
    if not leads:
        leader.kill()
    new.drops = other.drops = lambda *_: False
    cluster.world.until(lambda: cluster.serving() in ([new], [other]), 10 * SECOND)
    cluster.world.until(lambda: ended(old), 10 * SECOND)


def test_the_lead_of_a_place_that_is_to_be_filled_anew_goes_to_nobody_who_wants_to_stop() -> None:
    """It came back at once, again and again: no leader led for long enough to give leave, or to begin the change."""
    cluster = formed()
    old = cluster.leader
    leaving = cluster.followers[0]
    new = replacement_of(cluster, old)
    stopping(cluster, leaving)
    new.start()
    cluster.world.run(10 * SECOND)
    assert ended(leaving)
    assert "leave was given" in why(leaving)
    assert sum(machine.logged("leading") for machine in cluster.machines) < 5


def leads_beside_its_learner(cluster: Cluster, old: Machine, new: Machine) -> None:
    """`new` is taken in for the place of `old`, which gets its lead back before the swap."""
    new.start()
    cluster.world.until(lambda: cluster.serving() not in ([], [old]))
    leader = cluster.leader
    cluster.world.until(lambda: leader.up.raft is not None and leader.up.raft.configuration.learners)
    leader.call(lambda: leader.up.transfer(old.place.name))
    cluster.world.until(lambda: cluster.serving() == [old])


def test_a_leader_that_is_to_be_replaced_lets_others_go_where_they_want_to_stop() -> None:
    """None of them can take the lead, which the change waits for: and they waited for the end of the change."""
    cluster = formed()
    old = cluster.leader
    new = replacement_of(cluster, old)
    leads_beside_its_learner(cluster, old, new)
    stopping(cluster, *cluster.followers)
    cluster.world.until(lambda: any(ended(machine) for machine in cluster.machines), 5 * SECOND)
    (gone,) = filter(ended, cluster.machines)
    assert "leave was given" in why(gone)


def test_who_may_stay_takes_no_leave_from_a_leader_that_has_to_stop() -> None:
    """That leader counts itself as living where all others want to stop. It stops all the same."""
    cluster = formed()
    former, leader = cluster.leader, cluster.followers[0]
    former.call(lambda: former.up.transfer(leader.place.name))
    cluster.world.until(lambda: cluster.serving() == [leader])
    told: list[tuple[bool, str]] = []
    for follower in cluster.followers:
        follower.call(partial(follower.up.operations.leave, None, lambda *outcome: told.append(outcome)))
    cluster.world.run(100 * MS)
    stopping(cluster, leader)
    cluster.world.run(30 * SECOND)
    assert [given for given, _ in told] == [False, False]
    assert any("the leader is stopping" in reason for _, reason in told)
    assert "leave was given" in why(leader)
    assert cluster.serving()


def test_who_may_stay_keeps_nobody_waiting_who_has_to_stop_together_with_the_leader() -> None:
    """A leave that it asked for and did not take would count it as lost for ten seconds."""
    cluster = formed()
    leader, (asked, told_to) = cluster.leader, cluster.followers
    asked.call(lambda: asked.up.operations.leave(None, lambda *_: None))
    cluster.world.run(50 * MS)
    stopping(cluster, told_to)
    cluster.world.run(50 * MS)
    stopping(cluster, leader)
    cluster.world.until(lambda: ended(told_to), 2 * SECOND)
    assert "leave was given" in why(told_to)
    assert not ended(asked)


@pytest.mark.parametrize("taken_in", [False, True], ids=["asking", "learner"])
def test_a_replacement_of_a_leader_that_nobody_can_follow_lets_a_lost_place_be_filled_first(
    taken_in: bool,
) -> None:
    """Only whoever fills the lost place can take the lead, which that replacement waits for."""
    cluster = formed()
    old, (lost, other) = cluster.leader, cluster.followers
    new = replacement_of(cluster, old)
    if taken_in:
        leads_beside_its_learner(cluster, old, new)
    lost.kill()
    stopping(cluster, other)
    if not taken_in:
        new.start()
    cluster.world.run(2 * SECOND)
    stopping(cluster, old)
    cluster.world.run(old.up.settings.stop_wait_ns - REJOIN_NS + 500 * MS)
    lost.start()
    cluster.world.until(lambda: ended(old) or ended(other), 10 * SECOND)
    assert all("without leave" not in why(machine) for machine in (old, other) if ended(machine))
    assert lost.up.raft is not None
    assert lost.up.raft.committed_configuration.is_voter(lost.up.raft.me)
