"""Basic lock manager behaviour: grant, queue, hand over, release and time out."""

import pytest

from tests.server.locks.manager.harness import FIRST_TOKEN, MS, OWNER, Harness, clients
from ticketing.common.units import NEVER_NS
from ticketing.protocol import frames
from ticketing.server.locks.change import ChangeOwner


def test_a_free_key_is_granted_when_its_entry_is_applied_and_not_before() -> None:
    harness = Harness()
    (a,) = clients("a")
    harness.acquire(a, 1)
    harness.propose()
    assert harness.take_replies(a) == []
    harness.commit()
    assert harness.take_replies(a) == ["A1"]
    assert harness.holder == 1
    assert harness.lock_manager.keys.states == {}


def test_a_release_hands_the_key_to_the_head_of_the_queue_with_one_entry() -> None:
    harness = Harness()
    a, b, c = clients("abc")
    token = harness.hold(a, 1)
    harness.acquire(b, 2)
    harness.acquire(c, 3)
    assert not harness.lock_manager.proposals.has_pending
    harness.release(a, token)
    harness.propose()
    (turn,) = harness.in_flight
    assert isinstance(turn, ChangeOwner)
    assert (turn.expect, turn.owner, turn.name) == (token, OWNER + 2, "client b")
    harness.commit()
    assert (harness.take_replies(a), harness.take_replies(b), harness.take_replies(c)) == (
        [f"R{token}"],
        ["A2"],
        [],
    )
    assert harness.table.held[b"k"].token == token + 1


def test_a_queue_is_served_in_the_order_of_arrival() -> None:
    harness = Harness()
    a, *others = clients("abcdefgh")
    harness.hold(a, 1)
    for number, client in enumerate(others):
        harness.acquire(client, 10 + number)
    order = []
    for _ in others:
        harness.release(a, harness.table.held[b"k"].token)
        harness.drain()
        order.append(harness.holder)
    assert order == [10, 11, 12, 13, 14, 15, 16]


def test_a_wait_that_runs_out_is_answered_and_leaves_the_queue() -> None:
    harness = Harness()
    a, b, c = clients("abc")
    token = harness.hold(a, 1, lease=100)
    harness.acquire(b, 2, wait=2)
    harness.acquire(c, 3, wait=5)
    assert harness.lock_manager.next_due_ns() == harness.now + 2_000 * MS
    harness.wait(2)
    harness.run()
    assert harness.take_replies(b) == ["T2"]
    harness.release(a, token)
    harness.drain()
    assert harness.holder == 3


def test_expiry_hands_the_key_over() -> None:
    harness = Harness()
    a, b = clients("ab")
    token = harness.hold(a, 1, lease=3)
    harness.acquire(b, 2)
    harness.wait(2.999)
    harness.run()
    assert not harness.lock_manager.proposals.has_pending
    harness.wait(0.001)
    assert harness.lock_manager.next_due_ns() == harness.now
    harness.drain()
    assert harness.take_replies(b) == ["A2"]
    harness.release(a, token)
    harness.drain()
    assert harness.take_replies(a) == [f"N{token}"]
    assert harness.stats.counters["expired"] == 1


def test_expiry_in_flight_is_not_proposed_twice_or_polled() -> None:
    harness = Harness()
    (a,) = clients("a")
    harness.hold(a, 1, lease=1)
    harness.wait(1)
    harness.run()
    harness.propose()
    harness.run()
    assert len(harness.in_flight) == 1
    assert not harness.lock_manager.proposals.has_pending
    due_ns = harness.lock_manager.next_due_ns()
    assert due_ns < NEVER_NS
    assert due_ns > harness.now


def test_no_lease_expires_while_the_leaders_clock_rate_is_proved_wrong() -> None:
    harness = Harness()
    (a,) = clients("a")
    harness.hold(a, 1, lease=1)
    harness.lock_manager.expiry.rate_ok = False
    harness.wait(5)
    harness.drain()
    assert harness.holder == 1
    assert harness.lock_manager.next_due_ns() == NEVER_NS
    harness.lock_manager.expiry.rate_ok = True
    harness.drain()
    assert harness.holder == 0


def test_extension_restarts_the_lease_and_never_shortens_it() -> None:
    harness = Harness()
    (a,) = clients("a")
    token = harness.hold(a, 1, lease=10)
    harness.wait(8)
    harness.extend(a, token, 3)
    harness.drain()
    assert harness.take_replies(a) == [f"X{token}"]
    harness.wait(9.9)
    harness.drain()
    assert harness.holder == 1
    harness.wait(0.1)
    harness.drain()
    assert harness.holder == 0


def test_waited_lies_between_the_reading_of_the_request_and_the_proposal_of_its_grant() -> None:
    harness = Harness()
    a, b = clients("ab")
    token = harness.hold(a, 1)
    harness.acquire(b, 2, op=frames.Q)
    harness.wait(1.2345678)
    harness.release(a, token)
    harness.wait(0.001)
    harness.propose()
    harness.wait(0.5)
    harness.commit()
    harness.write()
    assert b.replies == [(frames.GRANTED_WAITED, FIRST_TOKEN + 1, OWNER + 2, 1235, b"k")]


@pytest.mark.parametrize(
    ("wait", "lease", "owner"),
    [(256, 20, 1), (65_535, 20, 1), (10, 0, 1), (10, 251, 1), (0, 251, 1), (10, 20, -OWNER)],
)
def test_out_of_range_acquire_does_not_affect_other_requests(wait: int, lease: int, owner: int) -> None:
    harness = Harness()
    a, b = clients("ab")
    harness.acquire(a, owner, wait=wait, lease=lease)
    harness.acquire(b, 2, wait=255, lease=250)
    harness.drain()
    assert (harness.take_replies(a)[0][0], harness.take_replies(b)) == ("B", ["A2"])
    assert harness.stats.counters["busy_range"] == 1


def test_step_down_answers_unproposed_requests_and_lists_stranded_sessions() -> None:
    harness = Harness()
    a, b, c, d, e = clients("abcde")
    token = harness.hold(a, 1)
    harness.acquire(b, 2)
    harness.acquire(c, 3, op=frames.Q)
    harness.acquire(d, 4, b"other")
    harness.propose()
    harness.acquire(e, 5, b"third", op=frames.Q)  # buffered but never proposed
    harness.release(a, token)
    harness.lock_manager.step_down(harness.now)
    assert harness.lock_manager.stranded == [a, d]
    assert (
        harness.take_replies(b),
        harness.take_replies(c),
        harness.take_replies(d),
        harness.take_replies(e),
    ) == (["B2"], ["V3"], [], ["V5"])
    assert not harness.lock_manager.proposals.has_pending
    assert harness.lock_manager.waiting == 0


def test_shared_barrier_serves_requests_from_both_begins() -> None:
    """An iteration can propose twice, and Raft returns the same barrier until its round is sent."""
    harness = Harness()
    a, b, c = clients("abc")
    harness.release(a, 5)
    harness.lock_manager.barriers.begin(1)
    harness.release(b, 6)
    harness.lock_manager.barriers.begin(1)
    harness.release(c, 7)
    harness.lock_manager.barriers.begin(2)
    harness.lock_manager.barrier_passed(1, harness.now)
    assert [harness.take_replies(client) for client in (a, b, c)] == [["N5"], ["N6"], []]
    harness.lock_manager.barrier_passed(2, harness.now)
    assert harness.take_replies(c) == ["N7"]


def test_barrier_that_raft_refused_answers_nothing() -> None:
    harness = Harness()
    (a,) = clients("a")
    harness.release(a, 5)
    harness.lock_manager.barriers.begin(0)
    harness.lock_manager.barrier_passed(1, harness.now)
    assert harness.take_replies(a) == []
    harness.lock_manager.step_down(harness.now)
    assert harness.lock_manager.stranded == [a]
