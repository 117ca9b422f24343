"""Requests for several permits, against the invariants in design/specification.md#weights."""

import pytest

from tests.server.locks.manager.harness import OWNER, Harness, clients
from tests.server.locks.manager.steps import release, replies, take
from ticketing.protocol import frames
from ticketing.protocol.fields import HOLDS_MAX, PERMITS_MAX, SHARED, slots_in
from ticketing.protocol.rights import Rights
from ticketing.server.locks.change import ChangeOwner
from ticketing.server.locks.commands import Grant, GrantWeighted, Revoke
from ticketing.server.locks.manager.granting.nested_requests import ROUNDS_MAX
from ticketing.server.locks.manager.manager import ManagerLimits
from ticketing.server.locks.manager.session import ANSWERING

LONG = {"wait": 255, "lease": 250}


def slots_of(harness, token):
    return harness.table.held.find(b"k", token).slots


def queue(harness, client, *weights, first_owner=10, limit=4, **options):
    """Queue one request for each weight, with consecutive owners, and expect no reply."""
    for owner, weight in enumerate(weights, first_owner):
        harness.want(client, owner, limit=limit, weight=weight, **options)
    assert replies(harness, client) == []


# --- grants


def test_a_grant_takes_the_lowest_free_slots_and_its_reply_names_them(harness, client):
    tokens = [take(harness, client, owner, limit=8) for owner in range(1, 6)]
    for token in tokens[:2]:
        release(harness, client, token)
    harness.want(client, 6, limit=8, weight=3)
    harness.drain()
    ((op, token, owner, field, key),) = client.replies
    assert (op, owner, key) == (frames.PERMITS, OWNER + 6, b"k")
    assert slots_in(frames.split_permit(field)[0]) == slots_of(harness, token) == (0, 1, 5)


def test_one_grant_can_hold_the_largest_semaphore(harness, client):
    token = take(harness, client, 1, limit=PERMITS_MAX, weight=PERMITS_MAX)
    assert slots_of(harness, token) == tuple(range(PERMITS_MAX))


def test_only_a_weighted_request_uses_the_new_command(harness, client):
    harness.want(client, 1, limit=4)
    harness.want(client, 2, limit=4, weight=2)
    harness.propose()
    assert [type(command) for command in harness.in_flight] == [Grant, GrantWeighted]


def test_grants_in_flight_count_with_their_weights(harness, client):
    for owner, weight in enumerate((2, 2, 1), 1):
        harness.want(client, owner, limit=4, weight=weight)
    assert replies(harness, client) == ["Y1", "Y2"]


def test_the_smallest_limit_applies_to_the_sum(harness, client):
    token = take(harness, client, 1, limit=3, weight=2)
    queue(harness, client, 2, limit=8, other_limits=True)
    assert release(harness, client, token) == ["Y10"]


@pytest.mark.parametrize(
    ("keys", "limit", "weight"),
    [
        (b"k", 4, 0),
        (b"k", 4, 5),
        (b"k", 4, 10**18),
        (b"k", 0, 2),
        (b"j k", 0, 2),
        (b"k", SHARED, 2),
        (b"k", 0, 0),
    ],
)
def test_a_weight_out_of_range_is_refused(harness, client, keys, limit, weight):
    harness.want(client, 1, keys, limit=limit, weight=weight)
    assert replies(harness, client) == ["B1"]
    assert harness.stats.counters["busy_range"] == 1


def test_weights_are_unsupported_until_the_node_allows_them(harness, client):
    harness.lock_manager.weights_allowed = False
    harness.want(client, 1, limit=4, weight=2)
    harness.want(client, 2, limit=4)
    assert replies(harness, client) == ["U1", "P2"]
    harness.lock_manager.weights_allowed = True
    take(harness, client, 3, limit=4, weight=2)


# --- order


def test_a_large_waiter_holds_nothing_and_keeps_later_requests_behind_it(harness, client):
    first, second = (take(harness, client, owner, limit=4) for owner in (1, 2))
    queue(harness, client, 4, 1)
    harness.want(client, 3, limit=4, wait=0)
    assert replies(harness, client) == ["T3"]
    assert release(harness, client, first) == []
    assert harness.table.held.permits_in_use == 1
    assert release(harness, client, second) == ["Y10"]
    assert release(harness, client, harness.table.next_token - 1) == ["P11"]


def test_a_try_gets_all_its_permits_or_none(harness, client):
    take(harness, client, 1, limit=4, weight=2)
    harness.want(client, 2, limit=4, weight=3, wait=0)
    assert replies(harness, client) == ["T2"]
    take(harness, client, 3, limit=4, weight=2, wait=0)


@pytest.mark.parametrize("how", ["timeout", "cancel", "cancel elsewhere", "disconnect"])
def test_the_queue_moves_at_once_when_a_large_waiter_leaves(harness, how):
    small, large = clients("sl")
    take(harness, small, 1, limit=4)
    queue(harness, large, 4, wait=1, first_owner=2)
    queue(harness, small, 1, 2, 1)
    if how == "timeout":
        harness.wait(1)
    elif how == "disconnect":
        harness.end(large)
    else:
        harness.cancel(large if how == "cancel" else clients("e")[0], 2)
    harness.drain()
    assert replies(harness, small) == ["P10", "Y11"]


def test_a_large_waiter_keeps_its_turn_at_a_new_leader(harness, client):
    token = take(harness, client, 1, limit=4)
    new = Harness(table=harness.table, new_term=True, queues={b"k": []})
    queue(new, client, 1)
    queue(new, clients("l")[0], 4, first_owner=2, age_ms=3_000)
    new.wait(0.25)
    assert replies(new, client) == []
    assert release(new, client, token) == []
    assert new.table.held.find_owner(b"k", OWNER + 2).weight == 4


# --- ends


def test_equal_weights_are_handed_over_in_one_command(harness, client):
    take(harness, client, 1, limit=4)
    token = take(harness, client, 2, limit=4, weight=3)
    queue(harness, client, 3)
    harness.release(client, token)
    harness.propose()
    assert [type(command) for command in harness.in_flight] == [ChangeOwner]
    assert replies(harness, client) == ["Y10", f"R{token}"]
    assert slots_of(harness, token + 1) == (1, 2, 3)


@pytest.mark.parametrize(
    ("held", "waiting", "granted"),
    [(4, (1, 2, 1, 1), ["P10", "Y11", "P12"]), (1, (4, 1), ["Y10"]), (2, (3,), ["Y10"])],
)
def test_other_weights_follow_the_end_in_the_same_entry(harness, client, held, waiting, granted):
    token = take(harness, client, 1, limit=4, weight=held)
    queue(harness, client, *waiting)
    harness.release(client, token)
    harness.propose()
    harness.commit()
    assert harness.take_replies(client) == [f"R{token}", *granted]
    assert harness.table.held.permits_in_use == sum(waiting[: len(granted)])


@pytest.mark.parametrize("how", ["expiry", "cancel", "revocation"])
def test_every_end_frees_all_slots(harness, client, how):
    token = take(harness, client, 1, limit=4, weight=3, lease=1)
    queue(harness, client, 4)
    if how == "expiry":
        harness.wait(1)
    elif how == "cancel":
        harness.cancel(client, 1)
    else:
        harness.lock_manager.revoke(Revoke("id", ChangeOwner(b"k", token), "", ""), [].append, harness.now)
    assert "Y10" in replies(harness, client)


def test_a_grant_that_reached_no_client_is_released(harness, client):
    harness.want(client, 1, limit=4, weight=3)
    harness.propose()
    harness.commit()
    harness.end(client)
    harness.drain()
    assert (harness.table.held.count, harness.stats.counters["undeliverable"]) == (0, 1)


@pytest.mark.parametrize(("held", "granted"), [(1, ["Y10"]), (2, [])])
def test_a_silent_waiter_gets_its_last_chance_only_if_its_weight_fits(harness, held, granted):
    healthy, silent = clients("hs")
    silent.liveness = ANSWERING
    take(harness, healthy, 1, limit=4, weight=held, **LONG)
    take(harness, healthy, 2, limit=4, weight=2, lease=1)
    queue(harness, silent, 3, wait=5)
    for _ in range(49):
        harness.wait(0.1)
        assert replies(harness, silent) == []
    harness.wait(0.1)
    harness.drain()
    assert replies(harness, silent) == (granted or ["T10"])


# --- nested requests


def test_a_holder_passes_a_large_waiter_that_needs_its_permit(harness, client):
    token = take(harness, client, 1, limit=4)
    queue(harness, client, 4, 1)
    take(harness, client, 2, limit=4, weight=2, holds=[token])


def test_a_holder_does_not_pass_if_the_other_holders_can_make_room(harness, client):
    own, other = (take(harness, client, owner, limit=4) for owner in (1, 2))
    queue(harness, client, 3)
    queue(harness, client, 1, first_owner=3, holds=[own])
    assert release(harness, client, other) == ["Y10"]


def test_a_caller_that_cannot_name_all_its_grants_passes_too(harness, client):
    take(harness, client, 1, limit=4)
    queue(harness, client, 4)
    take(harness, client, 2, limit=4, holds=range(1, HOLDS_MAX + 1))


def test_a_cycle_through_another_key_is_passed(harness, client):
    permit, lock = take(harness, client, 1, limit=4), take(harness, client, 2, b"j")
    queue(harness, client, 4)
    queue(harness, client, 1, first_owner=3, holds=[lock])
    harness.want(client, 4, b"j", holds=[permit])
    harness.wait(0.1)
    assert replies(harness, client) == ["P3"]


@pytest.mark.parametrize("bystanders", [0, 1])
def test_a_caller_that_always_holds_permits_passes_for_a_bounded_number_of_rounds(
    harness, client, bystanders
):
    """A bystander holds a permit throughout. The large waiter does not need it, so it must not prolong a round."""
    for _ in range(bystanders):
        take(harness, client, 1, limit=8, **LONG)
    token = take(harness, client, 2, limit=8, weight=2)
    queue(harness, client, 7, first_owner=3, limit=8)
    for owner in range(10, 10 + ROUNDS_MAX):
        former, token = token, take(harness, client, owner, limit=8, weight=2, holds=[token])
        assert release(harness, client, former) == []
    queue(harness, client, 2, first_owner=4, limit=8, holds=[token])
    assert release(harness, client, token) == ["Y3"]


# --- limits and reports


def test_max_held_counts_permits_and_the_other_limits_count_a_request_once(client):
    harness = Harness(ManagerLimits(keys=2))
    client.rights = Rights("team", max_held=9, max_waiting=1)
    token = take(harness, client, 1, limit=8, weight=6)
    harness.want(client, 9, b"other", limit=8, weight=4)
    assert replies(harness, client) == ["B9"]
    queue(harness, client, 3, limit=8)
    assert harness.table.held.by_token_name == {"team": 6}
    assert harness.lock_manager.waiting_by_token_name == {"team": 1}
    release(harness, client, token)
    assert harness.table.held.by_token_name == {"team": 3}


def test_the_queue_and_the_calls_that_gave_up_show_their_weights(harness, client):
    take(harness, client, 1, limit=4, weight=3)
    queue(harness, client, 2, 1, 3, wait=1)
    assert [one.weight for one in harness.lock_manager.queue_page(b"k", None, 9).queue] == [2, 1, 3]
    harness.wait(1)
    harness.drain()
    assert sorted(row.weight for row in harness.stats.take_give_ups(harness.now)) == [1, 2, 3]
