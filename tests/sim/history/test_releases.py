"""Tests of the checker's rules for releases, extensions and cancels."""

import pytest

from tests.sim.history import LOST
from tests.sim.history.builder import HistoryBuilder, ns_at
from tests.sim.world import Violation


@pytest.fixture
def builder() -> HistoryBuilder:
    return HistoryBuilder()


@pytest.mark.parametrize("op", ["R", "X"])
def test_the_token_of_another_key_ends_nothing(builder: HistoryBuilder, op: str) -> None:
    builder.granted(builder.acquires(0, key=b"other"), 0.1, 7)
    builder.answered(builder.acquires(0, session=2), 0.1, LOST)
    builder.forges(op, 7, 0.5, "N")
    builder.history.check()
    builder.forges(op, 7, 0.7, op)
    builder.violates(f"{op} without a grant")


def test_unseen_token_requires_a_lost_reply(builder: HistoryBuilder) -> None:
    lost = builder.answered(builder.acquires(0), 0.1, LOST)
    builder.forges("R", 7, 0.5, "R")
    builder.granted(builder.acquires(1), 1.1, 8)
    builder.history.check()
    lost.answer = "T"
    lost.answered_ns = ns_at(6)
    builder.violates("R without a grant")


def test_detects_a_lower_token_after_a_release(builder: HistoryBuilder) -> None:
    builder.answered(builder.acquires(0), 0.1, LOST)
    builder.forges("R", 1 << 61, 0.5, "R")
    builder.granted(builder.acquires(1), 1.1, 8)
    builder.violates("tokens rise")


def test_detects_an_extension_after_release(builder: HistoryBuilder) -> None:
    hold = builder.granted(builder.acquires(0), 0.1, 7)
    builder.sends("R", hold, 0.5, "R")
    builder.sends("X", hold, 1.0, "X")
    builder.violates("X after its release")


def test_release_rules_apply_at_any_clock_rate(builder: HistoryBuilder) -> None:
    hold = builder.granted(builder.acquires(0, lease=1), 0.1, 7)
    builder.sends("R", hold, 0.5, "R")
    builder.sends("R", hold, 0.7, "R")
    with pytest.raises(Violation, match="R twice"):
        builder.history.check(rates_hold=False)


def test_not_held_rule_needs_correct_clock_rates(builder: HistoryBuilder) -> None:
    builder.sends("R", builder.granted(builder.acquires(0), 0.1, 7), 1.0, "N")
    builder.history.check(rates_hold=False)


def test_detects_a_successful_cancel_of_a_refused_acquire(builder: HistoryBuilder) -> None:
    refused = builder.answered(builder.acquires(0), 0.1, "V")
    builder.cancels(refused, 0.5, "N")
    builder.history.check()
    builder.cancels(refused, 0.7, "R")
    builder.violates("R without a grant")


def test_detects_a_failed_cancel_of_a_holder(builder: HistoryBuilder) -> None:
    request = builder.acquires(0)
    builder.granted(request, 0.1, 7)
    builder.cancels(request, 0.5, "N", session=2)
    builder.violates("N while held")


def test_a_cancel_after_the_release_finds_nothing(builder: HistoryBuilder) -> None:
    hold = builder.granted(builder.acquires(0), 0.1, 7)
    builder.sends("R", hold, 0.3, "R")
    cancel = builder.cancels(hold.request, 0.5, "N")
    builder.history.check()
    cancel.answer = "R"
    builder.violates("R twice")


def test_detects_a_successful_cancel_after_the_next_grant(builder: HistoryBuilder) -> None:
    first = builder.granted(builder.acquires(0, lease=1), 0.1, 7)
    builder.granted(builder.acquires(0.2, session=2), 1.2, 8)
    builder.cancels(first.request, 1.5, "R", session=3)
    builder.violates("R after the next grant")


def test_detects_a_double_cancel(builder: HistoryBuilder) -> None:
    lost = builder.answered(builder.acquires(0), 0.1, LOST)
    builder.cancels(lost, 0.5, "R")
    builder.cancels(lost, 0.7, "R")
    builder.violates("R twice")


def test_detects_a_failed_cancel_that_dequeued_a_request(builder: HistoryBuilder) -> None:
    request = builder.acquires(0)
    cancel = builder.cancels(request, 0.5, "R")
    builder.answered(request, 0.6, "R")
    builder.history.check()
    cancel.answer = "N"
    builder.violates("N while waiting")
