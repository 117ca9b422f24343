"""Duration histograms and queue pages."""

from hypothesis import given
from hypothesis import strategies as st

from tests.server.locks.manager.harness import MS, Harness, S, clients
from ticketing.server.locks.change import ChangeOwner
from ticketing.server.locks.commands import Revoke
from ticketing.server.locks.manager.stats import BOUNDS_S, BUCKETS, Durations


@given(st.lists(st.integers(-(1 << 70), 1 << 70), max_size=30))
def test_histogram_counts_are_cumulative(values: list[int]) -> None:
    durations = Durations()
    for value in values:
        durations.add(value)
    cumulative = durations.cumulative()
    assert len(cumulative) == BUCKETS == len(BOUNDS_S) + 1
    assert cumulative[-1] == len(values)
    assert durations.sum_ns == sum(max(value, 0) for value in values)
    for bound_s, below in zip(BOUNDS_S, cumulative, strict=False):
        assert below == sum(value < bound_s * S for value in values)


def test_bucket_range() -> None:
    assert BOUNDS_S[0] == 0.000125
    assert BOUNDS_S[-1] > 12 * 3600


def counted(durations: Durations) -> tuple[int, int]:
    return durations.cumulative()[-1], durations.sum_ns


def test_wait_and_hold_times_are_recorded() -> None:
    harness = Harness()
    a, b = clients("ab")
    token = harness.hold(a, 1)
    assert counted(harness.stats.waits) == (1, 0)
    harness.acquire(b, 2)
    harness.now += 70 * MS
    harness.release(a, token)
    harness.drain()
    assert counted(harness.stats.waits) == (2, 70 * MS)
    assert counted(harness.stats.holds) == (1, 70 * MS)
    harness.now += 30 * MS
    harness.release(b, token + 1)
    harness.drain()
    assert counted(harness.stats.holds) == (2, 100 * MS)


def test_only_an_effective_revocation_records_a_hold_time() -> None:
    harness = Harness()
    (a,) = clients("a")
    token = harness.hold(a, 1)
    harness.now += 5 * MS
    for number in (token + 1, token):
        harness.lock_manager.revoke(
            Revoke(f"id-{number}", ChangeOwner(b"k", number), "ops", ""), lambda _outcome: None, harness.now
        )
        harness.drain()
    assert counted(harness.stats.holds) == (1, 5 * MS)


def test_the_queue_of_a_key_is_read_page_by_page_in_its_order() -> None:
    harness = Harness()
    a, b = clients("ab")
    harness.hold(a, 1)
    for owner in range(2, 7):
        harness.now += MS
        harness.acquire(b, owner)
    manager = harness.lock_manager
    first = manager.queue_page(b"k", None, 2)
    assert [view.owner & 7 for view in first.queue] == [2, 3]
    assert first.more
    last = first.queue[-1]
    rest = manager.queue_page(b"k", (last.since_ns, last.owner), 10)
    assert [view.owner & 7 for view in rest.queue] == [4, 5, 6]
    assert not rest.more
    assert manager.waiting_for(b"k") == 5
    assert manager.queue_page(b"free", None, 10).queue == ()


def test_paging_continues_after_its_last_waiter_has_left() -> None:
    harness = Harness()
    a, b, c = clients("abc")
    harness.hold(a, 1)
    harness.acquire(b, 2)
    harness.acquire(c, 3)
    harness.acquire(b, 4)
    page = harness.lock_manager.queue_page(b"k", None, 2)
    last = page.queue[-1]
    harness.now += MS
    harness.acquire(b, 5)
    harness.lock_manager.session_ended(c, harness.now)
    rest = harness.lock_manager.queue_page(b"k", (last.since_ns, last.owner), 10)
    assert [view.owner & 7 for view in rest.queue] == [2, 4, 5], (
        "simultaneous waiters may repeat but are never missed"
    )


def test_each_bucket_keeps_its_longest_duration() -> None:
    durations = Durations()
    for duration_ns in (100, 50, 3 * 10**9, 10**15):
        durations.add(duration_ns)
    assert [ns for ns in durations.maxima_ns if ns] == [100, 3 * 10**9, 10**15]
