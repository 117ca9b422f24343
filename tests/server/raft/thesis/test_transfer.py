"""Raft thesis, section 3.10: leadership transfer; field report F073."""

import pytest

from tests.server.raft.driver import FIVE, THREE, A, B, C, D, Driver, E, commands, leader, only, refusal_of
from ticketing.common.units import MS
from ticketing.server.raft.election import Role
from ticketing.server.raft.membership import swapping, with_learner
from ticketing.server.raft.messages import AppendEntries, PreVoteRequest, StaleTerm, TimeoutNow, VoteRequest
from ticketing.server.raft.types import Configuration, ConfigurationChange


def test_up_to_date_target_gets_timeout_now_at_once() -> None:
    driver = leader()
    assert driver.raft.transfer(B, driver.now) is None
    assert only(TimeoutNow, driver.flush()) == [(B, TimeoutNow(2))]
    assert driver.raft.transferring == B
    assert driver.has_role(Role.LEADER), "until a later term is seen"


def test_f073_a_target_that_lags_is_caught_up_first() -> None:
    driver = leader()
    driver.propose(b"x", b"y")
    assert driver.raft.transfer(B, driver.now) is None
    assert only(TimeoutNow, driver.flush()) == []
    assert only(TimeoutNow, driver.acknowledge(B, match=3)) == []
    assert only(TimeoutNow, driver.acknowledge(B, match=4)) == [(B, TimeoutNow(2))]


def test_proposals_are_refused_during_a_transfer() -> None:
    driver = leader()
    driver.raft.transfer(B, driver.now)
    assert refusal_of(driver.raft, 1) == "transferring"
    assert driver.raft.budgets()[0] == sum(driver.raft.budgets()) == 0
    assert driver.raft.propose(b"x", driver.now, reserved=True) == 0
    assert driver.raft.last_index == 2


def test_f073_failed_transfer_times_out() -> None:
    driver = leader()
    driver.raft.transfer(B, driver.now)
    going_on = []
    for _ in range(16):
        driver.wait(50 * MS)
        driver.acknowledge(C)
        going_on.append(driver.raft.transferring == B)
    assert going_on == [True] * 15 + [False]
    assert driver.raft.propose(b"x", driver.now)


def test_f073_timeout_now_is_repeated() -> None:
    driver = leader()
    driver.raft.transfer(B, driver.now)
    driver.flush()
    assert len(only(TimeoutNow, driver.wait(150 * MS))) == 3


def test_heartbeats_continue_during_a_transfer() -> None:
    driver = leader()
    driver.raft.transfer(B, driver.now)
    assert {member for member, _ in only(AppendEntries, driver.wait(50 * MS))} == {B, C}


def test_target_skips_pre_vote_and_sets_the_transfer_flag() -> None:
    driver = Driver(me=B)
    driver.append(A, 2, (1, 1), commands(2))
    messages = driver.receive(A, TimeoutNow(2))
    assert messages == [(member, VoteRequest(3, 2, 2, True)) for member in (A, C)]


def test_4_2_3_leader_lease_does_not_block_a_transfer() -> None:
    driver = Driver(me=C)
    driver.append(A, 2, (1, 1), commands(2))
    assert not driver.vote(B, 3, (2, 2))
    assert driver.raft.term == 2
    assert driver.vote(B, 3, (2, 2), transfer=True)


def test_the_old_leader_votes_for_its_successor() -> None:
    driver = leader()
    driver.raft.transfer(B, driver.now)
    driver.flush()
    assert driver.vote(B, 3, (2, 2), transfer=True)
    assert driver.has_role(Role.FOLLOWER)
    assert driver.raft.transferring is None


def test_a_campaign_that_failed_goes_on_with_a_pre_vote() -> None:
    driver = Driver(me=B)
    driver.append(A, 2, (1, 1), commands(2))
    driver.receive(A, TimeoutNow(2))
    assert only(PreVoteRequest, driver.time_out())


def test_timeout_now_from_an_old_term_is_ignored() -> None:
    driver = Driver(me=B, term=5)
    assert driver.exchange(A, TimeoutNow(4)) == StaleTerm(5)
    assert driver.has_role(Role.FOLLOWER)


def test_duplicate_timeout_now_is_stale() -> None:
    driver = Driver(me=B)
    driver.append(A, 2, (1, 1))
    driver.receive(A, TimeoutNow(2))
    assert driver.exchange(A, TimeoutNow(2)) == StaleTerm(3)
    assert driver.raft.term == 3


@pytest.mark.parametrize("role", [Role.CANDIDATE, Role.LEADER])
def test_timeout_now_starts_no_second_campaign_in_a_term(role) -> None:
    driver = Driver()
    driver.campaign() if role is Role.CANDIDATE else driver.become_leader()
    term = driver.raft.term
    driver.receive(B, TimeoutNow(term))
    assert (driver.raft.term, driver.has_role(role)) == (term, True)


def test_learner_ignores_timeout_now() -> None:
    driver = Driver(me=D, base=with_learner(THREE, D))
    driver.append(A, 2, (1, 1))
    assert driver.receive(A, TimeoutNow(2)) == []


@pytest.mark.parametrize(("target", "reason"), [(A, "already_leader"), (D, "not_voter"), (E, "not_voter")])
def test_target_must_be_another_voter(target: object, reason: str) -> None:
    driver = leader(Configuration((A, B, C), learners=(D,)))
    member = next(m for m in FIVE.voters if m == target)
    assert driver.raft.transfer(member, driver.now) == reason
    assert driver.raft.transferring is None


def test_one_transfer_at_a_time() -> None:
    driver = leader()
    assert driver.raft.transfer(B, driver.now) is None
    assert driver.raft.transfer(C, driver.now) == "transferring"
    assert driver.raft.transfer(B, driver.now) is None
    assert Driver().raft.transfer(B, 0) == "not_leader"


@pytest.mark.parametrize("target", [B, C])
def test_leader_that_is_removed_during_a_transfer_keeps_its_target(target) -> None:
    driver = leader(with_learner(THREE, D))
    driver.raft.propose_configuration(
        ConfigurationChange(swapping(driver.raft.configuration, A, D)), driver.now
    )
    assert driver.raft.transfer(target, driver.now) is None
    for _ in ("joint", "final"):
        driver.acknowledge(*{B, C, D} - {target})
    assert only(TimeoutNow, driver.acknowledge(target)) == [(target, TimeoutNow(2))]
    assert driver.has_role(Role.FOLLOWER)
