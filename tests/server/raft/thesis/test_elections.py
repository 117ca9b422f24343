"""Raft thesis, section 3.3 (terms), 3.4 (elections) and 3.6.1 (who may be elected)."""

import pytest

from tests.server.raft.driver import FIVE, THREE, A, B, C, D, Driver, E, commands, leader, only
from ticketing.common.units import MS
from ticketing.server.raft.core import Raft
from ticketing.server.raft.election import Role
from ticketing.server.raft.messages import (
    AppendEntries,
    AppendReply,
    PreVoteAnswer,
    StaleTerm,
    VoteAnswer,
    VoteRequest,
)
from ticketing.server.raft.types import BLANK, Configuration, RaftSettings


def test_3_3_a_later_term_makes_a_leader_a_follower() -> None:
    driver = leader()
    driver.receive(B, AppendReply(driver.raft.term + 3, 1, 0, 0))
    assert driver.raft.role is Role.FOLLOWER
    assert driver.raft.term == 5
    assert driver.raft.leader is None
    assert driver.raft.vote is None
    assert driver.output.role_changed


def test_3_3_a_candidate_that_hears_a_later_term_becomes_a_follower() -> None:
    driver = Driver()
    driver.campaign()
    driver.receive(B, VoteAnswer(9, granted=False))
    assert (driver.raft.role, driver.raft.term) == (Role.FOLLOWER, 9)


def test_3_3_a_leader_of_an_earlier_term_is_told_the_term() -> None:
    driver = Driver(term=5)
    assert driver.exchange(B, AppendEntries(4, 1, 1, 1, 0, [])) == StaleTerm(5)
    assert driver.raft.leader is None


def test_3_3_responses_of_an_earlier_term_are_ignored() -> None:
    driver = leader()
    before = driver.raft.commit_index
    assert driver.receive(B, AppendReply(1, 9, 2, 2), VoteAnswer(1, granted=True)) == []
    assert driver.raft.commit_index == before


def test_3_4_member_starts_as_a_follower() -> None:
    driver = Driver()
    assert driver.raft.role is Role.FOLLOWER
    assert driver.wait(400 * MS) == []


def test_3_4_each_timeout_is_drawn_between_400_and_800_ms() -> None:
    driver = Driver()
    waits = []
    for _ in range(300):
        driver.append(B, 2, (1, 1))
        waits.append(driver.raft.next_deadline_ns - driver.now)
    assert min(waits) > 400 * MS
    assert max(waits) <= 800 * MS
    assert len(set(waits)) > 290
    assert max(waits) - min(waits) > 390 * MS


def test_3_4_heartbeats_keep_a_follower_waiting() -> None:
    driver = Driver()
    for _ in range(100):
        driver.append(B, 2, (1, 1))
        assert driver.wait(50 * MS) == []
    assert driver.raft.role is Role.FOLLOWER


def test_3_4_a_candidate_votes_for_itself_in_the_next_term_and_asks_the_others() -> None:
    driver = Driver()
    messages = driver.campaign()
    assert (driver.raft.term, driver.raft.vote) == (2, A)
    assert messages == [(member, VoteRequest(2, 1, 1, False)) for member in (B, C)]


@pytest.mark.parametrize(
    ("configuration", "votes", "wins"),
    [
        (THREE, [B], True),
        (THREE, [], False),
        (FIVE, [B], False),
        (FIVE, [B, E], True),
    ],
)
def test_3_4_a_majority_of_the_votes_makes_a_leader(
    configuration: Configuration, votes: list[tuple[int, int]], wins: bool
) -> None:
    driver = Driver(base=configuration)
    driver.campaign()
    for voter in (B, C, D, E):
        if voter in votes:
            driver.receive(voter, VoteAnswer(2, granted=True))
    assert (driver.raft.role is Role.LEADER) is wins


def test_3_4_duplicate_vote_counts_once() -> None:
    driver = Driver(base=FIVE)
    driver.campaign()
    driver.receive(B, VoteAnswer(2, granted=True), VoteAnswer(2, granted=True))
    assert driver.raft.role is Role.CANDIDATE


def test_3_4_votes_of_non_voters_are_ignored() -> None:
    driver = Driver(base=Configuration((A, B, C), learners=(D,)))
    driver.campaign()
    driver.receive(D, VoteAnswer(2, granted=True))
    driver.receive(E, VoteAnswer(2, granted=True))
    assert driver.raft.role is Role.CANDIDATE


def test_3_4_votes_of_an_earlier_election_do_not_count() -> None:
    driver = Driver()
    driver.campaign()
    driver.campaign()
    driver.receive(B, VoteAnswer(2, granted=True))
    assert (driver.raft.role, driver.raft.term) == (Role.CANDIDATE, 3)


def test_3_4_a_candidate_without_a_majority_starts_over_in_time() -> None:
    driver = Driver()
    driver.campaign()
    deadline = driver.raft.next_deadline_ns
    assert 400 * MS < deadline - driver.now <= 800 * MS
    driver.campaign()
    assert driver.raft.term == 3


def test_3_4_a_candidate_that_hears_the_leader_of_its_term_follows_it() -> None:
    driver = Driver()
    driver.campaign()
    driver.append(B, 2, (1, 1))
    assert (driver.raft.role, driver.raft.leader, driver.raft.vote) == (Role.FOLLOWER, B, A)


def test_3_4_a_refused_candidate_stands_down_as_soon_as_it_cannot_win() -> None:
    driver = Driver()
    driver.campaign()
    driver.receive(B, VoteAnswer(2, granted=False))
    assert driver.has_role(Role.CANDIDATE)
    driver.receive(C, VoteAnswer(2, granted=False))
    assert driver.has_role(Role.FOLLOWER)


def test_3_4_one_vote_a_term_first_come_first_served() -> None:
    driver = Driver()
    assert driver.vote(B, 2, (1, 1))
    assert not driver.vote(C, 2, (1, 1))
    assert driver.vote(B, 2, (1, 1)), "the same candidate may ask again: its answer may have been lost"
    assert driver.vote(C, 3, (1, 1)), "another term, another vote"


def test_3_4_no_vote_in_a_term_that_has_a_leader() -> None:
    driver = Driver()
    driver.append(B, 2, (1, 1))
    driver.wait(399 * MS)
    assert not driver.vote(C, 2, (5, 2), transfer=True)


def test_3_4_giving_a_vote_restarts_the_timer_refusing_it_does_not() -> None:
    driver = Driver()
    driver.now += 300 * MS
    before = driver.raft.next_deadline_ns
    driver.vote(B, 2, (0, 0))  # refused because of the log, but the term is adopted
    again = driver.raft.next_deadline_ns
    assert again > before, "a new term starts a new wait"
    driver.now += 100 * MS
    assert not driver.vote(C, 2, (0, 0))
    assert driver.raft.next_deadline_ns == again
    driver.now += 100 * MS
    assert driver.vote(C, 2, (1, 1))
    assert driver.raft.next_deadline_ns > driver.now + 400 * MS


def test_3_4_new_leader_sends_appends_at_once() -> None:
    driver = Driver()
    messages = driver.become_leader()
    assert [member for member, _ in only(AppendEntries, messages)] == [B, C]
    assert driver.raft.leader == A


def test_3_4_a_voter_alone_elects_itself_at_once() -> None:
    driver = Driver(base=Configuration((A,)))
    assert driver.raft.next_deadline_ns == driver.now
    driver.time_out()
    assert driver.raft.role is Role.LEADER
    assert driver.raft.own_term_committed
    assert [entry.index for entry in driver.committed] == [2]


@pytest.mark.parametrize(
    ("last", "granted"),
    [
        ((3, 2), True),
        ((4, 2), True),
        ((2, 2), False),
        ((2, 3), True),
        ((9, 1), False),
        ((1, 1), False),
    ],
)
def test_3_6_1_vote_requires_an_up_to_date_log(last: tuple[int, int], granted: bool) -> None:
    driver = Driver()
    driver.append(B, 2, (1, 1), commands(2, 2))
    driver.time_out()
    assert driver.vote(C, 5, last) is granted
    assert driver.raft.term == 5, "the term is adopted either way"


def test_learners_and_non_members_vote_when_asked() -> None:
    learner = Driver(me=D, base=Configuration((A, B, C), learners=(D,)))
    assert learner.vote(A, 2, (1, 1))
    blank = Driver(me=E, base=BLANK)
    assert blank.vote(A, 2, (1, 1))
    assert not blank.vote(B, 2, (1, 1))


def test_a_blank_process_never_campaigns() -> None:
    driver = Driver(me=E, base=BLANK)
    assert driver.wait(10_000 * MS) == []
    driver.vote(A, 2, (0, 0))
    assert driver.wait(10_000 * MS) == []


def test_election_timeout_must_cover_the_leader_lease() -> None:
    settings = RaftSettings(leader_lease_ns=401 * MS)
    with pytest.raises(AssertionError):
        Driver(settings=settings)


def test_two_leaders_in_one_term_stop_the_node() -> None:
    driver = leader()
    with pytest.raises(AssertionError, match="both lead term 2"):
        driver.raft.step(B, AppendEntries(2, 1, 1, 1, 0, []), driver.now)


def test_a_pre_vote_answer_for_another_term_does_not_count() -> None:
    driver = Driver()
    driver.time_out()
    driver.receive(B, PreVoteAnswer(1, 7, granted=True))
    assert driver.raft.role is Role.PRE_CANDIDATE


def test_handshake_state_is_term_vote_and_last_index() -> None:
    driver = Driver()
    driver.vote(B, 4, (1, 1))
    assert driver.raft.reported_state() == (4, B, 1)
    assert isinstance(driver.raft, Raft)
