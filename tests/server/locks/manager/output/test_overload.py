"""A caller that gives up costs one reply."""

from random import Random

import pytest

from tests.server.locks.manager.harness import MS
from tests.server.locks.manager.steps import replies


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
