"""A wait belongs to the call, however many requests and leaders it takes."""

import pytest

from tests.server.locks.manager.harness import MS, Harness, S, clients
from tests.server.locks.manager.steps import release, replies, take
from tests.support.frames import decode_request
from ticketing.protocol import frames
from ticketing.protocol.fields import SHARED
from ticketing.protocol.rights import Rights
from ticketing.server.locks.manager.give_ups import RENEWAL_NS, ROWS_PER_S
from ticketing.server.locks.manager.records import AGE_MAX_NS
from ticketing.server.locks.token_names import holder_label

KINDS = pytest.mark.parametrize(
    ("keys", "limit"), [(b"k", 0), (b"k", 1), (b"k other", 0), (b"other k", 0), (b"k", SHARED)]
)


def block(harness, client, limit=0):
    """Take `k`, so that a request with this limit must wait."""
    return take(harness, client, 1, limit=0 if limit == SHARED else limit, lease=250)


def wait_255_s(harness, holder, token):
    for seconds in (200, 55):
        harness.wait(seconds)
        harness.extend(holder, token, 250)
        replies(harness, holder)


def gave_up(harness):
    rows = harness.stats.take_give_ups(harness.now)
    return [(row.keys, row.label, row.cancelled, row.calls, row.waited_ns) for row in rows]


@KINDS
def test_a_renewed_call_keeps_its_wait_and_counts_once(harness, keys, limit):
    holder, job = clients("ab")
    manager, token = harness.lock_manager, block(harness, holder, limit)
    harness.want(job, 2, keys, limit=limit, wait=255)
    wait_255_s(harness, holder, token)
    assert replies(harness, job) == ["T2"]
    harness.want(job, 3, keys, limit=limit, wait=255, age_ms=255_000)
    harness.wait(35)
    assert manager.longest_wait_ns(harness.now) == 290 * S
    assert harness.now - manager.queue_page(b"k", None, 1).queue[0].began_ns == 290 * S

    release(harness, holder, token)
    ((_, granted, _, waited, _),) = job.replies
    assert waited & 0xFFFF_FFFF == 35_000, "the client computes its lease from the wait of this request alone"
    assert harness.table.held.find(b"k", granted).waited_ms == 290_000
    assert (harness.stats.waits.cumulative()[-1], harness.stats.waits.sum_ns) == (2, 290 * S)
    assert gave_up(harness) == []
    assert (harness.stats.counters["lapsed"], harness.stats.counters["timeout"]) == (1, 0)
    assert not harness.stats.key_timeouts


@KINDS
def test_a_call_that_finds_its_key_free_under_a_new_leader_has_still_waited(harness, client, keys, limit):
    token = take(harness, client, 1, keys, limit=limit, age_ms=4_000)
    assert harness.table.held.find(b"k", token).waited_ms == 4_000


def test_an_uncontended_grant_has_not_waited(harness, client):
    harness.hold(client, 1)
    assert harness.table.held[b"k"].waited_ms == 0


def test_an_absurd_age_is_cut(harness, client):
    frame = frames.encode_w(5, 5, 1, [b"k"], 0, 1, (1 << 64) - 1, None)
    harness.lock_manager.acquire(client, decode_request(frame), harness.now)
    harness.drain()
    assert harness.table.held[b"k"].waited_ms == AGE_MAX_NS // MS


def test_the_oldest_call_need_not_be_the_first_to_arrive(harness):
    holder, early, returning = clients("abc")
    block(harness, holder)
    harness.want(early, 2, wait=100)
    harness.wait(1)
    harness.want(returning, 3, wait=100, age_ms=9_000)
    assert harness.lock_manager.longest_wait_ns(harness.now, limited=True) == 9 * S
    harness.cancel(returning, 3)
    assert harness.lock_manager.longest_wait_ns(harness.now, limited=True) == 1 * S


def test_the_last_request_of_a_long_call_is_no_limited_wait(harness):
    holder, job = clients("ab")
    block(harness, holder)
    harness.want(job, 2, wait=30, age_ms=510_000)
    assert harness.lock_manager.longest_wait_ns(harness.now) == 510 * S
    assert harness.lock_manager.longest_wait_ns(harness.now, limited=True) == 0


@KINDS
@pytest.mark.parametrize("cancels", [False, True])
def test_a_call_that_gives_up_is_reported_once(harness, keys, limit, cancels):
    holder, job = clients("ab")
    block(harness, holder, limit)
    harness.want(job, 2, keys, limit=limit, wait=5, age_ms=2_000, note="build 7")
    harness.wait(3 if cancels else 6)
    if cancels:
        harness.cancel(job, 2, keys.split()[0])
    harness.drain()
    label = holder_label("client b", "", "build 7")
    assert gave_up(harness) == [(tuple(keys.split()), label, cancels, 1, (5 if cancels else 7) * S)]
    assert gave_up(harness) == []


def test_a_try_and_a_lost_connection_are_not_reported(harness):
    holder, job, lost, reconnected = clients("abcd")
    block(harness, holder)
    harness.want(job, 2, wait=0)
    harness.want(job, 3, b"k other", wait=0)
    harness.want(lost, 4)
    harness.want(lost, 5)
    harness.cancel(reconnected, 4)
    harness.drain()
    harness.end(lost)
    assert (harness.lock_manager.waiting, gave_up(harness)) == (0, [])


@pytest.mark.parametrize(("renewals", "steps_down", "timeouts"), [(0, False, 2), (1, False, 1), (0, True, 0)])
def test_a_longest_request_that_is_not_renewed_has_timed_out(harness, renewals, steps_down, timeouts):
    holder, job = clients("ab")
    token = block(harness, holder)
    for owner in (2, 3):  # Both calls begin in the same microsecond.
        harness.want(job, owner, wait=255)
    wait_255_s(harness, holder, token)
    assert gave_up(harness) == []
    for _ in range(renewals):
        harness.want(job, 4, wait=255, age_ms=255_000)
    if steps_down:
        harness.lock_manager.step_down(harness.now)
    harness.now += RENEWAL_NS
    assert gave_up(harness) == [((b"k",), "client b", False, 1, 255 * S)] * timeouts
    assert harness.stats.counters["timeout"] == timeouts


def test_a_rush_is_counted_exactly_in_a_bounded_number_of_rows():
    harness, keys, each = Harness(), 2 * ROWS_PER_S, 3
    holder, shop = clients("ab")
    shop.rights = Rights(name="shop")
    for number in range(keys):
        harness.acquire(holder, 1, b"%d" % number)
    harness.drain()
    for owner in range(keys * each):
        harness.want(shop, 2 + owner, b"%d" % (owner % keys), wait=1, note=f"order {owner}")
    harness.wait(1)
    assert gave_up(harness) == []
    harness.drain()
    assert [calls for *_, calls, _ in gave_up(harness)] == [1] * ROWS_PER_S
    harness.wait(1)
    *by_key, rest = gave_up(harness)
    assert {row[1:] for row in by_key} == {(holder_label("", "shop"), False, each, each * S)}
    assert len(by_key) == ROWS_PER_S
    assert rest[:4] == ((), "", False, keys * each - ROWS_PER_S * (1 + each))
