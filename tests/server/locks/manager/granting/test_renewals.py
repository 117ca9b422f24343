"""A call that waits longer than 255 s keeps its queue position between two of its requests."""

import pytest

from tests.server.locks.manager.harness import Harness, clients
from tests.server.locks.manager.steps import release, replies, take
from ticketing.server.locks.manager.queues.renewals import UNUSED_MAX
from ticketing.server.locks.manager.session import ANSWERING


def pass_time(harness, seconds, heard=()):
    for _ in range(round(seconds * 40)):
        harness.wait(0.025)
        for client in heard:
            client.heard_ns = harness.now
        harness.drain()


@pytest.fixture
def heavy(harness, client):
    """Return a client whose request for all 8 permits has just lapsed, with a request for one permit behind it."""
    (heavy,) = clients("h")
    heavy.liveness = ANSWERING
    token = take(harness, client, 1, limit=8, lease=250)
    harness.want(heavy, 2, limit=8, weight=8, wait=255)
    harness.wait(200)
    harness.extend(client, token, 250)
    harness.want(client, 3, limit=8, wait=200)
    replies(harness, client)
    harness.wait(55)
    assert replies(harness, heavy) == ["T2"]
    return heavy


@pytest.mark.parametrize("stall_s", [0, 1, 9])
@pytest.mark.parametrize("reconnects", [False, True])
def test_a_stalled_client_is_still_first_when_it_asks_again(harness, client, heavy, stall_s, reconnects):
    pass_time(harness, stall_s)
    harness.want(client, 4, limit=8, wait=0)
    assert replies(harness, client) == ["T4"]
    heavy = clients("n")[0] if reconnects else heavy
    harness.want(heavy, 5, limit=8, weight=8, wait=255, age_ms=255_000 + stall_s * 1000)
    assert not harness.lock_manager.renewals.by_key
    assert release(harness, client, harness.table.next_token - 1) == []
    assert replies(harness, heavy) == ["Y5"]


@pytest.mark.parametrize(("fate", "kept_s"), [("ends", 0.125), ("answers", 0.375), ("stays silent", 10)])
def test_a_position_is_given_up(harness, client, heavy, fate, kept_s):
    if fate == "ends":
        harness.end(heavy)
    heard = [heavy] if fate == "answers" else []
    pass_time(harness, kept_s - 0.025, heard)
    assert replies(harness, client) == []
    pass_time(harness, 0.025, heard)
    assert replies(harness, client) == ["P3"]
    assert harness.lock_manager.probes == ([] if fate == "ends" else [heavy])


@pytest.mark.parametrize("keys", [b"k", b"j k"])
def test_a_position_behind_the_front_is_kept_too(harness, client, keys):
    (stalled,) = clients("s")
    stalled.liveness = ANSWERING
    token = take(harness, client, 1, lease=250)
    harness.want(stalled, 3, keys, wait=255)
    harness.wait(200)
    harness.extend(client, token, 250)
    harness.want(client, 2, wait=200, age_ms=300_000)
    harness.want(client, 4, wait=200)
    replies(harness, client)
    harness.wait(55)
    assert release(harness, client, token) == ["G2"]
    assert release(harness, client, token + 1) == []
    harness.want(stalled, 5, keys, wait=255, age_ms=255_000)
    assert replies(harness, stalled) == ["T3", "G5"]


@pytest.mark.parametrize(("age_ms", "kept"), [(0, False), (255_000, True)])
def test_many_calls_that_end_after_exactly_255_s_do_not_keep_a_key_idle(client, age_ms, kept):
    harness, found = Harness(gate=False), []
    for owner in range(1, UNUSED_MAX + 2):
        harness.want(client, owner, wait=255, age_ms=age_ms)
        harness.wait(1)
    harness.wait(254 - UNUSED_MAX)
    for _ in range(UNUSED_MAX + 1):
        harness.run()
        found.append(b"k" in harness.lock_manager.renewals.by_key)
        pass_time(harness, 0.5)
        harness.wait(0.5)
    assert found == [True] * UNUSED_MAX + [kept]
