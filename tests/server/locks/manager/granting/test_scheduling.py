"""Queue order across leaders, key sets and semaphores."""

from random import Random

import pytest

from tests.server.locks.manager.harness import FIRST_TOKEN, MS, OWNER, Harness, clients
from tests.server.locks.manager.steps import replies
from ticketing.protocol import frames
from ticketing.server.locks.change import ChangeOwner
from ticketing.server.locks.commands import Revoke
from ticketing.server.locks.manager.manager import ManagerLimits


def queue(harness, key=b"k"):
    return [view.owner - OWNER for view in harness.lock_manager.queue_page(key, None, 10**6).queue]


def after_failover(keys=b"k", limit=0):
    """Return a new leader's harness, in which owner 1 holds the keys from the previous term."""
    old = Harness()
    old.want(clients("o")[0], 1, keys, limit=limit)
    old.drain()
    return Harness(table=old.table, new_term=True)


# --- queue order


@pytest.mark.costly
def test_returning_waiters_are_ordered_by_age_and_precede_new_ones(harness, client):
    harness.hold(client, 1)
    harness.acquire(client, 2)
    ages = Random(1).sample(range(10, 20_010), 20_000)
    for age in ages:
        harness.want(client, age, age_ms=age)
    harness.want(client, 3)
    assert queue(harness) == [*sorted(ages, reverse=True), 2, 3]


def test_calls_from_a_cold_connection_keep_their_order(harness, client):
    harness.hold(client, 1)
    # Each frame was delayed less than the one before, so each improves the estimate of the client's clock.
    for owner, (age_ms, delay_ms) in enumerate([(40, 12), (45, 6), (50, 0)], start=2):
        harness.want(client, owner, age_ms=age_ms, delay_ms=delay_ms)
    assert queue(harness) == [2, 3, 4]


@pytest.mark.parametrize("options", [{}, {"keys": b"k other"}], ids=["lock", "key set"])
def test_backlogged_call_stays_behind_an_older_call_that_was_delayed(harness, client, options):
    harness.hold(client, 1)
    harness.want(client, 2, delay_ms=30, **options)
    harness.want(client, 3, age_ms=25, **options)
    assert queue(harness) == [2, 3]


def test_try_acquire_between_two_calls_does_not_change_their_order(harness, client):
    harness.hold(client, 1)
    harness.want(client, 2, delay_ms=30)
    harness.want(client, 9, b"free other", wait=0)
    harness.want(client, 3, age_ms=25)
    assert queue(harness) == [2, 3]


def test_newer_call_of_its_session_does_not_hold_a_returning_waiter_back(harness):
    a, b = clients("ab")
    harness.hold(a, 1)
    harness.want(b, 2, age_ms=100)
    harness.want(a, 3)
    harness.want(a, 4, age_ms=200)
    assert queue(harness) == [4, 2, 3]


def test_delay_in_a_socket_buffer_does_not_make_a_waiter_younger(harness):
    a, b = clients("ab")
    harness.hold(a, 1)
    harness.want(a, 2, age_ms=1_040)
    harness.want(b, 4, age_ms=1_000)
    harness.wait(1)
    harness.want(a, 3, age_ms=1_020, delay_ms=1_000)
    assert queue(harness) == [2, 3, 4]


@pytest.mark.parametrize(("keys", "limit", "grant"), [(b"k", 0, "G3"), (b"j k", 0, "G3"), (b"k", 1, "P3")])
def test_inherited_key_is_released_at_once_but_granted_after_the_pause(client, keys, limit, grant):
    harness = after_failover(keys, limit)
    harness.want(client, 2, limit=limit)
    harness.release(client, FIRST_TOKEN)
    harness.want(client, 9, b"free")
    assert replies(harness, client) == [f"R{FIRST_TOKEN}", "G9"]
    assert harness.lock_manager.next_due_ns() <= harness.now + 300 * MS
    harness.wait(0.2)
    harness.want(client, 3, limit=limit, age_ms=5_000)
    assert replies(harness, client) == []
    harness.wait(0.1)
    assert replies(harness, client) == [grant]


def test_waiter_whose_grant_was_lost_cancels_it_and_is_still_first(client):
    harness = after_failover()
    harness.want(client, 2, age_ms=1_000)
    harness.cancel(client, 1)
    assert replies(harness, client) == ["R1"]
    harness.want(client, 3, age_ms=2_000)
    harness.wait(0.3)
    assert replies(harness, client) == ["G3"]


@pytest.mark.parametrize(("returns", "expected"), [(False, ["G2"]), (True, ["T2", "G3"])])
def test_try_acquire_during_the_pause_yields_to_a_returning_waiter(client, returns, expected):
    harness = after_failover()
    harness.release(client, FIRST_TOKEN)
    replies(harness, client)
    harness.want(client, 2, wait=0)
    if returns:
        harness.want(client, 3, age_ms=1_000)
    harness.wait(0.3)
    assert replies(harness, client) == expected


# --- key sets


def test_waiting_set_holds_nothing_and_is_not_overtaken(harness, client):
    token = harness.hold(client, 1, b"b")
    harness.want(client, 2, b"a b")
    harness.want(client, 3, b"a", wait=0)
    harness.want(client, 4, b"a")
    assert replies(harness, client) == ["T3"]
    assert b"a" not in harness.table.held
    harness.release(client, token, b"b")
    assert replies(harness, client) == [f"R{token}", "G2"]
    assert harness.table.held[b"a"] is harness.table.held[b"b"]


def test_sets_that_overlap_in_a_cycle_are_served_in_order(client):
    harness = Harness(gate=False)
    for owner, keys in enumerate((b"a b", b"b c", b"c a", b"c b a"), 1):
        harness.want(client, owner, keys, lease=1)
    harness.lock_manager.gate_open = True
    for owner in (1, 2, 3, 4):
        assert replies(harness, client) == [f"G{owner}"]
        harness.wait(1)


@pytest.mark.parametrize("how", ["timeout", "cancel", "disconnect"])
def test_set_that_leaves_the_queue_unblocks_its_free_keys(harness, how):
    a, b = clients("ab")
    harness.hold(a, 1, b"a")
    harness.want(b, 2, b"a b", wait=1)
    harness.want(a, 3, b"b")
    {
        "timeout": lambda: harness.wait(1),
        "cancel": lambda: harness.cancel(b, 2, b"a"),
        "disconnect": lambda: harness.end(b),
    }[how]()
    assert replies(harness, a) == ["G3"]


@pytest.mark.parametrize(("keys", "limit"), [(b"a k b", 0), (b"k", 3)])
@pytest.mark.parametrize("how", ["release", "cancel", "expire", "revoke", "unwritten", "in flight"])
def test_every_ending_frees_the_whole_grant(harness, client, keys, limit, how):
    harness.want(client, 1, keys, limit=limit)
    harness.propose()
    if how == "in flight":
        harness.end(client)
    harness.commit()
    assert harness.table.held.find(b"k", FIRST_TOKEN)
    revocation = Revoke("id", ChangeOwner(b"k", FIRST_TOKEN), "", "")
    {
        "release": lambda: harness.release(client, FIRST_TOKEN),
        "cancel": lambda: harness.cancel(client, 1),
        "expire": lambda: harness.wait(20),
        "revoke": lambda: harness.lock_manager.revoke(revocation, lambda _: None, harness.now),
        "unwritten": lambda: harness.end(client),
        "in flight": lambda: None,
    }[how]()
    harness.drain()
    assert harness.table.held.can_grant((b"a", b"b", b"k"), 0)


def test_each_key_of_a_set_counts_towards_the_limits(client):
    harness = Harness(ManagerLimits(keys=3, waiters=3))
    harness.want(client, 1, b"a b")
    assert replies(harness, client) == ["G1"]
    for owner, keys in enumerate((b"c d", b"a b", b"b a"), 2):
        harness.want(client, owner, keys)
    assert replies(harness, client) == ["B2", "B4"]


# --- semaphores


@pytest.mark.costly
def test_permits_share_one_entry_and_a_release_hands_its_slot_over(harness, client):
    for owner in range(1, 10_003):
        harness.want(client, owner, limit=10_000)
    harness.propose()
    assert len(harness.in_flight) == 10_000
    harness.drain()
    assert [frames.split_permit(reply[3])[0] for reply in client.replies] == list(range(10_000))
    client.replies.clear()
    harness.release(client, FIRST_TOKEN + 77)
    harness.propose()
    assert len(harness.in_flight) == 1
    harness.commit()
    harness.write()
    assert client.replies[0] == (frames.PERMIT, FIRST_TOKEN + 10_000, OWNER + 10_001, 77 << 32, b"k")


def test_each_permit_has_its_own_lease(harness, client):
    for owner in (1, 2, 3, 4):
        harness.want(client, owner, limit=2, lease=2)
    assert replies(harness, client) == ["P1", "P2"]
    harness.extend(client, FIRST_TOKEN)
    assert replies(harness, client) == [f"X{FIRST_TOKEN}"]
    harness.wait(2)
    assert replies(harness, client) == ["P3"]


@pytest.mark.parametrize("stage", ["queued", "in flight", "held"])
@pytest.mark.parametrize(
    ("first", "keys", "second"), [(2, b"k", 3), (2, b"k", 0), (2, b"j k", 0), (0, b"k", 1)]
)
def test_another_limit_is_a_conflict(stage, first, keys, second):
    harness, (a, b) = Harness(gate=stage != "queued"), clients("ab")
    harness.want(a, 1, limit=first)
    if stage == "held":
        harness.drain()
    harness.want(b, 2, keys, limit=second)
    assert harness.take_replies(b) == ["K2"]


def test_older_client_gets_busy_until_the_semaphore_is_empty(harness, client):
    harness.want(client, 1, limit=2, lease=1)
    harness.acquire(client, 2)
    assert replies(harness, client) == ["B2", "P1"]
    harness.wait(1)
    harness.drain()
    harness.acquire(client, 3)
    assert replies(harness, client) == ["A3"]


@pytest.mark.parametrize(("keys", "limit"), [(b"a a", 0), (b"a b", 2), (b"a", 10_001)])
def test_invalid_request_is_refused(harness, client, keys, limit):
    harness.want(client, 1, keys, limit=limit)
    assert replies(harness, client) == ["B1"]


def test_semaphore_with_free_permits_is_not_paused_by_a_leader_change(client):
    harness = after_failover(limit=5)
    harness.release(client, FIRST_TOKEN)
    harness.want(client, 2, limit=5, wait=0)
    harness.want(client, 3, limit=5)
    assert replies(harness, client) == [f"R{FIRST_TOKEN}", "P2", "P3"]


def test_permits_fill_the_key_limit_exactly(client):
    harness = Harness(ManagerLimits(keys=2))
    for owner in (1, 2, 3):
        harness.want(client, owner, limit=5)
    assert replies(harness, client) == ["B3", "P1", "P2"]


def test_held_semaphores_and_sets_can_be_awaited_at_the_key_limit(client):
    harness = Harness(ManagerLimits(keys=3))
    harness.want(client, 1, limit=1, lease=1)
    harness.want(client, 2, b"a b", lease=1)
    assert replies(harness, client) == ["P1", "G2"]
    harness.want(client, 3, limit=1)
    harness.want(client, 4, b"a b")
    harness.wait(1)
    assert replies(harness, client) == ["P3", "G4"]


def test_permit_hand_over_needs_no_extra_iteration(harness, client):
    for owner in (1, 2, 3):
        harness.want(client, owner, limit=1)
    harness.drain()
    harness.release(client, FIRST_TOKEN)
    assert not harness.more()


def test_reordered_queue_drops_its_search_index_although_it_stays_long(harness, client):
    harness.hold(client, 1)
    for owner in range(2, 102):
        harness.want(client, owner, age_ms=owner)
    for owner in range(102, 202):
        harness.want(client, owner)
        harness.release(client, harness.table.held[b"k"].token)
        harness.drain()
    assert queue(harness) == list(range(102, 202))
    assert not harness.lock_manager._waiters.lists._sorted


@pytest.mark.parametrize("released", [None, 0, 1, 2])
def test_cancel_ends_every_permit_of_a_reused_owner(harness, client, released):
    for _ in range(3):
        harness.want(client, 1, limit=3)
    harness.drain()
    if released is not None:
        harness.release(client, FIRST_TOKEN + released)
    replies(harness, client)
    harness.cancel(client, 1)
    assert [reply for _slice in range(3) for reply in replies(harness, client)] == ["R1"]
    assert not harness.table.held


@pytest.mark.parametrize(
    ("keys", "limit", "hand_over"), [(b"k j", 0, False), (b"k", 1, False), (b"k", 1, True)]
)
def test_cancel_of_a_queued_copy_also_ends_the_grant_in_flight(harness, client, keys, limit, hand_over):
    if hand_over:
        harness.want(client, 9, keys, limit=limit)
        harness.drain()
    harness.want(client, 1, keys, limit=limit)
    if hand_over:
        harness.release(client, FIRST_TOKEN)
    harness.want(client, 1, keys, limit=limit)
    harness.cancel(client, 1)
    assert replies(harness, client)[-1] == "R1"
    assert not harness.table.held
