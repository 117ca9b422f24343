"""A caller that gives up costs one reply, and a leader that is behind refuses early."""

from random import Random

import pytest

from tests.locks.manager.harness import MS, Client
from tests.locks.manager.steps import replies, take
from ticketing.locks.manager.admission.overload import CROWDED


@pytest.mark.parametrize("keys", [b"k", b"j k"])
def test_exact_wait_is_not_granted_after_its_end(harness, client, keys):
    token = harness.hold(client, 1)
    harness.want(client, 2, keys, wait=1, wait_ms=300)
    harness.want(client, 3, keys, wait=1, wait_ms=301)
    harness.wait(0.3)
    harness.release(client, token)
    assert sorted(replies(harness, client)) == ["G3", f"R{token}", "T2"]


def test_any_wait_ends_within_five_milliseconds_and_never_early(harness, client):
    harness.hold(client, 1)
    draw, due = Random(1), {}
    for step in range(1_000):
        if step < 500:
            harness.want(client, 2 + step, wait=1, wait_ms=(wait_ms := draw.randint(1, 400)))
            due[f"T{2 + step}"] = harness.now + wait_ms * MS
        harness.wait(0.001)
        for reply in replies(harness, client):
            assert 0 <= harness.now - due.pop(reply) <= 5 * MS
    assert not due


def test_exact_wait_beyond_the_rounded_one_is_out_of_range(harness, client):
    harness.want(client, 1, wait=0, wait_ms=1)
    harness.want(client, 2, b"j k", wait=1, wait_ms=1001)
    assert replies(harness, client) == ["B1", "B2"]


def test_timeout_soon_after_a_commit_needs_no_barrier_or_entry(harness, client):
    harness.hold(client, 1)
    harness.want(client, 2, wait=1, wait_ms=40)
    harness.wait(0.04)
    harness.run()
    harness.propose()
    assert (harness.take_replies(client), harness.barrier_wanted(), harness.log) == (["T2"], False, [])


@pytest.mark.parametrize("reply", ["T2", "V2"])
def test_timeout_waits_for_a_majority(harness, client, reply):
    harness.hold(client, 1)
    harness.want(client, 2, wait=1, wait_ms=200)
    harness.wait(0.2)
    harness.run()
    assert harness.take_replies(client) == []
    if reply == "T2":
        harness.barrier()
    else:
        harness.lock_manager.step_down(harness.now)
        assert harness.lock_manager.stranded == []
    assert harness.take_replies(client) == [reply]


def run_iterations(harness, count, acquires):
    crowd = Client("crowd")
    for _ in range(count):
        for owner in range(acquires):
            harness.want(crowd, 100 + owner, b"hot", wait=0)
        harness.wait(0.04)
        harness.lock_manager.overload.begin_iteration(harness.now)


@pytest.mark.parametrize(
    ("crowded", "calm", "asked", "reply"),
    [
        pytest.param(10, 0, {"wait": 1, "delay_ms": 300}, "B2", id="late"),
        pytest.param(10, 0, {"wait": 1, "delay_ms": 200}, "G2", id="in time"),
        pytest.param(10, 0, {"wait": 5, "delay_ms": 300}, "G2", id="patient"),
        pytest.param(10, 0, {"wait": 1, "delay_ms": 300, "age_ms": 5}, "G2", id="returning waiter"),
        pytest.param(2, 0, {"wait": 1, "delay_ms": 9_000}, "G2", id="short burst, stopped client clock"),
        pytest.param(10, 2, {"wait": 1, "delay_ms": 300}, "G2", id="caught up"),
    ],
)
def test_leader_that_is_behind_refuses_only_late_requests(harness, client, crowded, calm, asked, reply):
    take(harness, client, 1, b"clock-sample", age_ms=1)
    run_iterations(harness, crowded, CROWDED)
    run_iterations(harness, calm, 1)
    harness.want(client, 2, **asked)
    assert replies(harness, client) == [reply]
