"""Raft thesis, section 9.6 (PreVote) and 4.2.3 (disruptive servers); field reports F060, F061, F064."""

import pytest

from tests.server.raft.driver import A, B, C, Driver, commands, leader, only
from ticketing.common.units import MS
from ticketing.server.raft.election import Role
from ticketing.server.raft.messages import PreVoteAnswer, PreVoteRequest, VoteAnswer, VoteRequest


def test_9_6_timeout_starts_a_pre_vote_without_raising_the_term() -> None:
    driver = Driver()
    messages = driver.time_out()
    assert messages == [(member, PreVoteRequest(1, 1, 1)) for member in (B, C)]
    assert (driver.raft.role, driver.raft.term, driver.raft.vote) == (Role.PRE_CANDIDATE, 1, None)


def test_9_6_the_term_rises_once_a_majority_would_vote() -> None:
    driver = Driver()
    driver.time_out()
    driver.receive(B, PreVoteAnswer(1, 2, granted=True))
    assert (driver.raft.role, driver.raft.term) == (Role.CANDIDATE, 2)


def test_9_6_pre_vote_request_changes_no_state() -> None:
    driver = Driver()
    shown = driver.raft.reported_state(), driver.raft.next_deadline_ns
    assert driver.pre_vote(B, 1, (1, 1))
    assert driver.pre_vote(C, 1, (1, 1)), "a pre-vote is no vote: both may have it"
    assert (driver.raft.reported_state(), driver.raft.next_deadline_ns) == shown


def test_9_6_receiver_does_not_adopt_the_term_of_a_pre_candidate() -> None:
    driver = Driver()
    assert driver.pre_vote(B, 7, (1, 1))
    assert driver.raft.term == 1


@pytest.mark.parametrize(
    ("term", "last", "granted"),
    [
        (2, (3, 2), True),
        (5, (3, 2), True),
        (1, (3, 2), False),
        (2, (2, 2), False),
        (5, (9, 1), False),
    ],
)
def test_9_6_pre_vote_is_granted_if_a_vote_would_be(term: int, last: tuple[int, int], granted: bool) -> None:
    driver = Driver()
    driver.append(B, 2, (1, 1), commands(2, 2))
    driver.wait(1_000 * MS)
    assert driver.pre_vote(C, term, last) is granted


def test_9_6_pre_candidate_adopts_the_term_of_a_refusal() -> None:
    """Otherwise a pre-candidate with an old term could never catch up."""
    asked = Driver(term=4)
    answer = asked.exchange(B, PreVoteRequest(1, 1, 1))
    assert answer == PreVoteAnswer(4, 2, granted=False)
    driver = Driver(me=B)
    driver.time_out()
    driver.receive(A, answer)
    assert (driver.raft.role, driver.raft.term) == (Role.FOLLOWER, 4)


def test_9_6_granting_a_pre_vote_does_not_raise_the_term() -> None:
    driver = Driver()
    driver.time_out()
    driver.receive(C, PreVoteAnswer(1, 2, granted=False))
    assert driver.raft.term == 1


def test_9_6_rejected_pre_candidate_waits_again() -> None:
    driver = Driver()
    driver.time_out()
    driver.receive(B, PreVoteAnswer(1, 2, granted=False), PreVoteAnswer(1, 2, granted=False))
    assert driver.has_role(Role.PRE_CANDIDATE)
    driver.receive(C, PreVoteAnswer(1, 2, granted=False))
    assert driver.has_role(Role.FOLLOWER)
    assert driver.raft.next_deadline_ns > driver.now + 400 * MS


def test_4_2_3_no_vote_and_no_new_term_while_the_leader_is_heard() -> None:
    driver = Driver()
    driver.append(B, 2, (1, 1))
    driver.now += 399 * MS
    assert not driver.pre_vote(C, 2, (5, 2))
    assert not driver.vote(C, 9, (5, 2))
    assert (driver.raft.term, driver.raft.leader) == (2, B)
    driver.now += 1 * MS
    assert driver.pre_vote(C, 2, (5, 2))
    assert driver.vote(C, 9, (5, 2))


def test_4_2_3_a_leader_gives_no_vote_while_it_leads() -> None:
    driver = leader()
    driver.now += 700 * MS
    assert not driver.pre_vote(C, 2, (5, 2))
    assert not driver.vote(C, 9, (5, 2))
    assert (driver.raft.role, driver.raft.term) == (Role.LEADER, 2)


def test_4_2_3_lease_refusal_carries_the_current_term() -> None:
    driver = leader()
    assert driver.exchange(C, VoteRequest(9, 5, 2, False)) == VoteAnswer(2, granted=False)


def test_f060_a_pre_candidate_remembers_no_leader() -> None:
    """Otherwise two members that had both lost their leader would refuse each other."""
    driver = Driver()
    driver.append(B, 2, (1, 1))
    driver.time_out()
    assert driver.raft.leader is None
    assert driver.pre_vote(C, 2, (1, 1))


def test_f060_follower_forgets_a_leader_that_has_exited() -> None:
    driver = Driver()
    driver.append(B, 2, (1, 1))
    driver.raft.leader_gone(driver.now)
    driver.flush()
    assert driver.output.role_changed
    assert driver.pre_vote(C, 2, (1, 1))


def test_a_crashed_leader_is_replaced_in_a_fraction_of_the_timeout() -> None:
    waits = []
    for seed in range(200):
        driver = Driver(seed=seed)
        driver.append(B, 2, (1, 1))
        driver.raft.leader_gone(driver.now)
        waits.append(driver.raft.next_deadline_ns - driver.now)
        assert only(PreVoteRequest, driver.time_out())
    assert min(waits) > 0
    assert max(waits) <= 100 * MS
    assert max(waits) - min(waits) > 80 * MS


def test_leader_gone_is_ignored_without_a_leader_to_follow() -> None:
    driver = leader()
    driver.raft.leader_gone(driver.now)
    assert driver.has_role(Role.LEADER)
    driver = Driver()
    before = driver.raft.next_deadline_ns
    driver.raft.leader_gone(driver.now)
    assert driver.raft.next_deadline_ns == before


def test_f061_isolated_member_never_raises_its_term() -> None:
    driver = Driver()
    driver.append(B, 2, (1, 1))
    messages = driver.wait(120_000 * MS)
    assert len(only(PreVoteRequest, messages)) > 200
    assert only(VoteRequest, messages) == []
    assert driver.raft.term == 2
    driver.append(B, 2, (1, 1))
    assert (driver.raft.role, driver.raft.leader) == (Role.FOLLOWER, B)
