"""Raft thesis 6.2 (CheckQuorum) and 6.4 (reads), event-loop stalls, and field reports F059 and F074."""

from tests.server.raft.driver import FIVE, A, B, C, D, Driver, commands, leader, only
from ticketing.common.units import MS
from ticketing.server.raft.election import Role
from ticketing.server.raft.messages import AppendEntries, AppendRefusal, AppendReply, PreVoteRequest
from ticketing.server.raft.types import Configuration

# --- CheckQuorum


def test_6_2_a_leader_without_a_majority_for_800_ms_steps_down() -> None:
    driver = leader()
    began = driver.now
    driver.wait(800 * MS)
    assert driver.has_role(Role.LEADER)
    driver.wait(51 * MS)
    assert driver.has_role(Role.FOLLOWER)
    assert (driver.raft.leader, driver.raft.term) == (None, 2)
    assert driver.now - began <= 851 * MS


def test_6_2_minority_does_not_satisfy_check_quorum() -> None:
    driver = leader(FIVE)
    for _ in range(20):
        driver.wait(50 * MS)
        if driver.raft.role is Role.LEADER:
            driver.acknowledge(B)
    assert driver.has_role(Role.FOLLOWER)


def test_6_2_refusals_also_satisfy_check_quorum() -> None:
    driver = leader()
    for _ in range(100):
        driver.wait(50 * MS)
        round_ = driver.raft._election.leader_state.replication.round  # type: ignore[union-attr]
        driver.receive(B, AppendRefusal(2, round_, 2, last_index=2, hint_index=2, hint_term=2))
    assert driver.has_role(Role.LEADER)


def test_6_2_vote_requests_do_not_satisfy_check_quorum() -> None:
    """The leader's outbound links are dead, so the others campaign."""
    driver = leader()
    for _ in range(18):
        driver.wait(50 * MS)
        driver.receive(B, PreVoteRequest(2, 2, 2))
        driver.receive(C, PreVoteRequest(2, 2, 2))
    assert driver.has_role(Role.FOLLOWER)


def test_6_2_learners_do_not_satisfy_check_quorum() -> None:
    driver = leader(Configuration((A, B, C), learners=(D,)))
    for _ in range(18):
        driver.wait(50 * MS)
        if driver.raft.role is Role.LEADER:
            driver.acknowledge(D)
    assert driver.has_role(Role.FOLLOWER)


# --- barriers


def test_6_4_a_barrier_needs_a_round_begun_after_it() -> None:
    driver = leader()
    round_ = driver.raft._election.leader_state.replication.round  # type: ignore[union-attr]
    identity = driver.raft.begin_barrier()
    messages = driver.flush()
    assert {m.round for _, m in only(AppendEntries, messages)} == {round_ + 1}
    driver.receive(B, AppendReply(2, round_, 2, 2))
    assert driver.output.barriers == [], "that answer was on its way already"
    driver.receive(B, AppendReply(2, round_ + 1, 2, 2))
    assert driver.output.barriers == [identity]


def test_6_4_late_response_does_not_lower_the_acknowledged_round() -> None:
    driver = leader(FIVE)
    identity = driver.raft.begin_barrier()
    driver.flush()
    driver.acknowledge(B)
    driver.receive(B, AppendReply(2, 1, 2, 2))
    driver.acknowledge(C)
    assert driver.output.barriers == [identity]


def test_6_4_barrier_never_precedes_earlier_commits() -> None:
    driver = leader()
    driver.propose(b"x")
    driver.raft.step(B, AppendReply(2, 1, 3, 3), driver.now)
    identity = driver.raft.begin_barrier()
    driver.flush()
    driver.acknowledge(C)
    assert driver.raft.applied_index >= 3
    assert driver.output.barriers == [identity]


def test_f074_a_new_leaders_barrier_waits_for_its_first_entry() -> None:
    """What earlier leaders committed is known only then."""
    driver = Driver()
    driver.append(B, 2, (1, 1), commands(2))
    driver.become_leader()
    identity = driver.raft.begin_barrier()
    driver.flush()
    driver.acknowledge(B, C, match=2)
    assert driver.output.barriers == []
    assert not driver.raft.own_term_committed
    driver.acknowledge(B)
    assert driver.output.barriers == [identity]
    assert [entry.index for entry in driver.output.committed] == [2, 3]
    assert driver.raft.own_term_committed


def test_one_barrier_serves_a_whole_iteration() -> None:
    driver = leader()
    first = driver.raft.begin_barrier()
    assert driver.raft.begin_barrier() == first
    driver.flush()
    assert driver.raft.begin_barrier() != first


def test_barriers_come_in_order_and_once() -> None:
    driver = leader()
    identities = []
    for _ in range(3):
        identities.append(driver.raft.begin_barrier())
        driver.flush()
    driver.acknowledge(B)
    assert driver.output.barriers == identities
    driver.acknowledge(C)
    assert driver.output.barriers == []


def test_barriers_are_lost_with_leadership() -> None:
    driver = leader()
    identity = driver.raft.begin_barrier()
    driver.receive(B, AppendReply(9, 1, 0, 0))
    assert (driver.output.barriers, driver.output.barriers_lost) == ([], [identity])
    assert driver.raft.begin_barrier() == 0


def test_a_voter_alone_has_its_barrier_at_once() -> None:
    driver = Driver(base=Configuration((A,)))
    driver.time_out()
    identity = driver.raft.begin_barrier()
    driver.flush()
    assert driver.output.barriers == [identity]


# --- event-loop stalls


def test_stall_counts_as_at_most_one_tick() -> None:
    driver = Driver()
    driver.append(B, 2, (1, 1))
    left = driver.raft.next_deadline_ns - driver.now
    driver.now += 30_000 * MS
    driver.raft.after_stall(30_000 * MS, driver.now)
    assert driver.raft.next_deadline_ns - driver.now == left - 50 * MS
    driver.raft.tick(driver.now)
    assert driver.has_role(Role.FOLLOWER)


def test_order_of_messages_and_stall_report_does_not_matter() -> None:
    """Buffered messages may have restarted the timer already. It is never postponed beyond a fresh timeout."""
    driver = Driver()
    driver.append(B, 2, (1, 1))
    driver.now += 30_000 * MS
    driver.append(B, 2, (1, 1))
    driver.raft.after_stall(30_000 * MS, driver.now)
    assert driver.now < driver.raft.next_deadline_ns <= driver.now + 800 * MS


def test_short_stall_changes_nothing() -> None:
    driver = leader()
    driver.now += 50 * MS
    driver.raft.after_stall(50 * MS, driver.now)
    assert driver.raft.confirmed


def test_stalled_leader_seeks_confirmation_instead_of_stepping_down() -> None:
    driver = leader()
    driver.now += 5_000 * MS
    driver.raft.after_stall(5_000 * MS, driver.now)
    driver.raft.tick(driver.now)
    assert driver.has_role(Role.LEADER)
    assert not driver.raft.confirmed
    messages = driver.flush()
    round_ = {m.round for _, m in only(AppendEntries, messages)}.pop()
    driver.receive(B, AppendReply(2, round_ - 1, 2, 2))
    told = [driver.raft.confirmed]
    driver.receive(B, AppendReply(2, round_, 2, 2))
    told.append(driver.raft.confirmed)
    assert told == [False, True]


def test_leader_stall_counts_as_neither_silence_nor_response() -> None:
    driver = leader()
    before = driver.raft.progress(B)
    assert before is not None
    assert before.answered_ns == before.heard_ns == driver.now
    driver.now += 5_000 * MS
    driver.raft.after_stall(5_000 * MS, driver.now)
    after = driver.raft.progress(B)
    assert after is not None
    assert after.heard_ns > before.heard_ns
    assert after.answered_ns == before.answered_ns


def test_response_proves_liveness_only_at_the_start_of_its_round() -> None:
    """The sender of a long-delayed response may be dead by now."""
    driver = leader()
    began_ns = driver.now
    driver.now += 3_000 * MS
    driver.acknowledge(B)
    seen = driver.raft.progress(B)
    assert seen is not None
    assert seen.heard_ns == driver.now
    assert seen.answered_ns <= began_ns


def test_deposed_leader_finds_out_in_the_confirmation_round() -> None:
    driver = leader()
    driver.now += 5_000 * MS
    driver.raft.after_stall(5_000 * MS, driver.now)
    driver.flush()
    driver.receive(B, AppendEntries(3, 1, 2, 2, 2, []))
    assert (driver.raft.leader, driver.raft.confirmed) == (B, False)


def test_follower_stall_does_not_end_the_leader_lease() -> None:
    driver = Driver()
    driver.append(B, 2, (1, 1))
    driver.now += 5_000 * MS
    driver.raft.after_stall(5_000 * MS, driver.now)
    assert not driver.pre_vote(C, 2, (1, 1))


def test_response_to_a_forgotten_round_does_not_show_that_its_sender_is_alive() -> None:
    driver = leader()
    answered_ns = driver.raft.progress(C).answered_ns
    for _ in range(70):
        driver.wait(50 * MS)
        driver.acknowledge(B)
    driver.receive(C, AppendReply(2, 3, 2, 2))
    assert driver.raft.progress(C).answered_ns == answered_ns
