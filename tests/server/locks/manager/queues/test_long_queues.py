"""The work of a slice does not grow with the queue, when a holder is lost and its waiters are silent."""

from random import Random

import pytest

from tests.server.locks.manager.harness import Client, Harness, clients
from tests.support.calls import recorded_calls
from ticketing.server.locks.manager import manager
from ticketing.server.locks.manager.granting import liveness, lost_clients, next_waiter
from ticketing.server.locks.manager.queues.key_lists import INDEX_STRIDE, KeyLists, queue_from
from ticketing.server.locks.manager.records import ActiveKey, Waiter
from ticketing.server.locks.manager.session import ANSWERING, PROBED


@pytest.fixture(autouse=True)
def small_slices(monkeypatch):
    for module in (manager, liveness, lost_clients, next_waiter):
        for name in vars(module):
            if name.endswith("_PER_SLICE"):
                monkeypatch.setattr(module, name, 16)


def behind_a_lost_holder(sessions, seats=1):
    harness = Harness()
    harness.hold(Client("holder"), 1, lease=1)
    for owner, session in enumerate(sessions, 2):
        session.liveness = ANSWERING
        harness.want(session, owner, b"k" + b"".join(b" %d/%d" % (owner, n) for n in range(seats)), wait=99)
    harness.wait(2)
    harness.lock_manager.run_due(harness.now)
    harness.propose()
    harness.commit()
    return harness


def calls_of_slices(harness):
    """Run for long enough that a session counts as silent."""
    counts = []
    for _ in range(7):
        harness.wait(0.1)
        while harness.lock_manager.next_due_ns() <= harness.now:
            with recorded_calls() as calls:
                harness.lock_manager.run_due(harness.now)
            counts.append(len(calls.python) + len(calls.builtin))
    return counts


def work(outcome, waiters, seats=1):
    silent = Client("silent")
    harness = behind_a_lost_holder([silent] * waiters, seats)
    counts = calls_of_slices(harness)
    if outcome == "restored":
        silent.heard_ns = harness.now
        harness.lock_manager.lost_clients.answered(silent)
    elif outcome == "dropped":
        harness.end(silent)
    counts = counts if outcome == "skipped" else calls_of_slices(harness)
    assert (
        harness.lock_manager.waiting == {"skipped": waiters, "restored": waiters - 1, "dropped": 0}[outcome]
    )
    assert outcome == "dropped" or harness.stats.counters[outcome] == waiters
    return counts


@pytest.mark.parametrize("outcome", ["skipped", "restored", "dropped"])
def test_slices_grow_neither_with_the_queue_nor_with_its_key_sets(outcome):
    short, long, wide = work(outcome, 40), work(outcome, 400), work(outcome, 16, seats=15)
    assert sum(long) <= 15 * sum(short)
    assert max(long + wide) <= 1.5 * max(short)


def test_a_skipped_waiter_leaves_without_returning_to_its_position(client):
    harness = behind_a_lost_holder([client] * 4)
    calls_of_slices(harness)
    with recorded_calls() as calls:
        harness.end(client)
    assert "KeyLists.link" not in calls.python
    assert (harness.lock_manager.waiting, harness.lock_manager._waiters.skipped.count_on) == (0, {})


def test_the_check_reaches_the_last_session_although_the_next_waiter_leaves():
    sessions = clients("a" * 40)
    harness = behind_a_lost_holder(sessions)
    harness.lock_manager.run_due(harness.now)
    harness.end(next(each for each in sessions if each.liveness == ANSWERING))
    harness.run()
    assert [each.liveness for each in sessions if not each.ended] == [PROBED] * 39


def test_the_keys_that_awaited_one_answer_are_unblocked_in_slices(harness, client):
    checks, unblocked = harness.lock_manager.liveness, harness.lock_manager._waiters.unblocked
    keys = [ActiveKey(b"%d" % n, free=True) for n in range(30)]
    for key in keys:
        checks.check(client, harness.now, key)
    checks.end_check(client)
    assert (list(unblocked), checks.next_due_ns) == (keys[:16], 0)
    checks.run_due(harness.now)
    assert list(unblocked) == keys


def test_a_slice_of_timeouts_counts_each_key_of_a_set(harness, client):
    harness.hold(client, 1)
    for owner in range(2, 12):
        harness.want(client, owner, b"k a b c", wait=1)
    harness.wait(2)
    assert len(harness.lock_manager._waiters.deadlines.overdue(harness.now, 16)) == 4


def test_a_sparse_index_keeps_any_insertions_and_removals_in_order(client):
    draw, lists, state, present = Random(1), KeyLists(), ActiveKey(b"k", free=False), []
    with recorded_calls() as calls:
        for rank in draw.sample(range(1, 2_001), 2_000):
            present.append(Waiter(client, 0, 1, 1, rank, 0))
            present[-1].rank = rank
            lists.link(state, present[-1])
            if draw.random() < 0.4:
                lists.unlink(state, present.pop(draw.randrange(len(present))))
    assert queue_from(state.first) == sorted(present, key=lambda waiter: waiter.rank)
    assert len(lists._sorted[state]) < len(present) / 8
    assert calls.builtin.count("list.append") < 2_000 * 2 * INDEX_STRIDE  # one for each waiter passed
