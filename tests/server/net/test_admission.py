"""The pool of connections that have not authenticated."""

from __future__ import annotations

from hypothesis import given, settings
from hypothesis import strategies as st

from ticketing.server.net.admission import Admission, PendingConnection
from ticketing.server.settings import ShellLimits

SMALL = ShellLimits(unauthenticated=4, unauthenticated_per_source=2, tls_handshakes=2, silent_s=1.0)


def enter(pool: Admission, source: str, now: float) -> PendingConnection:
    pool_entry = PendingConnection(source)
    assert pool.arrive(pool_entry, now) == (True, None)
    return pool_entry


def test_source_at_its_limit_evicts_its_own_oldest_idle_connection() -> None:
    pool = Admission(SMALL)
    enter(pool, "a", 0.0)
    oldest_of_b = enter(pool, "b", 0.1)
    enter(pool, "b", 0.2)
    assert pool.arrive(PendingConnection("b"), 2.0) == (True, oldest_of_b)


def test_source_at_its_limit_is_rejected_if_none_of_its_connections_is_idle() -> None:
    pool = Admission(SMALL)
    enter(pool, "a", 0.0)
    enter(pool, "b", 1.5)
    enter(pool, "b", 1.5)
    assert pool.arrive(PendingConnection("b"), 2.0) == (False, None)
    assert len(pool) == 3


def test_ipv6_network_counts_as_one_source() -> None:
    pool = Admission(SMALL)
    enter(pool, "2001:db8:1:2::1", 0.0)
    enter(pool, "2001:db8:1:2:ffff::2", 0.0)
    assert pool.arrive(PendingConnection("2001:db8:1:2::3"), 0.5) == (False, None)
    enter(pool, "2001:db8:1:3::1", 0.5)


def test_full_pool_evicts_the_oldest_idle_connection() -> None:
    pool = Admission(SMALL)
    first, second, _, _ = (enter(pool, source, 0.0) for source in "abcd")
    pool.note_progress(first, 5.0)
    assert pool.arrive(PendingConnection("e"), 5.5) == (True, second)


def test_eviction_needs_more_than_the_idle_limit() -> None:
    pool = Admission(SMALL)
    first = enter(pool, "a", 0.0)
    for source in "bcd":
        enter(pool, source, 0.0)
    assert pool.arrive(PendingConnection("e"), 1.0) == (False, None)
    assert pool.arrive(PendingConnection("e"), 1.001) == (True, first)


def test_leaving_frees_a_slot_and_is_idempotent() -> None:
    pool = Admission(SMALL)
    pool_entries = [enter(pool, source, 0.0) for source in "abcd"]
    pool.leave(pool_entries[1])
    pool.leave(pool_entries[1])
    enter(pool, "e", 0.0)
    assert len(pool) == 4


def test_excess_handshakes_wait_in_order() -> None:
    pool = Admission(SMALL)
    first, second, third, fourth = (enter(pool, source, 0.0) for source in "abcd")
    for pool_entry in (second, first, fourth, third):
        pool.handshake_ready(pool_entry)
    assert pool.congested
    assert pool.next_handshake(0.0) == (second, None)
    assert pool.next_handshake(0.0) == (first, None)
    assert pool.next_handshake(0.0) == (None, None)
    pool.handshake_done(first)
    assert pool.next_handshake(0.0) == (fourth, None)
    assert not pool.congested


def test_stalled_handshake_is_evicted_only_if_another_waits() -> None:
    pool = Admission(SMALL)
    first, second, third = (enter(pool, source, 0.0) for source in "abc")
    for pool_entry in (first, second):
        pool.handshake_ready(pool_entry)
        pool.next_handshake(0.0)
    assert pool.next_handshake(60.0) == (None, None)
    pool.note_progress(first, 60.0)
    pool.handshake_ready(third)
    assert pool.next_handshake(60.5) == (third, second)
    assert len(pool) == 2


def test_closed_connection_leaves_the_handshake_queue() -> None:
    pool = Admission(SMALL)
    first, second = enter(pool, "a", 0.0), enter(pool, "b", 0.0)
    pool.handshake_ready(first)
    pool.handshake_ready(second)
    pool.leave(first)
    assert pool.next_handshake(0.0) == (second, None)
    assert pool.waiting_count == 0


@settings(max_examples=150, deadline=None)
@given(st.lists(st.tuples(st.sampled_from("asrdnhl"), st.integers(0, 5), st.floats(0, 0.7)), max_size=80))
def test_limits_hold_for_any_event_order(events: list[tuple[str, int, float]]) -> None:
    pool = Admission(SMALL)
    in_pool: list[PendingConnection] = []
    ready: set[PendingConnection] = set()
    now = 0.0
    for what, number, step in events:
        now += step
        chosen = in_pool[number % len(in_pool)] if in_pool else None
        if what in "as":
            newcomer = PendingConnection(f"source {number % 3}")
            accepted, victim = pool.arrive(newcomer, now)
            if victim is not None:
                assert victim.progress_s < now - SMALL.silent_s
                in_pool.remove(victim)
            if accepted:
                in_pool.append(newcomer)
            else:
                assert not newcomer.in_pool
        elif what == "n":
            begun, victim = pool.next_handshake(now)
            if victim is not None:
                in_pool.remove(victim)
            assert begun is None or begun in in_pool
        elif chosen is None:
            continue
        elif what == "r" and chosen not in ready:
            ready.add(chosen)
            pool.handshake_ready(chosen)
        elif what == "d":
            pool.handshake_done(chosen)
        elif what == "h":
            pool.note_progress(chosen, now)
        elif what == "l":
            pool.leave(chosen)
            in_pool.remove(chosen)
        assert len(pool) == len(in_pool) <= SMALL.unauthenticated
        assert len(pool._running) <= SMALL.tls_handshakes
        for source in range(3):
            of_source = [one for one in in_pool if one.source == f"source {source}"]
            assert len(of_source) <= SMALL.unauthenticated_per_source
