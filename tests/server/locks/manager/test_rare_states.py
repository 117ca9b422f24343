"""Full buffers and coincidences that the generated schedules do not reach (tests/sim/README.md)."""

import pytest

from tests.server.locks.manager.harness import BUDGET, MS, OWNER, Client, Harness
from tests.server.locks.manager.steps import release, replies, take
from ticketing.protocol.fields import SHARED
from ticketing.protocol.rights import Rights
from ticketing.server.locks.manager.admission.postponed import POSTPONED_MAX
from ticketing.server.locks.manager.granting import nested_requests, next_waiter
from ticketing.server.locks.manager.manager import LockManager, ManagerLimits
from ticketing.server.locks.manager.output import proposals
from ticketing.server.locks.manager.queues import nested
from ticketing.server.locks.manager.session import ANSWERING, PROBED


def test_acquire_that_cannot_be_postponed_is_refused_instead_of_overtaking(harness, client):
    harness.release(client, take(harness, client, 1))
    owners = range(2, POSTPONED_MAX + 3)
    for owner in owners:
        harness.want(client, owner, limit=1)
    assert harness.take_replies(client) == [f"B{owners[-1]}"]
    assert replies(harness, client)[1:] == ["P2"]


def test_repeated_cancels_beyond_a_batch_are_all_answered(harness, client, monkeypatch):
    monkeypatch.setattr(proposals, "CANCELS_PER_BATCH", 2)
    for _ in range(5):
        harness.cancel(client, 1)
    assert len(harness.lock_manager.proposals.deferred_cancels) == 1
    harness.propose()
    assert len(replies(harness, client)) == 5


def test_queued_readers_stay_within_the_key_limit(client):
    harness = Harness(ManagerLimits(keys=2))
    token = take(harness, client, 1)
    for owner in (2, 3, 4):
        harness.want(client, owner, limit=SHARED)
    assert sorted(release(harness, client, token)) == ["B4", "G2", "G3"]


def test_key_set_waits_for_the_next_slice_behind_many_ended_waits(harness, client, monkeypatch):
    monkeypatch.setattr(next_waiter, "SKIPS_PER_SLICE", 1)
    take(harness, client, 1, b"x")
    token = take(harness, client, 2, b"a")
    for owner in (3, 4, 5):
        harness.want(client, owner, b"b x", wait=1)
    harness.want(client, 6, b"a b")
    harness.release(client, token, b"a")
    harness.propose()
    harness.wait(1)
    harness.commit()
    assert sorted(replies(harness, client)) == ["G6", f"R{token}", "T3", "T4", "T5"]


def test_nested_request_over_its_quota_does_not_pass(harness, client):
    team = Client("team")
    team.rights = Rights("team", max_held=2)
    outer, token = take(harness, team, 1, b"a"), take(harness, client, 2, b"b")
    harness.want(client, 3, b"a b")
    harness.want(team, 4, b"b", holds=[outer])
    take(harness, team, 5, b"c")
    assert release(harness, client, token, b"b") == []
    assert replies(harness, team) == ["B4"]


def test_nested_key_set_passes_two_waiters_only_if_both_were_searched(harness, client, monkeypatch):
    monkeypatch.setattr(nested_requests, "STEPS_PER_SLICE", 1)
    outer = take(harness, client, 1, b"a")
    harness.want(client, 2, b"a b")
    harness.want(client, 3, b"a c")
    harness.want(client, 4, b"b c", holds=[outer])
    assert replies(harness, client) == []
    monkeypatch.undo()
    harness.now += nested_requests.RECHECK_NS
    assert replies(harness, client) == ["G4"]


@pytest.mark.parametrize(("wait", "expected"), [(1, ["G2", "T3"]), (10, ["G3", "T2"])])
def test_try_acquire_yields_to_an_older_call_only_while_that_waits(harness, client, wait, expected):
    other, token = Client("b"), take(harness, client, 1)
    harness.release(client, token)
    harness.propose()
    harness.lock_manager.gate_open = False
    harness.want(other, 2, wait=0)
    harness.want(other, 3, wait=wait, age_ms=1_000)
    harness.wait(1)
    harness.lock_manager.gate_open = True
    harness.commit()
    assert sorted(replies(harness, other)) == expected


@pytest.mark.parametrize("left", [False, True])
def test_paging_continues_behind_a_key_set(harness, client, left):
    take(harness, client, 1)
    for owner in (2, 3, 4):
        harness.now += MS
        harness.want(client, owner, b"j k")
    last = harness.lock_manager.queue_page(b"k", None, 2).queue[-1]
    if left:
        harness.cancel(client, 3, b"j")
        harness.drain()
    rest = harness.lock_manager.queue_page(b"k", (last.since_ns, last.owner), 10)
    assert [view.owner - OWNER for view in rest.queue] == [4]


@pytest.mark.parametrize("calls", [0, 1, 3])
def test_key_resumes_when_all_calls_of_a_late_summary_are_back(client, calls):
    """The calls began in the same microsecond, and the first is back before the summary."""
    harness = Harness(new_term=True, queues={b"k": []}, exact=True)
    harness.want(client, 1, age_ms=100)
    assert replies(harness, client) == []
    first_us = harness.lock_manager.keys.states[b"k"].first.first_us
    harness.lock_manager.pauses.expect({b"k": [first_us] * calls} if calls else {}, harness.now)
    for owner in range(2, calls + 1):
        assert replies(harness, client) == []
        harness.want(client, owner, age_ms=100)
    assert replies(harness, client) == ["G1"]


def test_session_that_an_earlier_term_probed_can_answer(harness, client):
    client.liveness = PROBED
    harness.lock_manager.lost_clients.answered(client)
    assert client.liveness == ANSWERING


def test_second_open_pauses_no_key(harness, client):
    harness.lock_manager.open(harness.now, 0, {b"k": []}, exact=True)
    harness.want(client, 1)
    assert replies(harness, client) == ["G1"]


def test_no_lease_expires_before_the_term_is_open(harness, client):
    take(harness, client, 1, lease=1)
    harness.wait(2)
    manager = LockManager(harness.table, ManagerLimits(), stats=harness.stats, dirty=[])
    manager.proposals.allow(harness.budget, harness.reserve)
    manager.run_due(harness.now)
    assert not manager.proposals.take_pending(harness.now)
    manager.open(harness.now, 0, {}, exact=True)
    manager.run_due(harness.now)
    assert manager.proposals.take_pending(harness.now)


def test_rounds_of_departed_waiters_are_bounded(harness, client, monkeypatch):
    monkeypatch.setattr(nested, "CARRIED_MAX", 2)
    token = take(harness, client, 1, limit=SHARED)
    for owner in (2, 3, 4):
        harness.want(client, owner, wait=1)
        take(harness, client, 10 + owner, limit=SHARED, holds=[token])
        harness.wait(1)
        assert replies(harness, client) == [f"T{owner}"]
    assert len(harness.lock_manager._waiters.nested._carried) == 2


def test_try_acquire_of_an_ended_session_is_not_granted(harness, client, monkeypatch):
    monkeypatch.setattr("ticketing.server.locks.manager.manager.DROPS_PER_SLICE", 0)
    other = Client("b")
    harness.release(client, take(harness, client, 1))
    harness.propose()
    harness.budget = 0
    harness.want(other, 2, wait=0)
    harness.want(client, 3)
    harness.end(other)
    harness.budget = harness.reserve
    harness.commit()
    monkeypatch.undo()
    assert replies(harness, client)[1:] == ["G3"]


def test_release_does_not_overtake_an_extension_that_waits_for_budget(harness, client):
    token = take(harness, client, 1)
    harness.budget = harness.reserve = 0
    harness.extend(client, token)
    harness.budget = harness.reserve = BUDGET
    harness.release(client, token)
    assert replies(harness, client) == [f"X{token}", f"R{token}"]


@pytest.mark.parametrize(
    ("event", "expected"), [("cancel", ["T1"]), ("try-acquire", ["T2", "G1"]), ("permit", ["K2", "G1"])]
)
def test_try_acquire_that_waits_for_budget_keeps_its_key_unless_cancelled(harness, client, event, expected):
    harness.budget = 0
    harness.want(client, 1, wait=0)
    if event == "cancel":
        harness.cancel(Client("b"), 1)
    else:
        harness.want(client, 2, wait=0, limit=int(event == "permit"))
    harness.budget = BUDGET
    assert replies(harness, client) == expected


def test_try_acquire_does_not_yield_to_a_younger_call_behind_an_ended_one(harness, client):
    harness.budget = 0
    harness.want(client, 1, wait=0)
    harness.want(Client("older"), 2, age_ms=1_000)
    harness.cancel(Client("b"), 2)
    harness.want(client, 3)
    harness.budget = BUDGET
    assert replies(harness, client) == ["G1"]


def test_waiter_does_not_overtake_a_try_acquire_that_waits_for_budget(harness, client):
    harness.budget = 0
    harness.want(client, 1, wait=0)
    harness.want(client, 2)
    harness.budget = BUDGET
    assert replies(harness, client) == ["G1"]


def test_key_set_does_not_overtake_on_its_last_key(harness, client):
    token = take(harness, client, 1)
    harness.want(client, 2)
    harness.want(client, 3, b"j k")
    assert release(harness, client, token) == ["G2"]
