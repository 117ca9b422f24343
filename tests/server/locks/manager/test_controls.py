"""Pools and pauses in the lock manager. test_scheduling_random.py mixes them with every other kind of request."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.server.locks.manager.harness import Harness, clients
from tests.server.locks.manager.steps import release, replies, take
from tests.server.locks.table.snapshots import load, read_all
from ticketing.protocol import frames
from ticketing.protocol.fields import SHARED, marker_of
from ticketing.protocol.frames import Cause, Explanation
from ticketing.protocol.rights import Rights
from ticketing.server.locks.controls import Controls, Decision, Pause, Pool
from ticketing.server.locks.manager.controls import ControlIndex
from ticketing.server.locks.manager.manager import ManagerLimits

INCIDENT = Pause(who="ops", reason="incident", until_ms=7)
PAUSED = Explanation(Cause.PAUSED, b"k", 7, "ops", "incident")


def set_pool(harness, limit, *disabled):
    broken = dict.fromkeys(disabled, Decision(who="ops", reason="fan broken"))
    harness.lock_manager.set_controls(Controls(pools={"k": Pool(limit=limit, disabled=broken)}))


def pause(harness, *keys):
    harness.lock_manager.set_controls(Controls(keys=dict.fromkeys(keys, INCIDENT)))


def slots(harness, token):
    return tuple(harness.table.held.find(b"k", token).slots)


def explained(harness, client):
    """Return the explanations and the letters of the other replies."""
    harness.drain()
    found = [
        frames.parse_explanation(one[4]) if one[0] == frames.EXPLANATION else chr(one[0])
        for one in client.replies
    ]
    client.replies.clear()
    return found


@pytest.fixture
def curious():
    (client,) = clients("z")
    client.reads_explanations = True
    return client


# --- pools


def test_a_pool_grows_shrinks_and_loses_a_slot_without_revoking_anybody(harness, client):
    old = take(harness, client, 1, limit=2, weight=2)
    set_pool(harness, 3)
    first = take(harness, client, 2, pool=True)
    harness.want(client, 3, pool=True, weight=2)
    assert (slots(harness, first), replies(harness, client)) == ((2,), [])
    set_pool(harness, 5, 2)
    assert (replies(harness, client), slots(harness, first + 1)) == (["Y3"], (3, 4))

    harness.want(client, 4, pool=True)
    assert release(harness, client, first) == []
    set_pool(harness, 3)
    assert replies(harness, client) == []
    assert release(harness, client, old) == ["P4"]
    assert harness.table.held.permits_in_use == 3


def test_a_stated_limit_is_no_conflict_and_bounds_only_its_own_slots(harness, client):
    set_pool(harness, 4)
    low = take(harness, client, 1, limit=1)
    assert [
        slots(harness, take(harness, client, owner, limit=limit)) for owner, limit in ((2, 9), (3, 3))
    ] == [(1,), (2,)]
    harness.want(client, 4, limit=2)
    assert replies(harness, client) == []
    assert release(harness, client, low) == ["P4"]
    assert [caller.limit for caller in harness.lock_manager.stated_limits(b"k", harness.now)] == [1, 2, 3, 9]


def test_a_pools_permit_changes_hands_in_one_entry(harness, client):
    set_pool(harness, 2, 0)
    token = take(harness, client, 1, pool=True)
    harness.want(client, 2, pool=True)
    harness.release(client, token)
    harness.propose()
    harness.commit()
    assert slots(harness, token + 1) == (1,)


def test_a_pool_that_has_outgrown_a_holders_limit_survives_a_snapshot(harness, client):
    take(harness, client, 1, limit=1)
    set_pool(harness, 3)
    take(harness, client, 2, pool=True, weight=2)
    reader = harness.table.begin_snapshot()
    assert (reader.header().format, load(reader, read_all(reader)).checksum()) == (
        5,
        harness.table.checksum(),
    )


@pytest.mark.parametrize(("keys", "limit"), [(b"k", 0), (b"j k", 0), (b"k", SHARED)])
def test_an_idle_pools_name_is_no_lock(harness, client, keys, limit):
    set_pool(harness, 3)
    harness.want(client, 1, keys, limit=limit, holds=())
    harness.drain()
    assert [(chr(reply[0]), reply[3]) for reply in client.replies] == [("J", 3)]


@pytest.mark.parametrize("queued", [False, True])
def test_a_caller_without_a_limit_needs_a_pool(harness, client, queued):
    if queued:
        set_pool(harness, 2, 1)
        take(harness, client, 1, pool=True)
    harness.want(client, 2, pool=True)
    harness.lock_manager.set_controls(Controls())
    harness.drain()
    assert [(chr(reply[0]), reply[3]) for reply in client.replies] == [("J", frames.NO_POOL)]


def test_a_waiter_learns_at_once_that_its_full_pool_was_removed(harness, client):
    set_pool(harness, 1)
    take(harness, client, 1, pool=True)
    harness.want(client, 2, pool=True)
    harness.lock_manager.set_controls(Controls())
    harness.want(client, 3, limit=1)  # It must not conflict with the 10,000 of the waiter ahead.
    assert replies(harness, client) == ["J2"]


def test_a_pool_request_before_the_finished_upgrade_is_unsupported(harness, client):
    harness.lock_manager.pools_allowed = False
    harness.want(client, 1, pool=True)
    assert replies(harness, client) == ["U1"]


@pytest.mark.parametrize("queued", [False, True])
def test_a_weight_that_can_never_fit_blocks_nobody(harness, client, curious, queued):
    set_pool(harness, 4, *(() if queued else (3,)))
    take(harness, client, 1, pool=True)
    harness.want(curious, 2, pool=True, weight=4)
    harness.want(client, 3, pool=True)
    set_pool(harness, 4, 3)
    assert explained(harness, curious) == [
        Explanation(Cause.POOL_TOO_SMALL, b"k", 3, "ops", "fan broken"),
        "B",
    ]
    assert replies(harness, client) == ["P3"]


def test_a_nested_request_passes_a_waiter_that_needs_its_callers_slot(harness, client):
    set_pool(harness, 3)
    token = take(harness, client, 1, pool=True)
    harness.want(client, 2, limit=1)
    harness.want(client, 3, pool=True, holds=(token,))
    assert replies(harness, client) == ["P3"]


def test_a_weight_above_the_quota_is_explained(harness, curious):
    curious.rights = Rights("team", max_held=2)
    harness.want(curious, 1, limit=8, weight=8)
    assert explained(harness, curious) == [Explanation(Cause.OVER_QUOTA, b"k", 2, "team"), "B"]


# --- pauses


@pytest.mark.parametrize(("keys", "limit"), [(b"k", 0), (b"j k", 0), (b"k", SHARED), (b"k", 1)])
def test_a_paused_key_drains_and_keeps_its_queue(harness, client, keys, limit):
    token = take(harness, client, 1, keys, limit=limit)
    pause(harness, "k")
    for owner in (2, 3):
        harness.want(client, owner, keys, limit=limit)
    harness.extend(client, token)
    assert replies(harness, client) == [f"X{token}"]
    assert release(harness, client, token) == []
    assert not harness.table.held
    pause(harness)
    assert replies(harness, client)[0][1:] == "2"


@pytest.mark.parametrize("keys", [b"k", b"j k"])
def test_callers_that_ask_learn_the_reason_of_a_pause(harness, client, curious, keys):
    pause(harness, "k")
    for caller, owner in ((client, 1), (curious, 3)):
        harness.want(caller, owner, keys, wait=0)
        harness.want(caller, owner + 1, keys, wait=1)
    harness.wait(1)
    assert explained(harness, curious) == [PAUSED, "B", PAUSED, "T"]
    assert explained(harness, client) == ["B", "T"]
    assert not harness.stats.key_failed_waits


def test_an_inspection_has_the_pause_and_the_pool(harness, curious):
    harness.lock_manager.set_controls(Controls(keys={"k": INCIDENT}, pools={"k": Pool(limit=12)}))
    harness.lock_manager.inspect(curious, 5, b"k", frames.AT_ONCE, 0, harness.now)
    harness.drain()
    assert explained(harness, curious) == [PAUSED, Explanation(Cause.POOL, b"k", 12), "S"]


def test_a_try_acquire_behind_a_release_is_refused_by_a_new_pause(harness, client):
    token = take(harness, client, 1)
    harness.release(client, token)
    harness.budget = 0
    harness.want(client, 2, wait=0)
    pause(harness, "k")
    harness.budget = 1 << 20
    assert replies(harness, client) == [f"R{token}", "B2"]


@pytest.mark.parametrize("key", ["k", "k" * 128])
def test_a_pause_covers_the_marker_of_once(harness, client, key):
    pause(harness, key)
    harness.want(client, 1, marker_of(key).encode(), wait=0)
    assert replies(harness, client) == ["B1"]


@pytest.mark.parametrize(
    ("limits", "rights"),
    [({"waiters": 8}, {}), ({"waiters_per_session": 8}, {}), ({"keys": 8}, {}), ({}, {"max_waiting": 8})],
)
def test_a_paused_prefix_leaves_half_of_each_limit_to_other_keys(client, limits, rights):
    harness, client.rights = Harness(ManagerLimits(**limits)), Rights("team", **rights)
    harness.lock_manager.set_controls(Controls(prefixes={"hot/": INCIDENT}))
    for owner in range(1, 9):
        harness.want(client, owner, b"hot/%d" % owner)
    assert replies(harness, client) == ["B5", "B6", "B7", "B8"]
    harness.want(client, 9, b"hot/renewed", age_ms=255_000)
    token = take(harness, client, 10)
    harness.want(client, 11)
    assert release(harness, client, token) == ["G11"]


def test_the_full_queue_of_a_paused_key_counts_as_no_overload(client):
    harness = Harness(ManagerLimits(waiters_per_key=2))
    pause(harness, "k")
    for owner in range(1, 4):
        harness.want(client, owner)
    assert replies(harness, client) == ["B3"]
    assert [harness.stats.counters[name] for name in ("busy_paused", "busy_key")] == [1, 0]


def test_the_longest_limited_wait_skips_paused_keys(harness, client):
    pause(harness, "k")
    harness.want(client, 1)
    harness.wait(5)
    waits = [harness.lock_manager.longest_wait_ns(harness.now, limited=limited) for limited in (False, True)]
    assert waits == [5 * 10**9, 0]


texts = st.text("ab/é", max_size=4)


@given(st.sets(texts, max_size=8), texts)
def test_the_index_finds_a_paused_prefix_exactly_if_there_is_one(prefixes, key):
    index = ControlIndex()
    index.load(Controls(prefixes={prefix: Pause(reason=prefix) for prefix in prefixes}))
    found = index.pause_of(key.encode())
    assert (found and found.reason) == min(filter(key.startswith, prefixes), key=len, default=None)
