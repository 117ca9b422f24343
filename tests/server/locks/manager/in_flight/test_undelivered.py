"""Undelivered grants and take-overs."""

import pytest

from tests.server.locks.manager.harness import MS, OWNER, Client, Harness, clients
from ticketing.protocol import frames
from ticketing.server.locks.change import ChangeOwner
from ticketing.server.locks.table.table import LockTable


def buffered(harness: Harness) -> list[tuple[int, int]]:
    """Return (expected token, next owner number) for each buffered command."""
    return [
        (c.expect, max(0, c.owner - OWNER))
        for c in harness.lock_manager.proposals._pending
        if isinstance(c, ChangeOwner)
    ]


@pytest.mark.parametrize("op", [frames.ACQUIRE, frames.Q])
def test_unwritten_grant_is_released_when_its_session_ends(
    op: int,
) -> None:
    harness = Harness()
    a, b = clients("ab")
    harness.acquire(a, 1, op=op)
    harness.acquire(b, 2)
    harness.propose()
    harness.commit()
    harness.end(a)
    assert buffered(harness) == [(1_000, 2)]
    harness.drain()
    assert harness.take_replies(b) == ["A2"]
    assert harness.stats.counters["undeliverable"] == 1


def test_written_grant_stays_held() -> None:
    harness = Harness()
    (a,) = clients("a")
    harness.acquire(a, 1)
    harness.drain()
    harness.release(a, 7)  # something else is in `out` when it ends
    harness.barrier()
    harness.end(a)
    harness.drain()
    assert harness.holder == 1


def test_grant_to_an_ended_session_is_released_before_the_backlog() -> None:
    harness = Harness()
    a, b = clients("ab")
    harness.acquire(a, 1)
    harness.propose()
    harness.end(a)
    harness.release(b, 1_000)  # a guessed token
    harness.acquire(b, 2)
    harness.commit()
    assert buffered(harness) == [(1_000, 2)]
    harness.drain()
    assert harness.take_replies(b) == ["A2", "N1000"]


def test_grant_of_an_earlier_term_is_never_released_as_undelivered() -> None:
    table = LockTable(1_000)
    table.apply([ChangeOwner(b"k", 0, OWNER + 1, 20)], 90_000 * MS)
    harness = Harness(table=table)
    (a,) = clients("a")
    # This process's previous manager buffered the reply in the same iteration.
    a.out.add(frames.encode_granted(1_000, OWNER + 1, b"k"))
    harness.end(a)
    assert not harness.lock_manager.proposals.has_pending


def test_taken_over_grant_can_become_undelivered_again() -> None:
    harness = Harness()
    a, b, c = clients("abc")
    harness.acquire(a, 1)
    harness.propose()
    harness.end(a)
    harness.acquire(b, 1)
    harness.end(b)
    harness.commit()
    assert buffered(harness) == [(1_000, 0)]
    harness.drain()
    harness.acquire(a, 1)
    harness.acquire(b, 1)
    harness.acquire(c, 1)
    assert harness.take_replies(c) == []


def test_a_waiting_request_of_the_same_owner_takes_over_when_the_older_session_ends() -> None:
    harness = Harness()
    a, b, c = clients("abc")
    harness.acquire(a, 1)
    harness.propose()
    harness.wait(0.1)
    harness.acquire(b, 2)
    harness.acquire(c, 1, op=frames.Q)
    assert harness.lock_manager.probes == [a]
    harness.end(a)
    assert harness.lock_manager.waiting == 1
    harness.wait(60)
    harness.run()
    harness.commit()
    harness.write()
    # The request arrived after the proposal, so it reports no wait and cannot time out.
    assert c.replies == [(frames.GRANTED_WAITED, 1_000, OWNER + 1, 0, b"k")]
    assert harness.stats.counters["taken_over"] == 1


def test_same_owner_takes_over_a_proposed_hand_over() -> None:
    harness = Harness()
    a, b, c, d = clients("abcd")
    token = harness.hold(a, 1)
    harness.acquire(b, 2)
    harness.acquire(c, 2)
    harness.acquire(d, 2)
    harness.release(a, token)
    harness.propose()
    harness.end(b)
    harness.end(c)
    harness.commit()
    assert (harness.take_replies(d), harness.holder) == (["A2"], 2)


def test_a_request_of_another_lease_or_an_ended_session_takes_nothing_over() -> None:
    harness = Harness()
    a, b, c = clients("abc")
    harness.acquire(a, 1)
    harness.propose()
    harness.acquire(b, 1, lease=21)
    harness.acquire(c, 1)
    harness.end(c)
    harness.end(a)
    harness.commit()
    assert buffered(harness) == [(1_000, 1)]
    harness.drain()
    assert harness.take_replies(b) == ["A1"]
    assert harness.table.held[b"k"].token == 1_001


def test_a_request_whose_wait_is_over_takes_nothing_over() -> None:
    harness = Harness()
    a, b = clients("ab")
    harness.acquire(a, 1)
    harness.propose()
    harness.acquire(b, 1, wait=1)
    harness.wait(1)
    harness.end(a)
    harness.run()
    harness.commit()
    assert harness.take_replies(b) == ["T1"]
    assert buffered(harness) == [(1_000, 0)]


@pytest.mark.parametrize(("owner", "lease"), [(0, 0), (OWNER + 2, 20)], ids=["released", "handed over"])
def test_grant_that_has_already_ended_is_answered_with_a_timeout(owner: int, lease: int) -> None:
    harness = Harness()
    (a,) = clients("a")
    harness.acquire(a, 1)
    harness.propose()
    commands = harness.log.pop()
    outcomes = harness.table.apply(commands, harness.now)
    harness.table.apply([ChangeOwner(b"k", 1_000, owner, lease)], harness.now)
    harness.lock_manager.applied(commands, outcomes, harness.now, mine=True)
    assert harness.take_replies(a) == ["T1"]
    assert harness.stats.counters["void"] == 1


def test_cancel_of_a_queued_copy_also_ends_its_owners_grant_in_flight(harness, client) -> None:
    harness.acquire(Client("earlier"), 1)
    harness.acquire(client, 1)
    harness.cancel(client, 1)
    harness.drain()
    assert harness.holder == 0


def test_a_request_that_is_being_cancelled_takes_nothing_over(harness, client) -> None:
    earlier = Client("earlier")
    harness.acquire(earlier, 1)
    harness.propose()
    harness.acquire(client, 1)
    harness.cancel(Client("other"), 1)
    harness.end(earlier)
    harness.drain()
    assert harness.take_replies(client) == ["T1"]


def test_another_owner_gets_a_new_grant_after_an_undelivered_one(harness, client) -> None:
    earlier = Client("earlier")
    token = harness.hold(client, 1)
    harness.acquire(earlier, 2)
    harness.release(client, token)
    harness.end(earlier)
    harness.acquire(client, 3)
    harness.drain()
    assert harness.holder == 3


@pytest.mark.parametrize(("keys", "held"), [(b"j", []), (b"k x", [b"k", b"x"])])
def test_a_request_for_other_keys_takes_nothing_over(harness, client, keys: bytes, held: list[bytes]) -> None:
    earlier = Client("earlier")
    harness.hold(client, 9, b"j")
    token = harness.hold(client, 8)
    harness.acquire(earlier, 1)
    harness.want(client, 1, keys)
    harness.release(client, token)
    harness.end(earlier)
    harness.drain()
    assert [key for key in (b"k", b"x") if key in harness.table.held] == held
