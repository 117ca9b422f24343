"""Member identity: other incarnations, unknown senders and rolled-back processes."""

from tests.server.raft.driver import FIVE, THREE, A, B, C, D, Driver, E, change, commands, leader, only
from ticketing.common.units import MS
from ticketing.server.raft.membership import with_learner
from ticketing.server.raft.messages import AppendEntries, AppendRefusal, AppendReply, VoteRequest
from ticketing.server.raft.types import Configuration, Member

B_AGAIN = Member(B.node_id, 777)
A_AGAIN = Member(A.node_id, 777)


def current_round(driver: Driver) -> int:
    lead = driver.raft._election.leader_state
    assert lead is not None
    return lead.replication.round


def test_another_incarnation_of_a_known_node_is_refused_and_counted() -> None:
    driver = Driver()
    assert driver.receive(B_AGAIN, VoteRequest(9, 9, 9, True)) == []
    assert driver.receive(B_AGAIN, AppendEntries(9, 1, 1, 1, 1, commands(9))) == []
    assert (driver.raft.term, driver.raft.leader, driver.raft.refused_incarnations) == (1, None, 2)


def test_another_incarnation_of_our_own_id_is_refused() -> None:
    driver = Driver()
    assert driver.receive(A_AGAIN, VoteRequest(9, 9, 9, True)) == []
    assert driver.receive(A, VoteRequest(9, 9, 9, True)) == []
    assert driver.raft.refused_incarnations == 2
    blank = Driver(me=D, base=Configuration((A, B, C)))
    assert blank.receive(Member(D.node_id, 1), VoteRequest(9, 9, 9, True)) == []


def test_restarted_voter_cannot_acknowledge_under_its_old_id() -> None:
    driver = leader()
    driver.propose(b"x")
    driver.receive(B_AGAIN, AppendReply(2, 1, 3, 3))
    assert driver.raft.commit_index == 2


def test_node_id_is_bound_only_once_its_configuration_commits() -> None:
    """Until then its entry may be truncated elsewhere, and another process be given its number."""
    driver = Driver()
    other = Member(D.node_id, 777)
    driver.append(B, 3, (1, 1), [change(3, with_learner(THREE, D))])
    assert driver.vote(other, 4, (9, 9), transfer=True)
    driver.append(B, 5, (2, 3), commit=2)
    assert driver.receive(other, VoteRequest(9, 9, 9, True)) == []


def test_sender_outside_the_configuration_is_handled() -> None:
    driver = Driver()
    assert driver.append(E, 4, (1, 1), commands(4)) == AppendReply(4, 1, 2, 2)
    assert driver.raft.leader == E


# --- rolled back: a shorter log than acknowledged, on one link within one term


def test_member_that_loses_acknowledged_entries_is_reported_and_ignored() -> None:
    driver = leader()
    driver.propose(b"x", b"y")
    driver.acknowledge(B, C)
    driver.wait(50 * MS)
    driver.receive(B, AppendRefusal(2, current_round(driver), 4, last_index=3, hint_index=3, hint_term=2))
    assert driver.output.rolled_back == [B]
    driver.propose(b"z")
    driver.receive(B, AppendReply(2, current_round(driver), 5, 5))
    assert driver.raft.commit_index == 4
    assert driver.raft.transfer(B, driver.now) == "rolled_back"
    assert {member for member, _ in only(AppendEntries, driver.wait(100 * MS))} == {C}
    driver.raft.after_stall(100 * MS, driver.now)
    view = driver.raft.progress(B)
    assert view is not None
    assert (view.rolled_back, view.heard_ns) == (True, 0)


def test_response_to_an_earlier_round_proves_no_rollback() -> None:
    """It may have been written before the acknowledgement and overtaken by it."""
    driver = leader()
    driver.propose(b"x")
    driver.acknowledge(B, C)
    driver.receive(B, AppendRefusal(2, current_round(driver), 3, last_index=2, hint_index=2, hint_term=2))
    assert driver.output.rolled_back == []


def test_shorter_log_on_a_new_link_is_repaired_and_not_counted() -> None:
    driver = leader(FIVE)
    driver.propose(b"x", b"y")
    driver.acknowledge(B, match=4)
    driver.raft.link_down(B, driver.now)
    driver.raft.link_up(B, driver.now)
    driver.wait(50 * MS)
    messages = driver.receive(
        B, AppendRefusal(2, current_round(driver), 4, last_index=3, hint_index=3, hint_term=2)
    )
    assert driver.output.rolled_back == []
    assert [(m.prev_index, len(m.entries)) for member, m in only(AppendEntries, messages)] == [(3, 1)]
    driver.acknowledge(C, match=4)
    assert driver.raft.commit_index == 2, "A and C are two of five"


def test_shorter_log_in_another_term_is_no_rollback() -> None:
    driver = leader()
    driver.propose(b"x")
    driver.acknowledge(B, C)
    driver.receive(C, AppendEntries(3, 1, 3, 2, 3, []))
    driver.become_leader()
    driver.wait(50 * MS)
    driver.receive(B, AppendRefusal(4, current_round(driver), 3, last_index=2, hint_index=2, hint_term=2))
    assert driver.output.rolled_back == []


def test_longer_or_equal_log_is_no_rollback() -> None:
    driver = leader()
    driver.propose(b"x")
    driver.acknowledge(B, C)
    driver.wait(50 * MS)
    driver.receive(B, AppendReply(2, current_round(driver), 2, last_index=3))
    driver.receive(C, AppendReply(2, current_round(driver), 2, last_index=9))
    assert driver.output.rolled_back == []
