"""Rollback detection: a lower term, or a different vote, than was observed before the nonce was sent."""

import pytest

from ticketing.server.node.peers.rollback_detection import (
    MEMBERS_MAX,
    Observation,
    ReportedState,
    RollbackDetector,
)
from ticketing.server.raft.types import Member

A, B, C = Member(1, 11), Member(2, 22), Member(3, 33)


@pytest.mark.parametrize(
    ("term", "vote", "report", "rolled_back"),
    [
        (5, None, ReportedState(5), False),
        (5, None, ReportedState(5, B), False),
        (5, None, ReportedState(4, B), True),
        (5, None, ReportedState(6), False),
        (5, B, ReportedState(5, B), False),
        (5, B, ReportedState(5, C), True),
        (5, B, ReportedState(5, None), True),
        (5, B, ReportedState(5, Member(2, 23)), True),
        (5, B, ReportedState(6, C), False),
        (5, B, ReportedState(6, None), False),
        (5, B, ReportedState(4, B), True),
    ],
)
def test_rollback_rules(term: int, vote: Member | None, report: ReportedState, rolled_back: bool) -> None:
    record = RollbackDetector()
    record.seen(A, term, vote)
    assert record.rolled_back(A, report, record.baseline()) is rolled_back


def test_shorter_log_in_a_handshake_is_not_a_rollback() -> None:
    record = RollbackDetector()
    record.seen(A, 5, B)
    assert not record.rolled_back(A, ReportedState(5, B, last_index=0), record.baseline())


def test_only_observations_before_the_nonce_count() -> None:
    record = RollbackDetector()
    record.seen(A, 5, B)
    baseline = record.baseline()
    record.seen(A, 7, C)
    assert not record.rolled_back(A, ReportedState(5, B), baseline)
    assert record.rolled_back(A, ReportedState(5, B), record.baseline())


def test_a_member_never_heard_of_is_not_rolled_back() -> None:
    record = RollbackDetector()
    record.seen(A, 5, B)
    assert not record.rolled_back(Member(A.node_id, 12), ReportedState(0), record.baseline())


def test_a_late_message_of_a_lower_term_lowers_nothing() -> None:
    record = RollbackDetector()
    record.seen(A, 5, B)
    record.seen(A, 4, C)
    assert record.baseline()[A] == Observation(5, B)


def test_a_message_without_vote_does_not_wipe_the_vote() -> None:
    record = RollbackDetector()
    record.seen(A, 5, B)
    record.seen(A, 5)
    assert record.rolled_back(A, ReportedState(5, C), record.baseline())


def test_a_vote_shown_later_in_the_term_is_kept() -> None:
    record = RollbackDetector()
    record.seen(A, 5)
    record.seen(A, 5, B)
    assert record.baseline()[A] == Observation(5, B)


def test_a_second_vote_in_a_term_does_not_replace_the_first() -> None:
    record = RollbackDetector()
    record.seen(A, 5, B)
    record.seen(A, 5, C)
    assert record.rolled_back(A, ReportedState(5, C), record.baseline())


def test_a_higher_term_begins_without_vote() -> None:
    record = RollbackDetector()
    record.seen(A, 5, B)
    record.seen(A, 6)
    assert not record.rolled_back(A, ReportedState(6, C), record.baseline())


def test_forgotten_member_is_not_checked() -> None:
    record = RollbackDetector()
    record.seen(A, 5, B)
    record.forget(A)
    record.forget(B)
    assert not record.rolled_back(A, ReportedState(0), record.baseline())


def test_oldest_observation_is_evicted() -> None:
    record = RollbackDetector()
    for number in range(MEMBERS_MAX):
        record.seen(Member(number, number), 1)
    record.seen(Member(0, 0), 2)
    record.seen(Member(1000, 1000), 1)
    baseline = record.baseline()
    assert len(baseline) == MEMBERS_MAX
    assert Member(0, 0) in baseline
    assert Member(1, 1) not in baseline
