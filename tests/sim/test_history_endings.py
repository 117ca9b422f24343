"""Tests of the checker's rules for releases, extensions and cancels."""

from __future__ import annotations

import pytest

from tests.sim.history import LOST
from tests.sim.story import Story, ns_at
from tests.sim.world import Violation


@pytest.fixture
def story() -> Story:
    return Story()


@pytest.mark.parametrize("op", ["R", "X"])
def test_the_token_of_another_key_ends_nothing(story: Story, op: str) -> None:
    story.granted(story.asks(0, key=b"other"), 0.1, 7)
    story.answered(story.asks(0, session=2), 0.1, LOST)
    story.forges(op, 7, 0.5, "N")
    story.history.check()
    story.forges(op, 7, 0.7, op)
    story.breaks(f"{op} without a grant")


def test_unseen_token_requires_a_lost_reply(story: Story) -> None:
    lost = story.answered(story.asks(0), 0.1, LOST)
    story.forges("R", 7, 0.5, "R")
    story.granted(story.asks(1), 1.1, 8)
    story.history.check()
    lost.answer = "T"
    lost.answered_ns = ns_at(6)
    story.breaks("R without a grant")


def test_detects_a_lower_token_after_a_release(story: Story) -> None:
    story.answered(story.asks(0), 0.1, LOST)
    story.forges("R", 1 << 61, 0.5, "R")
    story.granted(story.asks(1), 1.1, 8)
    story.breaks("tokens rise")


def test_detects_an_extension_after_release(story: Story) -> None:
    hold = story.granted(story.asks(0), 0.1, 7)
    story.says("R", hold, 0.5, "R")
    story.says("X", hold, 1.0, "X")
    story.breaks("X after its release")


def test_release_rules_apply_at_any_clock_rate(story: Story) -> None:
    hold = story.granted(story.asks(0, lease=1), 0.1, 7)
    story.says("R", hold, 0.5, "R")
    story.says("R", hold, 0.7, "R")
    with pytest.raises(Violation, match="R twice"):
        story.history.check(rates_hold=False)


def test_not_held_rule_needs_correct_clock_rates(story: Story) -> None:
    story.says("R", story.granted(story.asks(0), 0.1, 7), 1.0, "N")
    story.history.check(rates_hold=False)


def test_detects_a_successful_cancel_of_a_refused_acquire(story: Story) -> None:
    refused = story.answered(story.asks(0), 0.1, "V")
    story.cancels(refused, 0.5, "N")
    story.history.check()
    story.cancels(refused, 0.7, "R")
    story.breaks("R without a grant")


def test_detects_a_failed_cancel_of_a_holder(story: Story) -> None:
    request = story.asks(0)
    story.granted(request, 0.1, 7)
    story.cancels(request, 0.5, "N", session=2)
    story.breaks("N while held")


def test_a_cancel_after_the_release_finds_nothing(story: Story) -> None:
    hold = story.granted(story.asks(0), 0.1, 7)
    story.says("R", hold, 0.3, "R")
    cancel = story.cancels(hold.request, 0.5, "N")
    story.history.check()
    cancel.answer = "R"
    story.breaks("R twice")


def test_detects_a_successful_cancel_after_the_next_grant(story: Story) -> None:
    first = story.granted(story.asks(0, lease=1), 0.1, 7)
    story.granted(story.asks(0.2, session=2), 1.2, 8)
    story.cancels(first.request, 1.5, "R", session=3)
    story.breaks("R after the next grant")


def test_detects_a_double_cancel(story: Story) -> None:
    lost = story.answered(story.asks(0), 0.1, LOST)
    story.cancels(lost, 0.5, "R")
    story.cancels(lost, 0.7, "R")
    story.breaks("R twice")


def test_detects_a_failed_cancel_that_dequeued_a_request(story: Story) -> None:
    request = story.asks(0)
    cancel = story.cancels(request, 0.5, "R")
    story.answered(request, 0.6, "R")
    story.history.check()
    cancel.answer = "N"
    story.breaks("N while waiting")
