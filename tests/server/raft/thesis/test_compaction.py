"""Raft thesis, chapter 5: log compaction and snapshots."""

import pytest

from tests.server.raft.driver import THREE, A, B, C, D, Driver, change, commands, leader, only
from tests.server.raft.learner_setup import LEARNING, SIZE, progress, refuse, with_blank_learner, write
from ticketing.common.units import MS
from ticketing.server.raft import core
from ticketing.server.raft.election import Role
from ticketing.server.raft.membership import swapping
from ticketing.server.raft.messages import AppendEntries, AppendRefusal, AppendReply, PreVoteRequest
from ticketing.server.raft.progress import Flow
from ticketing.server.raft.types import BLANK, Base, ConfigurationChange, RaftSettings

JOINT = swapping(LEARNING, C, D)

# --- compaction


def test_5_1_2_applied_entries_are_kept_up_to_a_bound() -> None:
    driver = leader(settings=RaftSettings(log_keep_bytes=8 * SIZE))
    for _ in range(40):
        driver.propose(b"x" * 10)
        driver.acknowledge(B, C)
    assert 8 <= driver.raft.last_index - driver.raft._replica.log.base_index <= 10


def test_5_1_uncommitted_entries_are_never_compacted() -> None:
    driver = leader(settings=RaftSettings(log_keep_bytes=0))
    driver.propose(*[b"x"] * 10)
    assert (driver.raft._replica.log.base_index, driver.raft.last_index) == (2, 12)


def test_5_1_a_follower_compacts_as_well() -> None:
    driver = Driver(settings=RaftSettings(log_keep_bytes=0))
    driver.append(B, 2, (1, 1), commands(2, 2, 2), commit=3)
    assert driver.raft._replica.log.base_index == 3
    assert driver.append(B, 2, (4, 2), [], commit=4) == AppendReply(2, 2, 4, 4)


def test_5_1_base_takes_part_in_the_consistency_check() -> None:
    driver = Driver()
    assert driver.raft.restore(Base(10, 5, THREE), driver.now)
    assert driver.append(B, 6, (10, 4), commands(6)) == AppendRefusal(6, 1, 10, 10, 10, 5)
    assert driver.append(B, 6, (10, 5), commands(6)) == AppendReply(6, 2, 11, 11)


def test_5_1_entries_before_the_base_count_as_matching() -> None:
    driver = Driver()
    assert driver.raft.restore(Base(10, 5, THREE), driver.now)
    assert driver.append(B, 6, (8, 3), commands(5, 5, 6), commit=10) == AppendReply(6, 1, 11, 11)
    assert driver.log() == [(11, 6)]


def test_5_1_empty_log_votes_by_its_base() -> None:
    driver = Driver()
    assert driver.raft.restore(Base(10, 5, THREE), driver.now)
    assert not driver.vote(C, 6, (9, 5))
    assert not driver.vote(C, 6, (30, 4))
    assert driver.vote(C, 6, (10, 5))


def test_5_1_2_a_long_log_is_dropped_in_slices(monkeypatch: pytest.MonkeyPatch) -> None:
    """The log retained for a snapshot can have a million entries, and freeing them at once would stall the loop."""
    monkeypatch.setattr(core, "COMPACTED_AT_ONCE", 3)
    driver = Driver(settings=RaftSettings(log_keep_bytes=0))
    driver.append(B, 2, (1, 1), commands(*[2] * 8), commit=9)
    bases = [driver.raft._replica.log.base_index]
    for _ in range(3):
        driver.flush()
        bases.append(driver.raft._replica.log.base_index)
    assert bases == [4, 7, 9, 9]


def test_5_1_a_snapshot_carries_the_configuration_that_was_in_force_at_its_index() -> None:
    driver = leader()
    driver.raft.propose_configuration(ConfigurationChange(LEARNING), driver.now)
    driver.flush()
    assert driver.raft.configuration == LEARNING
    assert driver.raft.snapshot_base() == Base(2, 2, THREE), "the change is not committed"
    driver.acknowledge(B)
    assert driver.raft.snapshot_base() == Base(3, 2, LEARNING)


def test_5_1_receiver_adopts_the_joint_configuration_of_a_snapshot() -> None:
    driver = leader(LEARNING)
    driver.raft.propose_configuration(ConfigurationChange(JOINT), driver.now)
    driver.flush()
    driver.acknowledge(B)
    base = driver.raft.snapshot_base()
    assert base.configuration == JOINT
    receiver = Driver(me=D, base=BLANK)
    assert receiver.raft.restore(base, receiver.now)
    assert receiver.raft.term == base.term
    assert [member for member, _ in only(PreVoteRequest, receiver.time_out())] == [A, B, C]


# --- the sender


def test_5_1_a_blank_learner_needs_a_snapshot_and_the_node_is_told() -> None:
    driver = with_blank_learner()
    refuse(driver)
    assert driver.output.snapshots_wanted == [D]
    assert progress(driver, D).state is Flow.SNAPSHOT


def test_5_1_a_member_that_lags_further_than_the_log_reaches_gets_a_snapshot() -> None:
    driver = leader(settings=RaftSettings(log_keep_bytes=4 * SIZE, inflight_bytes_max=2 * SIZE))
    write(driver, 20)
    assert driver.raft._replica.log.base_index > progress(driver, C).next
    assert progress(driver, C).state is Flow.SNAPSHOT
    assert progress(driver, C).next <= 5, "nothing more was sent once the window was full"
    driver.wait(50 * MS)
    assert driver.output.snapshots_wanted == [C]


def test_5_1_member_that_has_caught_up_needs_no_snapshot() -> None:
    driver = leader(settings=RaftSettings(log_keep_bytes=4 * SIZE, inflight_bytes_max=2 * SIZE))
    write(driver, 20)
    driver.wait(50 * MS)
    driver.acknowledge(C, match=driver.raft.last_index - 1)
    assert progress(driver, C).state is Flow.REPLICATE


def test_5_1_member_awaiting_a_snapshot_gets_only_heartbeats() -> None:
    driver = with_blank_learner()
    refuse(driver)
    driver.raft.snapshot_begun(D, driver.raft.snapshot_base(), driver.now)
    driver.propose(b"x")
    beats = [m for member, m in only(AppendEntries, driver.wait(100 * MS)) if member == D]
    assert [(m.prev_index, m.entries) for m in beats] == [(0, []), (0, [])]
    blank = Driver(me=D, base=BLANK)
    assert blank.exchange(A, beats[0]) == AppendReply(2, beats[0].round, 0, 0)


def test_5_1_replication_resumes_after_the_snapshot() -> None:
    driver = with_blank_learner()
    refuse(driver)
    base = driver.raft.snapshot_base()
    driver.raft.snapshot_begun(D, base, driver.now)
    driver.propose(b"a", b"b")
    driver.raft.snapshot_done(D, driver.now)
    messages = [m for member, m in only(AppendEntries, driver.flush()) if member == D]
    assert [(m.prev_index, len(m.entries)) for m in messages] == [(base.index, 2)]


def test_5_1_1_commits_continue_during_a_snapshot() -> None:
    """Entries committed after the snapshot began are sent after it."""
    driver = with_blank_learner()
    refuse(driver)
    base = driver.raft.snapshot_base()
    write(driver, 3)
    assert driver.raft.snapshot_begun(D, base, driver.now)
    messages = driver.acknowledge(D, match=base.index)
    messages += [sent for sent in driver.wait(RaftSettings().fallback_ns) if sent[0] == D]
    assert [(m.prev_index, len(m.entries)) for _, m in only(AppendEntries, messages)] == [(base.index, 3)]


# --- the receiver


def test_5_1_snapshot_replaces_a_log_that_lacks_its_base() -> None:
    driver = Driver()
    driver.append(B, 2, (1, 1), commands(2, 2))
    assert driver.raft.restore(Base(10, 5, LEARNING), driver.now)
    assert driver.log() == []
    assert (driver.raft.commit_index, driver.raft.applied_index, driver.raft.last_index) == (10, 10, 10)
    assert (driver.raft.configuration, driver.raft.last_term) == (LEARNING, 5)


def test_5_1_snapshot_replaces_a_log_that_conflicts_at_its_base() -> None:
    driver = Driver()
    driver.append(B, 2, (1, 1), commands(2, 2, 2))
    assert driver.raft.restore(Base(3, 5, THREE), driver.now)
    assert (driver.raft.last_index, driver.log()) == (3, [])


def test_5_1_a_log_that_contains_the_base_keeps_what_comes_after_it() -> None:
    driver = Driver()
    driver.append(B, 2, (1, 1), [*commands(2, 2), change(2, LEARNING), *commands(2)])
    assert driver.raft.restore(Base(3, 2, THREE), driver.now)
    assert driver.log() == [(4, 2), (5, 2)]
    assert (driver.raft.configuration, driver.raft.committed_configuration) == (LEARNING, THREE)
    driver.append(B, 2, (5, 2), [], commit=5)
    assert [entry.index for entry in driver.committed] == [4, 5], "and what the snapshot has is not repeated"


def test_5_1_a_snapshot_that_is_not_past_the_commit_index_changes_nothing() -> None:
    driver = Driver()
    driver.append(B, 2, (1, 1), commands(2, 2), commit=3)
    before = driver.raft.reported_state(), driver.log(), driver.raft.configuration
    assert not driver.raft.restore(Base(3, 2, LEARNING), driver.now)
    assert (driver.raft.reported_state(), driver.log(), driver.raft.configuration) == before


def test_5_1_receiver_acknowledges_a_snapshot_at_once() -> None:
    driver = Driver(me=D, base=BLANK)
    beat = AppendEntries(2, 7, 0, 0, 40, [])
    driver.receive(A, beat)
    assert driver.raft.restore(Base(30, 2, LEARNING), driver.now)
    assert driver.flush() == [(A, AppendReply(2, 7, 30, 30))]


def test_snapshot_ends_a_campaign() -> None:
    driver = Driver()
    driver.campaign()
    assert driver.raft.restore(Base(30, 2, THREE), driver.now)
    assert driver.has_role(Role.FOLLOWER)
