"""Raft thesis, chapter 4: when configurations are in force, joint majorities, who may lead."""

import pytest

from tests.server.raft.driver import THREE, A, B, C, D, Driver, E, change, commands, leader, only
from ticketing.common.units import MS
from ticketing.server.raft.election import Role
from ticketing.server.raft.membership import ChangeRefused, swapping, with_learner, without_learner
from ticketing.server.raft.messages import (
    AppendEntries,
    PreVoteAnswer,
    PreVoteRequest,
    TimeoutNow,
    VoteAnswer,
    VoteRequest,
    decode_change,
)
from ticketing.server.raft.types import Base, Configuration, ConfigurationChange, EntryKind, Member

LEARNING = with_learner(THREE, D)
JOINT = swapping(LEARNING, C, D)
FINAL = Configuration((A, B, D))


def propose(driver: Driver, configuration: Configuration, context: bytes = b"") -> int:
    index = driver.raft.propose_configuration(ConfigurationChange(configuration, context), driver.now)
    driver.flush()
    return index


def reason(driver: Driver, configuration: Configuration) -> str:
    before = driver.raft.last_index
    with pytest.raises(ChangeRefused) as refused:
        driver.raft.propose_configuration(ConfigurationChange(configuration), driver.now)
    assert driver.raft.last_index == before, "a refusal changes nothing"
    return refused.value.reason


def in_joint() -> Driver:
    """Return a leader that has caught D up and just appended the joint configuration."""
    driver = leader(LEARNING)
    propose(driver, JOINT)
    return driver


# --- when a configuration is in force


def test_4_1_a_configuration_is_in_force_from_when_it_is_appended() -> None:
    driver = leader()
    index = propose(driver, LEARNING)
    assert (driver.raft.configuration, driver.raft.configuration_index) == (LEARNING, index)
    assert driver.raft.committed_configuration == THREE
    assert driver.raft.progress(D) is not None
    driver.acknowledge(B)
    assert driver.raft.committed_configuration == LEARNING


def test_4_1_follower_adopts_a_configuration_until_it_is_truncated() -> None:
    driver = Driver()
    driver.append(B, 2, (1, 1), [change(2, LEARNING)])
    assert driver.raft.configuration == LEARNING
    driver.append(C, 3, (1, 1), commands(3))
    assert (driver.raft.configuration, driver.raft.configuration_index) == (THREE, 1)


def test_4_1_committed_entry_carries_the_context() -> None:
    driver = leader()
    propose(driver, LEARNING, context=b"place and addresses")
    driver.acknowledge(B)
    (entry,) = driver.output.committed
    assert entry.kind == EntryKind.CONFIGURATION
    assert decode_change(entry.data).context == b"place and addresses"
    assert entry.decoded == decode_change(entry.data)


# --- when a change is accepted


def test_4_1_no_change_before_an_entry_of_the_own_term_is_committed() -> None:
    """Otherwise, changes by two leaders could be committed by majorities that do not overlap."""
    driver = Driver()
    driver.become_leader()
    assert reason(driver, LEARNING) == "own_term_uncommitted"
    driver.acknowledge(B)
    assert propose(driver, LEARNING)


def test_4_1_one_change_at_a_time() -> None:
    driver = leader()
    propose(driver, LEARNING)
    assert reason(driver, with_learner(LEARNING, E)) == "change_open"
    driver.acknowledge(B)
    assert propose(driver, with_learner(LEARNING, E))


def test_4_3_no_change_while_a_joint_one_is_open() -> None:
    driver = in_joint()
    driver.acknowledge(B, D)
    assert reason(driver, LEARNING) == "change_open"


def test_change_is_refused_if_invalid_or_on_a_non_leader() -> None:
    assert reason(leader(), FINAL) == "invalid"
    assert reason(Driver(), LEARNING) == "not_leader"


def test_change_is_refused_during_a_transfer() -> None:
    driver = leader()
    assert driver.raft.transfer(B, driver.now) is None
    assert reason(driver, LEARNING) == "transferring"


def test_change_ignores_the_proposal_budget() -> None:
    driver = leader()
    driver.propose(b"x" * driver.raft.budgets()[0])
    assert driver.raft.budgets()[0] == 0
    assert propose(driver, LEARNING)


# --- learners


def test_4_2_1_a_learner_is_replicated_to_and_counts_in_no_majority() -> None:
    driver = leader(LEARNING)
    messages = driver.propose(b"x")
    assert [member for member, _ in only(AppendEntries, messages)] == [B, C, D]
    driver.acknowledge(D)
    assert driver.raft.commit_index == 2
    driver.acknowledge(B)
    assert driver.raft.commit_index == 3


def test_4_2_1_removed_learner_is_sent_nothing() -> None:
    driver = leader(LEARNING)
    propose(driver, without_learner(LEARNING, D))
    assert driver.raft.progress(D) is None
    assert {member for member, _ in driver.propose(b"x")} == {B, C}


def test_f065_a_learner_does_not_campaign_however_long_it_hears_nothing() -> None:
    driver = Driver(me=D, base=LEARNING)
    driver.append(A, 2, (1, 1), commands(2))
    assert driver.wait(60_000 * MS) == []
    assert driver.raft.role is Role.FOLLOWER
    assert driver.raft.leader is None, "it does not name a leader that is gone either"


def test_f065_learner_does_not_campaign_before_it_has_its_promotion() -> None:
    driver = Driver(me=D, base=LEARNING)
    driver.append(A, 2, (1, 1), [change(2, JOINT)])
    driver.append(B, 3, (1, 1), commands(3))
    assert driver.wait(5_000 * MS) == []


# --- joint majorities


@pytest.mark.parametrize(("members", "commits"), [((D,), False), ((C,), False), ((C, D), True), ((B,), True)])
def test_4_3_a_joint_entry_needs_both_majorities(members: tuple[Member, ...], commits: bool) -> None:
    """Voters A B D, outgoing A B C. The leader, A, has it anyway; B is in both halves."""
    driver = in_joint()
    index = driver.raft.last_index
    driver.acknowledge(*members, match=index)
    assert (driver.raft.commit_index == index) is commits


def test_4_3_an_election_under_a_joint_configuration_needs_both_majorities() -> None:
    driver = Driver(me=D, base=JOINT)
    driver.campaign()
    driver.receive(A, VoteAnswer(2, granted=True))
    assert driver.has_role(Role.CANDIDATE), "D and A are two of A B D, but one of A B C"
    driver.receive(C, VoteAnswer(2, granted=True))
    assert driver.has_role(Role.LEADER)


def test_4_3_pre_vote_needs_both_majorities() -> None:
    driver = Driver(me=D, base=JOINT)
    driver.time_out()
    driver.receive(A, PreVoteAnswer(1, 2, granted=True))
    assert driver.has_role(Role.PRE_CANDIDATE)
    driver.receive(B, PreVoteAnswer(1, 2, granted=True))
    assert driver.has_role(Role.CANDIDATE)


def test_4_3_voters_of_both_halves_are_asked() -> None:
    driver = Driver(base=JOINT)
    assert [member for member, _ in only(PreVoteRequest, driver.time_out())] == [B, D, C]


def test_4_3_a_barrier_needs_both_majorities() -> None:
    driver = in_joint()
    driver.acknowledge(B, D)
    assert not driver.raft.configuration.joint
    joint = Driver(base=JOINT)
    joint.become_leader()
    identity = joint.raft.begin_barrier()
    joint.flush()
    joint.acknowledge(D)
    assert joint.output.barriers == []
    joint.acknowledge(C)
    assert joint.output.barriers == [identity]


def test_4_3_check_quorum_needs_both_majorities() -> None:
    driver = Driver(base=JOINT)
    driver.become_leader()
    for _ in range(30):
        driver.wait(50 * MS)
        if driver.raft.role is not Role.LEADER:
            break
        driver.acknowledge(D, match=1)
    assert driver.raft.role is Role.FOLLOWER, "C and B are gone: no majority of the outgoing voters"


def test_4_3_leader_that_commits_a_joint_entry_appends_the_final_one() -> None:
    driver = in_joint()
    messages = driver.acknowledge(B)
    assert driver.raft.configuration == FINAL
    finals = [m.entries[-1] for _, m in only(AppendEntries, messages)]
    assert {decode_change(entry.data) for entry in finals} == {ConfigurationChange(FINAL)}
    assert {member for member, _ in messages} == {B, D}, "C is no member any more"
    driver.acknowledge(D)
    assert driver.raft.committed_configuration == FINAL


def test_4_3_new_leader_finishes_an_uncommitted_joint_change() -> None:
    driver = Driver(me=B)
    driver.append(A, 2, (1, 1), [change(2, LEARNING), change(2, JOINT)], commit=2)
    driver.become_leader()
    assert driver.raft.configuration == JOINT
    driver.acknowledge(D, C)
    assert driver.raft.configuration == FINAL
    driver.acknowledge(D)
    assert driver.raft.committed_configuration == FINAL
    assert driver.has_role(Role.LEADER)


def test_4_3_new_leader_finishes_a_committed_joint_change() -> None:
    driver = Driver(me=B)
    driver.append(A, 2, (1, 1), [change(2, LEARNING), change(2, JOINT)], commit=3)
    assert driver.raft.committed_configuration == JOINT
    driver.become_leader()
    driver.acknowledge(D, C)
    assert driver.raft.configuration == FINAL


# --- leaders outside the configuration


def swapped_leader() -> Driver:
    """Return leader A after it has appended the final configuration that removes it."""
    driver = leader(LEARNING)
    propose(driver, swapping(LEARNING, A, D))
    driver.acknowledge(B, D)
    assert driver.raft.configuration == Configuration((D, B, C))
    return driver


def test_4_2_2_removed_leader_serves_until_the_commit_without_counting_itself() -> None:
    driver = swapped_leader()
    driver.acknowledge(B)
    assert driver.raft.commit_index == driver.raft.last_index - 1, "one of three, for A is none of them"
    assert driver.has_role(Role.LEADER)


def test_4_2_2_removed_leader_transfers_to_the_most_advanced_voter() -> None:
    driver = swapped_leader()
    driver.acknowledge(D, match=driver.raft.last_index - 1)
    messages = driver.acknowledge(B, C)
    assert only(TimeoutNow, messages) == [(B, TimeoutNow(2))]
    assert driver.raft.role is Role.FOLLOWER
    assert driver.raft.leader is None
    assert driver.wait(10_000 * MS) == [], "it does not campaign either"


def test_4_2_2_removed_leader_steps_down_even_if_the_transfer_fails() -> None:
    driver = swapped_leader()
    index = driver.raft.last_index
    driver.propose(b"not committed")
    messages = driver.acknowledge(B, C, match=index)
    assert only(TimeoutNow, messages) == []
    assert driver.raft.transferring == B
    assert driver.raft.propose(b"x", driver.now) == 0
    messages = driver.wait(801 * MS)
    assert only(TimeoutNow, messages) == []
    assert driver.raft.role is Role.FOLLOWER


def test_non_voter_campaigns_only_if_its_log_is_needed() -> None:
    """B lags; only D, a learner in its own log, has what B lacks. D has to lead, without counting itself."""
    driver = Driver(me=D, base=LEARNING)
    driver.append(A, 2, (1, 1), commands(2, 2))
    driver.wait(1_000 * MS)
    assert not driver.pre_vote(B, 2, (2, 2))
    asked = driver.time_out()
    assert [member for member, _ in only(PreVoteRequest, asked)] == [A, B, C]
    driver.receive(B, PreVoteAnswer(2, 3, granted=True))
    assert driver.has_role(Role.PRE_CANDIDATE), "one of three: it is no voter itself"
    driver.receive(C, PreVoteAnswer(2, 3, granted=True))
    assert driver.has_role(Role.CANDIDATE)
    driver.receive(B, VoteAnswer(3, granted=True))
    assert driver.has_role(Role.CANDIDATE)
    driver.receive(C, VoteAnswer(3, granted=True))
    assert driver.has_role(Role.LEADER)


def test_non_voting_leader_commits_its_first_entry_and_transfers() -> None:
    driver = Driver(me=D, base=LEARNING)
    driver.append(A, 2, (1, 1), commands(2, 2))
    driver.time_out()
    assert not driver.vote(B, 3, (2, 2))
    driver.time_out()
    for member in (B, C):
        driver.receive(member, PreVoteAnswer(3, 4, granted=True))
    for member in (B, C):
        driver.receive(member, VoteAnswer(4, granted=True))
    messages = driver.acknowledge(B, C)
    assert driver.raft.commit_index == 4
    assert only(TimeoutNow, messages) == [(B, TimeoutNow(4))]
    assert driver.has_role(Role.FOLLOWER)


def test_non_voter_stops_campaigning_when_it_hears_a_leader() -> None:
    driver = Driver(me=D, base=LEARNING)
    driver.append(A, 2, (1, 1), commands(2, 2))
    driver.wait(1_000 * MS)
    driver.pre_vote(B, 2, (2, 2))
    driver.append(A, 2, (3, 2))
    assert driver.wait(5_000 * MS) == []


def test_non_voter_stops_campaigning_after_a_snapshot() -> None:
    """The snapshot proves that others have its entries too."""
    driver = Driver(me=D, base=LEARNING)
    driver.append(A, 2, (1, 1), commands(2, 2))
    driver.wait(1_000 * MS)
    driver.pre_vote(B, 2, (2, 2))
    assert driver.raft.restore(Base(30, 2, LEARNING), driver.now)
    assert driver.wait(5_000 * MS) == []


def test_lease_refusal_does_not_make_a_non_voter_campaign() -> None:
    driver = Driver(me=D, base=LEARNING)
    driver.append(A, 2, (1, 1), commands(2, 2))
    assert not driver.vote(B, 3, (1, 1))
    assert driver.wait(5_000 * MS) == []


def test_campaign_uses_the_newest_local_configuration() -> None:
    driver = Driver(me=B)
    driver.append(A, 2, (1, 1), [change(2, LEARNING), change(2, JOINT), change(2, FINAL)], commit=3)
    messages = driver.campaign()
    assert [member for member, _ in only(VoteRequest, messages)] == [A, D]
