"""The pool of connections that have not authenticated."""

from hypothesis import given, settings
from hypothesis import strategies as st

from ticketing.server.shell.net.admission import AdmissionPool, PendingConnection


def small() -> AdmissionPool:
    return AdmissionPool(total=4, per_group=2, stalled_s=1.0)


def enter(pool: AdmissionPool, source: str, now: float) -> PendingConnection:
    pool_entry = PendingConnection(source)
    assert pool.arrive(pool_entry, now) == (True, None)
    return pool_entry


def test_source_at_its_limit_evicts_its_own_oldest_idle_connection() -> None:
    pool = small()
    enter(pool, "a", 0.0)
    oldest_of_b = enter(pool, "b", 0.1)
    enter(pool, "b", 0.2)
    assert pool.arrive(PendingConnection("b"), 2.0) == (True, oldest_of_b)


def test_source_at_its_limit_is_rejected_if_none_of_its_connections_is_idle() -> None:
    pool = small()
    enter(pool, "a", 0.0)
    enter(pool, "b", 1.5)
    enter(pool, "b", 1.5)
    assert pool.arrive(PendingConnection("b"), 2.0) == (False, None)
    assert len(pool) == 3


def test_ipv6_network_counts_as_one_source() -> None:
    pool = small()
    enter(pool, "2001:db8:1:2::1", 0.0)
    enter(pool, "2001:db8:1:2:ffff::2", 0.0)
    assert pool.arrive(PendingConnection("2001:db8:1:2::3"), 0.5) == (False, None)
    enter(pool, "2001:db8:1:3::1", 0.5)


def test_full_pool_evicts_the_oldest_idle_connection() -> None:
    pool = small()
    first, second, _, _ = (enter(pool, source, 0.0) for source in "abcd")
    pool.note_progress(first, 5.0)
    assert pool.arrive(PendingConnection("e"), 5.5) == (True, second)


def test_eviction_needs_the_idle_limit() -> None:
    pool = small()
    first = enter(pool, "a", 0.0)
    for source in "bcd":
        enter(pool, source, 0.0)
    assert pool.arrive(PendingConnection("e"), 0.999) == (False, None)
    assert pool.arrive(PendingConnection("e"), 1.001) == (True, first)


def test_leaving_frees_a_slot_and_is_idempotent() -> None:
    pool = small()
    pool_entries = [enter(pool, source, 0.0) for source in "abcd"]
    pool.leave(pool_entries[1])
    pool.leave(pool_entries[1])
    enter(pool, "e", 0.0)
    assert len(pool) == 4


def test_full_pool_evicts_from_the_busiest_source() -> None:
    pool = small()
    _, _, oldest_of_c, _ = (enter(pool, source, n / 10) for n, source in enumerate("abcc"))
    assert pool.arrive(PendingConnection("d"), 5.0) == (True, oldest_of_c)


@settings(max_examples=150, deadline=None)
@given(st.lists(st.tuples(st.sampled_from("ashl"), st.integers(0, 5), st.floats(0, 0.7)), max_size=80))
def test_limits_hold_for_any_event_order(events: list[tuple[str, int, float]]) -> None:
    pool = small()
    in_pool: list[PendingConnection] = []
    now = 0.0
    for what, number, step in events:
        now += step
        chosen = in_pool[number % len(in_pool)] if in_pool else None
        if what in "as":
            newcomer = PendingConnection(f"source {number % 3}")
            accepted, victim = pool.arrive(newcomer, now)
            if victim is not None:
                assert victim.progress_s <= now - 1.0
                in_pool.remove(victim)
            if accepted:
                in_pool.append(newcomer)
            else:
                assert not newcomer.in_pool
        elif chosen is None:
            continue
        elif what == "h":
            pool.note_progress(chosen, now)
        elif what == "l":
            pool.leave(chosen)
            in_pool.remove(chosen)
        assert len(pool) == len(in_pool) <= 4
        for source in range(3):
            of_source = [one for one in in_pool if one.source == f"source {source}"]
            assert len(of_source) <= 2
