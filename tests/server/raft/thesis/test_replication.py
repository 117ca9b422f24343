"""Raft thesis, 3.5 (replication), 3.6.2 (entries of earlier terms), 10.2.1 (batches, pipelines)."""

import pytest

from tests.server.raft.driver import THREE, A, B, C, D, Driver, commands, leader, only
from ticketing.common.units import MS
from ticketing.server.raft.log import ENTRY_OVERHEAD
from ticketing.server.raft.messages import AppendEntries, AppendRefusal, AppendReply, StaleTerm, WireEntry
from ticketing.server.raft.progress import Flow
from ticketing.server.raft.replica import UnsupportedEntryError
from ticketing.server.raft.types import BLANK, Base, Configuration, EntryKind, Member, RaftSettings

# --- the follower


def test_3_5_a_follower_appends_what_follows_its_log() -> None:
    driver = Driver()
    assert driver.append(B, 2, (1, 1), commands(2, 2)) == AppendReply(2, 1, 3, 3)
    assert driver.log() == [(2, 2), (3, 2)]
    assert driver.raft.leader == B


def test_3_5_follower_refuses_a_gap_and_reports_its_last_index() -> None:
    driver = Driver()
    answer = driver.append(B, 2, (5, 2), commands(2))
    assert answer == AppendRefusal(2, 1, prev_index=5, last_index=1, hint_index=1, hint_term=1)
    assert driver.log() == []


def test_3_5_a_follower_refuses_where_the_previous_entry_is_of_another_term() -> None:
    driver = Driver()
    driver.append(B, 2, (1, 1), commands(2, 2, 2))
    answer = driver.append(C, 5, (4, 4), commands(5))
    assert isinstance(answer, AppendRefusal)
    assert (answer.hint_index, answer.hint_term) == (4, 2), "an entry of an earlier term may still agree"
    answer = driver.append(C, 5, (4, 1), commands(5))
    assert isinstance(answer, AppendRefusal)
    assert (answer.hint_index, answer.hint_term) == (1, 1), "what is of a later term cannot"


def test_3_5_conflict_truncates_the_rest_of_the_log() -> None:
    driver = Driver()
    driver.append(B, 2, (1, 1), commands(2, 2, 2))
    driver.append(C, 3, (2, 2), commands(3))
    assert driver.log() == [(2, 2), (3, 3)]


def test_3_5_shorter_append_keeps_matching_entries() -> None:
    """A delayed append must not cut off what a later one brought."""
    driver = Driver()
    driver.append(B, 2, (1, 1), commands(2, 2, 2))
    assert driver.append(B, 2, (1, 1), commands(2)) == AppendReply(2, 2, match=4, last_index=4)
    assert len(driver.log()) == 3


def test_3_5_an_append_that_overlaps_brings_only_what_is_missing() -> None:
    driver = Driver()
    driver.append(B, 2, (1, 1), commands(2, 2))
    driver.append(B, 2, (1, 1), commands(2, 2, 2, 2))
    assert driver.log() == [(2, 2), (3, 2), (4, 2), (5, 2)]


def test_3_5_follower_commits_only_matched_entries() -> None:
    driver = Driver()
    driver.append(B, 2, (1, 1), commands(2, 2, 2))
    driver.append(B, 2, (2, 2), [], commit=4)
    assert driver.raft.commit_index == 2, "entries 3 and 4 may not be the leader's"
    driver.append(B, 2, (4, 2), [], commit=4)
    assert driver.raft.commit_index == 4
    assert [entry.index for entry in driver.committed] == [2, 3, 4]


def test_3_5_old_append_is_answered_with_the_commit_index() -> None:
    driver = Driver()
    driver.append(B, 2, (1, 1), commands(2, 2, 2), commit=4)
    assert driver.append(B, 2, (1, 1), commands(2)) == AppendReply(2, 2, match=4, last_index=4)
    answer = driver.append(B, 2, (1, 1), commands(2, 2, 2, 2))
    assert answer == AppendReply(2, 3, match=5, last_index=5)


def test_3_5_committed_entry_is_never_overwritten() -> None:
    driver = Driver()
    driver.append(B, 2, (1, 1), commands(2, 2), commit=3)
    driver.append(C, 9, (1, 1), commands(9, 9, 9))
    assert driver.log() == [(2, 2), (3, 2), (4, 9)], "what C says of 2 and 3 is not even looked at"


def test_follower_acknowledges_once_per_iteration() -> None:
    driver = Driver()
    answers = driver.receive(
        B,
        AppendEntries(2, 7, 1, 1, 0, commands(2)),
        AppendEntries(2, 7, 2, 2, 0, commands(2)),
        AppendEntries(2, 8, 3, 2, 2, commands(2, 2)),
    )
    assert answers == [(B, AppendReply(2, 8, match=5, last_index=5))]


def test_a_refusal_does_not_swallow_the_acknowledgement_before_it() -> None:
    driver = Driver()
    answers = driver.receive(
        B, AppendEntries(2, 1, 1, 1, 0, commands(2)), AppendEntries(2, 1, 9, 2, 0, commands(2))
    )
    assert answers[0] == (B, AppendReply(2, 1, match=2, last_index=2))
    assert isinstance(answers[1][1], AppendRefusal)


def test_an_acknowledgement_is_not_sent_in_a_later_term() -> None:
    driver = Driver()
    answers = driver.receive(B, AppendEntries(2, 1, 1, 1, 0, commands(2)), StaleTerm(7))
    assert answers == []


def test_an_entry_of_unknown_kind_stops_the_node() -> None:
    driver = Driver()
    append = AppendEntries(2, 1, 1, 1, 0, [WireEntry(2, 9, b"", 0)])
    with pytest.raises(UnsupportedEntryError, match="kind 9"):
        driver.raft.step(B, append, driver.now)


# --- the leader


def test_3_5_a_leaders_first_entry_is_empty_and_of_its_term() -> None:
    driver = Driver()
    (_, append), _ = only(AppendEntries, driver.become_leader())
    assert append == AppendEntries(2, 1, 1, 1, 1, [WireEntry(2, EntryKind.EMPTY, b"", 0)])


def test_3_5_an_entry_is_committed_once_a_majority_has_it() -> None:
    driver = leader()
    driver.propose(b"x")
    assert driver.raft.commit_index == 2
    driver.acknowledge(B)
    assert driver.raft.commit_index == 3
    assert [(entry.index, entry.data) for entry in driver.output.committed] == [(3, b"x")]


def test_3_5_leader_outputs_its_own_decoded_object() -> None:
    driver = leader()
    decoded = object()
    driver.raft.propose(b"x", driver.now, decoded=decoded)
    driver.acknowledge(B)
    assert driver.committed[-1].decoded is decoded


def test_3_5_the_next_append_carries_the_commit_index() -> None:
    driver = leader()
    driver.propose(b"x")
    driver.acknowledge(B, C)
    messages = driver.wait(50 * MS)
    assert [append.commit for _, append in only(AppendEntries, messages)] == [3, 3]


def test_3_5_a_refusal_makes_the_leader_go_back_until_the_logs_agree() -> None:
    driver = Driver()
    driver.append(B, 2, (1, 1), commands(2, 2, 2, 2))
    driver.become_leader()
    messages = driver.receive(C, AppendRefusal(3, 1, prev_index=5, last_index=3, hint_index=3, hint_term=2))
    assert [(m.prev_index, len(m.entries)) for _, m in only(AppendEntries, messages)] == [(3, 3)]
    messages = driver.receive(C, AppendRefusal(3, 1, prev_index=3, last_index=3, hint_index=1, hint_term=1))
    assert [(m.prev_index, len(m.entries)) for _, m in only(AppendEntries, messages)] == [(1, 5)]


def test_3_5_one_exchange_for_each_conflicting_term() -> None:
    """Leader 1 1 1 4 4 5, follower 1 1 2 2 2 2 2: the leader skips what is of a later term than the hint."""
    driver = Driver()
    driver.append(B, 5, (1, 1), commands(1, 1, 4, 4, 5))
    driver.become_leader()
    messages = driver.receive(C, AppendRefusal(6, 1, prev_index=6, last_index=8, hint_index=6, hint_term=2))
    (_, append) = only(AppendEntries, messages)[0]
    assert (append.prev_index, append.prev_term) == (3, 1)


def test_an_old_refusal_changes_nothing() -> None:
    driver = leader()
    driver.propose(b"x")
    driver.acknowledge(B, C)
    before = driver.raft.progress(C)
    assert driver.receive(C, AppendRefusal(2, 1, prev_index=2, last_index=3, hint_index=1, hint_term=1)) == []
    assert driver.raft.progress(C) == before


def test_responses_of_non_members_are_ignored() -> None:
    driver = leader()
    driver.propose(b"x")
    driver.receive(D, AppendReply(2, 1, 3, 3))
    driver.receive(Member(99, 99), AppendRefusal(2, 1, 3, 3, 1, 1))
    assert driver.raft.commit_index == 2


# --- commitment of entries from earlier terms


def test_3_6_2_an_entry_of_an_earlier_term_is_not_committed_by_counting() -> None:
    """Figure 3.7: a majority has the entry of term 2, and yet another leader may still replace it."""
    driver = Driver()
    driver.append(B, 2, (1, 1), commands(2))
    driver.become_leader()
    assert driver.log() == [(2, 2), (3, 3)]
    driver.acknowledge(B, C, match=2)
    assert driver.raft.commit_index == 1
    assert not driver.raft.own_term_committed


def test_3_6_2_it_is_committed_with_the_first_entry_of_the_new_term() -> None:
    driver = Driver()
    driver.append(B, 2, (1, 1), commands(2))
    driver.become_leader()
    driver.acknowledge(B, match=3)
    assert driver.raft.commit_index == 3
    assert driver.raft.own_term_committed
    assert [entry.term for entry in driver.committed] == [2, 3]


# --- batches and pipelines


def test_10_2_1_one_iteration_sends_one_append_per_follower() -> None:
    driver = leader()
    messages = driver.propose(b"a", b"b", b"c")
    assert [member for member, _ in messages] == [B, C]
    (_, append), (_, other) = only(AppendEntries, messages)
    assert [entry.data for entry in append.entries] == [b"a", b"b", b"c"]
    sent = [message for _, message in driver.output.messages]
    assert sent[0] is sent[1], "equal messages are one object, encoded once"
    assert append == other


def test_10_2_1_lagging_follower_gets_its_own_range() -> None:
    driver = Driver()
    driver.append(B, 2, (1, 1), commands(2, 2, 2, 2))
    driver.become_leader()
    driver.acknowledge(B)
    assert driver.raft.propose(b"x", driver.now) == 7
    messages = driver.receive(C, AppendRefusal(3, 1, prev_index=5, last_index=1, hint_index=1, hint_term=1))
    appends = [
        (member, append.prev_index, len(append.entries)) for member, append in only(AppendEntries, messages)
    ]
    assert appends == [(B, 6, 1), (C, 1, 6)]


def test_10_2_1_the_leader_does_not_wait_for_an_answer() -> None:
    driver = leader()
    first = only(AppendEntries, driver.propose(b"a"))[0][1]
    second = only(AppendEntries, driver.propose(b"b"))[0][1]
    assert (first.prev_index, second.prev_index) == (2, 3)
    assert [entry.data for entry in second.entries] == [b"b"]


def test_bytes_in_flight_are_bounded() -> None:
    room = 3 * (100 + ENTRY_OVERHEAD)
    driver = leader(settings=RaftSettings(inflight_bytes_max=room))
    messages = driver.propose(*[b"x" * 100] * 5)
    assert [len(m.entries) for _, m in only(AppendEntries, messages)] == [3, 3]
    progress = driver.raft.progress(B)
    assert progress is not None
    assert (progress.inflight_bytes, progress.next) == (room, 6)
    messages = driver.acknowledge(B, match=4)
    assert [(member, len(m.entries)) for member, m in only(AppendEntries, messages)] == [(B, 2)]


def test_oversized_entry_is_sent_alone() -> None:
    size = 100 + ENTRY_OVERHEAD
    driver = leader(settings=RaftSettings(message_bytes_max=2 * size))
    messages = driver.propose(*[b"x" * 100] * 3, b"y" * 5000, b"z")
    counts = [len(m.entries) for member, m in only(AppendEntries, messages) if member == B]
    assert counts == [2, 1, 1, 1]


def test_entry_larger_than_the_window_waits_for_an_empty_window() -> None:
    driver = leader(settings=RaftSettings(inflight_bytes_max=1000))
    messages = driver.propose(b"x" * 5000, b"y")
    assert [len(m.entries) for member, m in only(AppendEntries, messages) if member == B] == [1]
    messages = driver.acknowledge(B, match=3)
    assert [m.entries[0].data for member, m in only(AppendEntries, messages) if member == B] == [b"y"]


def test_heartbeats_go_every_50_ms_with_the_previous_entry_and_the_commit_index() -> None:
    driver = leader()
    messages = driver.wait(200 * MS)
    beats = [m for member, m in only(AppendEntries, messages) if member == B]
    assert [(m.prev_index, m.prev_term, m.commit, m.entries) for m in beats] == [(2, 2, 2, [])] * 4
    assert [m.round for m in beats] == [2, 3, 4, 5]


def test_heartbeat_detects_lost_entries() -> None:
    driver = leader()
    driver.propose(b"a", b"b")  # lost
    beat = next(m for member, m in only(AppendEntries, driver.wait(50 * MS)) if member == B)
    assert (beat.prev_index, beat.entries) == (4, [])
    messages = driver.receive(B, AppendRefusal(2, beat.round, 4, last_index=2, hint_index=2, hint_term=2))
    assert [len(m.entries) for _, m in only(AppendEntries, messages)] == [2]


def test_probe_is_one_append_and_is_repeated_without_entries() -> None:
    driver = leader()
    driver.raft.link_up(C, driver.now)
    first = [m for member, m in only(AppendEntries, driver.propose(b"a")) if member == C]
    assert [len(m.entries) for m in first] == [1]
    assert [m for member, m in only(AppendEntries, driver.propose(b"b")) if member == C] == []
    again = [m for member, m in only(AppendEntries, driver.wait(50 * MS)) if member == C]
    assert [(m.prev_index, m.entries) for m in again] == [(2, [])]
    progress = driver.raft.progress(C)
    assert progress is not None
    assert progress.state is Flow.PROBE
    rest = driver.acknowledge(C, match=2)
    assert [len(m.entries) for _, m in only(AppendEntries, rest)] == [2], "now both, at once"


def test_a_new_link_starts_from_what_was_acknowledged() -> None:
    driver = leader()
    driver.propose(b"a", b"b")
    driver.raft.link_down(B, driver.now)
    driver.raft.link_up(B, driver.now)
    messages = driver.flush()
    assert [(member, m.prev_index, len(m.entries)) for member, m in only(AppendEntries, messages)] == [
        (B, 2, 2)
    ]


def test_unresponsive_member_is_not_resent_the_same_entries() -> None:
    driver = leader()
    driver.raft.link_down(C, driver.now)
    driver.propose(*[b"x" * 1000] * 50)
    total = 0
    for _ in range(6):
        messages = driver.wait(50 * MS)
        total += sum(len(m.entries) for member, m in only(AppendEntries, messages) if member == C)
        driver.acknowledge(B)
    assert total == 0


# --- bootstrap


def test_blank_log_cannot_match_the_initial_base() -> None:
    """A blank process needs a snapshot, because the initial state is in no entry."""
    blank = Driver(me=D, base=BLANK)
    assert isinstance(blank.append(A, 1, (1, 1), commands(1)), AppendRefusal)
    with pytest.raises(AssertionError):
        Driver(base=Base(0, 0, THREE))
    with pytest.raises(AssertionError):
        Driver(base=Base(3, 1, Configuration(())))


def test_role_change_is_reported_once() -> None:
    driver = Driver()
    driver.append(B, 2, (1, 1))
    told = [driver.output.role_changed]
    driver.append(B, 2, (1, 1))
    told.append(driver.output.role_changed)
    assert told == [True, False]


def has_output(driver: Driver) -> bool:
    return driver.raft.has_output


def test_redundant_acknowledgement_causes_no_output() -> None:
    driver = leader()
    driver.propose(b"x")
    driver.acknowledge(B)
    assert not has_output(driver)
    index = driver.raft.last_index
    driver.raft.step(C, AppendReply(driver.raft.term, driver.round, index, index), driver.now)
    assert not has_output(driver)
    driver.raft.propose(b"y", driver.now)
    assert has_output(driver)
    driver.flush()
    assert not has_output(driver)
    driver.raft.begin_barrier()
    assert has_output(driver)


def test_pending_acknowledgement_counts_as_output() -> None:
    driver = Driver()
    message = AppendEntries(2, 1, 1, 1, 1, commands(2))
    driver.raft.step(B, message, driver.now)
    assert has_output(driver)
    driver.flush()
    assert not has_output(driver)
