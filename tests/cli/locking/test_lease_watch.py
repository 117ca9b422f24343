import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from ticketing.cli.locking.lease_watch import Action, Job, LeaseWatch


class Timeline:
    """A job that never exits by itself, in virtual time."""

    def __init__(
        self, lease_s: float, grace_s: float, *, extend: bool = False, warn_only: bool = False
    ) -> None:
        self.watch = LeaseWatch(Job(["cmd"], lease_s, grace_s, extend=extend, warn_only=warn_only))
        self.lease_s = lease_s
        self.now_s = 1000.0
        self.end_s = self.now_s + lease_s
        self.actions: list[tuple[Action, float]] = []
        self.lost = False
        self.extends = False

    def run_until(self, now_s: float) -> None:
        while self.now_s < now_s:
            action, wait_s = self.watch.step(self.now_s, self.end_s - self.now_s, lost=self.lost)
            assert wait_s > 0 or action is Action.TERM
            if action is not Action.NOTHING and (action is not Action.KILL or Action.KILL not in self.done()):
                self.actions.append((action, round(self.end_s - self.now_s, 6)))
            if action is Action.EXTEND and self.extends:
                self.end_s = self.now_s + self.lease_s
            self.now_s += max(wait_s, 0.0001)

    def done(self) -> list[Action]:
        return [act for act, _ in self.actions]


def test_term_precedes_kill_by_the_grace_period() -> None:
    line = Timeline(30, 5)
    line.run_until(line.end_s)
    (term, term_left), (kill, kill_left) = line.actions
    assert (term, kill) == (Action.TERM, Action.KILL)
    assert term_left == pytest.approx(5.2, abs=0.01)
    assert kill_left == pytest.approx(0.2, abs=0.01)
    assert line.watch.expired


@pytest.mark.costly
@settings(derandomize=True, deadline=None)
@given(st.floats(1, 250), st.floats(0, 1))
def test_kill_always_precedes_the_lease_end(lease_s: float, share: float) -> None:
    grace_s = share * lease_s * 0.9
    line = Timeline(lease_s, grace_s)
    line.run_until(line.end_s + 1)
    left = dict(line.actions)
    assert 0 < left[Action.KILL] <= left[Action.TERM]
    assert left[Action.TERM] - left[Action.KILL] >= grace_s - 0.002


def test_lease_is_extended_after_each_third() -> None:
    line = Timeline(30, 5, extend=True)
    line.extends = True
    line.run_until(line.now_s + 95)
    assert set(line.done()) == {Action.EXTEND}
    assert [round(left) for _, left in line.actions] == [20] * 9


def test_failed_extensions_are_retried_until_term() -> None:
    line = Timeline(30, 5, extend=True)
    line.run_until(line.end_s)
    assert line.done()[-2:] == [Action.TERM, Action.KILL]
    assert 13 <= line.done().count(Action.EXTEND) <= 16


def test_lost_lock_sends_term_at_once() -> None:
    line = Timeline(30, 5)
    line.run_until(line.now_s + 3)
    assert line.actions == []
    line.lost = True
    line.run_until(line.now_s + 6)
    (term, term_left), (kill, kill_left) = line.actions
    assert (term, kill) == (Action.TERM, Action.KILL)
    assert term_left == pytest.approx(27, abs=0.3)
    assert kill_left == pytest.approx(22, abs=0.3)


def test_kill_follows_term_at_once_after_a_long_suspend() -> None:
    line = Timeline(30, 5)
    line.run_until(line.now_s + 1)
    line.now_s = line.end_s + 10
    line.run_until(line.now_s + 0.1)
    assert line.done() == [Action.TERM, Action.KILL]


def test_warn_only_warns_once_after_expiry() -> None:
    line = Timeline(30, 5, warn_only=True)
    line.run_until(line.end_s - 0.3)
    assert line.actions == []
    assert not line.watch.expired
    line.run_until(line.end_s + 5)
    assert line.done() == [Action.WARN]
    assert line.watch.expired


def test_requested_stop_gets_the_grace_period_and_is_not_an_expiry() -> None:
    watch = LeaseWatch(Job(["cmd"], 30, 2))
    watch.kill_by(12.0)
    assert watch.step(11.9, 20.0, lost=False)[0] is Action.NOTHING
    assert watch.step(12.0, 20.0, lost=False)[0] is Action.KILL
    assert not watch.expired


def test_long_grace_period_does_not_prevent_extension():
    line = Timeline(30, 25, extend=True)
    line.extends = True
    line.run_until(line.now_s + 95)
    assert set(line.done()) == {Action.EXTEND}


def test_grace_period_of_a_requested_stop_ends_with_the_lease():
    watch = LeaseWatch(Job(["cmd"], 30, 5))
    watch.kill_by(15.0)
    assert watch.step(10.1, 0.1, lost=False)[0] is Action.KILL


def test_lease_is_extended_through_a_grace_period_that_outlasts_it():
    line = Timeline(30, 5, extend=True)
    line.extends = True
    line.watch.kill_by(line.now_s + 95)
    line.run_until(line.now_s + 96)
    assert line.done() == [Action.EXTEND] * 9 + [Action.KILL]
