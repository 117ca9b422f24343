"""Revocations, queue views and status values."""

import pytest

from tests.server.locks.manager.harness import OWNER, Harness, S, clients
from ticketing.server.locks.change import ChangeOwner
from ticketing.server.locks.commands import Revoke
from ticketing.server.locks.manager.manager import LOST, ManagerLimits
from ticketing.server.locks.table.table import NO_EFFECT


def revoke(harness: Harness, token: int, ident: str = "id") -> list[int]:
    outcomes: list[int] = []
    command = Revoke(ident, ChangeOwner(b"k", token), "ops", "stuck")
    harness.lock_manager.revoke(command, outcomes.append, harness.now)
    return outcomes


def test_a_revocation_hands_the_key_to_the_head_of_the_queue() -> None:
    harness = Harness()
    a, b = clients("ab")
    token = harness.hold(a, 1)
    harness.acquire(b, 2)
    outcomes = revoke(harness, token)
    harness.drain()
    assert outcomes == [token + 1]
    assert (harness.take_replies(a), harness.take_replies(b)) == ([], ["A2"])
    assert harness.stats.counters["revoked"] == 1


def test_revocation_of_a_stale_token_has_no_effect() -> None:
    harness = Harness()
    a, b = clients("ab")
    token = harness.hold(a, 1)
    harness.acquire(b, 2)
    outcomes = revoke(harness, token + 5)
    harness.drain()
    assert outcomes == [NO_EFFECT]
    assert harness.holder == 1


@pytest.mark.parametrize("held_at_first", [False, True])
def test_try_gets_a_free_key_behind_revocations_without_effect(held_at_first: bool) -> None:
    harness = Harness()
    a, b = clients("ab")
    if held_at_first:
        revoke(harness, harness.hold(a, 1), "effective")
    outcomes = [revoke(harness, 5, ident) for ident in ("first", "second")]
    harness.acquire(b, 2, wait=0)
    harness.drain()
    assert outcomes == [[NO_EFFECT]] * 2
    assert harness.take_replies(b) == ["A2"]


def test_try_fails_on_a_held_key_behind_revocations_without_effect() -> None:
    harness = Harness()
    a, b = clients("ab")
    token = harness.hold(a, 1)
    for ident in ("first", "second"):
        revoke(harness, token + 5, ident)
    harness.acquire(b, 2, wait=0)
    harness.drain()
    assert (harness.take_replies(b), harness.holder) == (["T2"], 1)


def test_key_limit_holds_while_a_free_key_is_being_revoked() -> None:
    harness = Harness(ManagerLimits(keys=2))
    a, b = clients("ab")
    first = harness.hold(a, 1, b"one")
    harness.hold(a, 2, b"two")
    outcomes = revoke(harness, 5)
    harness.acquire(b, 3)
    assert (harness.take_replies(b), harness.stats.counters["busy_keys"]) == (["B3"], 1)
    harness.release(a, first, b"one")
    harness.drain()
    assert outcomes == [NO_EFFECT]
    revoke(harness, 5, "another")
    harness.acquire(b, 4)  # this is the one key that the limit allows
    harness.drain()
    assert [said[0] for said in harness.take_replies(b)] == ["A"]
    assert len(harness.table.held) == 2


def test_repeated_revocation_restores_the_head_of_the_queue() -> None:
    harness = Harness()
    a, b, c = clients("abc")
    revoke(harness, harness.hold(a, 1), "same")
    harness.drain()
    token = harness.hold(a, 1)
    harness.acquire(b, 2)
    harness.acquire(c, 3)
    outcomes = revoke(harness, token, "same")
    harness.drain()
    assert outcomes == [NO_EFFECT]
    assert harness.holder == 1
    harness.release(a, token)
    harness.drain()
    assert (harness.take_replies(b), harness.take_replies(c)) == (["A2"], [])


@pytest.mark.parametrize("reconnects", [False, True])
def test_a_failed_revocation_keeps_its_grantee_ahead_of_later_arrivals(reconnects: bool) -> None:
    harness = Harness()
    a, b, c, d = clients("abcd")
    revoke(harness, harness.hold(a, 1), "same")
    harness.drain()
    token = harness.hold(a, 1)
    harness.acquire(b, 2)
    revoke(harness, token, "same")
    harness.acquire(c, 3)
    if reconnects:
        harness.end(b)
        harness.wait(0.01)
        harness.acquire(d, 2)
    harness.drain()
    harness.release(a, token)
    harness.drain()
    assert (harness.take_replies(d if reconnects else b), harness.take_replies(c)) == (["A2"], [])


def test_head_cancelled_during_a_failed_revocation_is_not_restored() -> None:
    harness = Harness()
    a, b = clients("ab")
    revoke(harness, harness.hold(a, 1), "same")
    harness.drain()
    token = harness.hold(a, 1)
    harness.acquire(b, 2)
    harness.cancel(a, 2)
    harness.lock_manager.proposals.take_pending(harness.now)
    harness.lock_manager.proposals._cancels_in_flight.clear()
    harness.lock_manager.proposals.cancelling.clear()
    revoke(harness, token, "same")
    harness.propose()
    harness.table.cancelled.add(OWNER + 2)
    harness.commit()
    assert harness.take_replies(b) == ["T2"]


def test_a_revocation_waits_for_what_is_in_flight() -> None:
    harness = Harness()
    (a,) = clients("a")
    token = harness.hold(a, 1)
    harness.extend(a, token)
    outcomes = revoke(harness, token)
    harness.propose()
    assert len(harness.in_flight) == 1
    harness.drain()
    assert (outcomes, harness.take_replies(a), harness.holder) == ([0], [f"X{token}"], 0)


def test_step_down_reports_a_revocation_as_lost() -> None:
    harness = Harness()
    (a,) = clients("a")
    outcomes = revoke(harness, harness.hold(a, 1))
    harness.propose()
    harness.lock_manager.step_down(harness.now)
    assert harness.lock_manager.stranded == []
    assert outcomes == [LOST]
    harness.commit()  # only the next leader can report the outcome
    assert outcomes == [LOST]


def test_queue_page_lists_waiters_in_order() -> None:
    harness = Harness()
    a, b, c = clients("abc")
    harness.hold(a, 1, lease=30)
    harness.wait(1)
    harness.acquire(b, 2, wait=5)
    harness.acquire(c, 3)
    view = harness.lock_manager.queue_page(b"k", None, 10)
    assert not view.more
    assert [(w.owner - OWNER, w.name, w.source) for w in view.queue] == [
        (2, "client b", "host-b"),
        (3, "client c", "host-c"),
    ]
    assert view.queue[0].due_ns == harness.now + 5 * S
    first_only = harness.lock_manager.queue_page(b"k", None, 1)
    assert first_only.more
    assert len(first_only.queue) == 1
    assert harness.lock_manager.queue_page(b"unknown", None, 10) == ((), False)


def test_waiters_of_a_free_key_are_counted() -> None:
    harness = Harness(gate=False)
    (a,) = clients("a")
    harness.acquire(a, 1)
    assert (harness.holder, harness.lock_manager.waiting_for(b"k")) == (0, 1)


def test_queues_are_listed_by_their_length() -> None:
    harness = Harness(gate=False)
    (a,) = clients("a")
    lengths = {b"a": 1, b"b": 7, b"c": 3, b"d": 64, b"e": 2, b"f": 7}
    owner = 0
    for key, length in lengths.items():
        for _ in range(length):
            owner += 1
            harness.acquire(a, owner, key)
    assert [(v.key, v.waiting) for v in harness.lock_manager.longest_queues(4)] == [
        (b"d", 64),
        (b"b", 7),
        (b"f", 7),
        (b"c", 3),
    ]
    assert harness.lock_manager.keys_waited_for == len(lengths)


def test_the_longest_wait_is_that_of_the_oldest_request_still_waiting() -> None:
    harness = Harness()
    a, b, c = clients("abc")
    harness.hold(a, 1)
    assert harness.lock_manager.longest_wait_ns(harness.now) == 0
    harness.acquire(b, 2, wait=100)
    harness.wait(2)
    harness.acquire(c, 3, wait=5)
    harness.wait(1)
    assert harness.lock_manager.longest_wait_ns(harness.now) == 3 * S
    harness.cancel(b, 2)
    assert harness.lock_manager.longest_wait_ns(harness.now) == 1 * S


def test_a_standby_neither_counts_as_a_limited_wait_nor_hides_one() -> None:
    harness = Harness()
    a, b, c = clients("abc")
    harness.hold(a, 1)
    harness.acquire(b, 2, wait=255)
    harness.wait(2)
    assert harness.lock_manager.longest_wait_ns(harness.now, limited=True) == 0
    harness.acquire(c, 3, wait=254)
    harness.wait(1)
    assert harness.lock_manager.longest_wait_ns(harness.now, limited=True) == 1 * S
    assert harness.lock_manager.longest_wait_ns(harness.now) == 3 * S


def test_reused_owners_have_their_older_sessions_probed_once_in_a_row() -> None:
    harness = Harness()
    a, b, c = clients("abc")
    harness.hold(a, 1)
    harness.acquire(b, 2)
    harness.acquire(c, 2)
    harness.acquire(c, 2)
    harness.acquire(b, 2)
    assert harness.lock_manager.probes == [b, c]  # a session's own request does not cause a probe


def test_entries_of_earlier_terms_get_no_replies() -> None:
    harness = Harness()
    commands = [ChangeOwner(b"k", 0, OWNER + 1, 20)]
    outcomes = harness.table.apply(commands, harness.now)
    harness.lock_manager.applied(commands, outcomes, harness.now, mine=False)
    assert harness.lock_manager.keys.states == {}
    assert harness.stats.counters["granted"] == 0
