"""Readers, mixed limits, passing, and queue order on free keys after a leader change."""

import pytest

from tests.server.locks.manager.harness import FIRST_TOKEN, MS, OWNER, Harness, S, clients
from tests.server.locks.manager.steps import release, replies, take
from ticketing.protocol import frames
from ticketing.protocol.fields import SHARED
from ticketing.protocol.rights import Rights
from ticketing.server.locks.controls import Controls, Pause
from ticketing.server.locks.manager.granting import nested_requests
from ticketing.server.locks.manager.manager import ManagerLimits
from ticketing.server.locks.manager.session import ANSWERING
from ticketing.server.wire import ClientRequest

# --- readers


@pytest.mark.parametrize("writer", [b"k", b"j k"])
def test_writer_waits_for_all_readers_and_stops_later_ones(harness, client, writer):
    first, second = (take(harness, client, owner, limit=SHARED) for owner in (1, 2))
    harness.want(client, 3, writer)
    harness.want(client, 4, limit=SHARED)
    harness.want(client, 5, limit=SHARED, wait=0)
    assert release(harness, client, first) == ["T5"]
    assert release(harness, client, second) == ["G3"]
    assert release(harness, client, second + 1) == ["G4"]


@pytest.mark.parametrize("stage", ["in flight", "held"])
@pytest.mark.parametrize("op", [frames.ACQUIRE, frames.Q])
def test_released_client_waits_for_readers(harness, client, stage, op):
    harness.want(client, 1, limit=SHARED)
    if stage == "held":
        harness.drain()
    harness.acquire(client, 2, op=op, wait=0)
    harness.acquire(client, 3, op=op)
    assert sorted(replies(harness, client)) == ["G1", "T2"]
    assert release(harness, client, FIRST_TOKEN) == ["A3" if op == frames.ACQUIRE else "G3"]


def test_consecutive_readers_share_one_entry(harness, client):
    token = harness.hold(client, 1)
    for owner in range(2, 1_004):
        harness.want(client, owner, limit=0 if owner == 1_002 else SHARED)
    harness.run()
    harness.release(client, token)
    harness.propose()
    assert [command.owner - OWNER for command in harness.log[0][1:]] == list(range(2, 1_002))


def test_more_readers_than_one_slice_grants_all_get_the_key(harness, client):
    token = harness.hold(client, 1)
    for owner in range(2, 3_002):
        harness.want(client, owner, limit=SHARED)
    release(harness, client, token)
    harness.drain()
    assert harness.table.held.readers == 3_000


@pytest.mark.parametrize("how", ["timeout", "cancel", "disconnect"])
def test_writer_that_leaves_the_queue_lets_the_readers_in(harness, how):
    a, b = clients("ab")
    take(harness, a, 1, limit=SHARED)
    harness.want(b, 2, wait=1)
    harness.want(a, 3, limit=SHARED)
    assert replies(harness, a) == []
    {
        "timeout": lambda: harness.wait(1),
        "cancel": lambda: harness.cancel(b, 2),
        "disconnect": lambda: harness.end(b),
    }[how]()
    assert replies(harness, a) == ["G3"]


def test_each_reader_has_its_own_lease(harness, client):
    token = take(harness, client, 1, limit=SHARED, lease=1)
    take(harness, client, 2, limit=SHARED, lease=1)
    harness.extend(client, token, 5)
    harness.want(client, 3)
    assert replies(harness, client) == [f"X{token}"]
    harness.wait(2)
    assert (replies(harness, client), harness.table.held.readers) == ([], 1)
    harness.wait(3)
    assert replies(harness, client) == ["G3"]


def test_writer_can_wait_for_readers_at_the_key_limit(client):
    harness = Harness(ManagerLimits(keys=2))
    for owner in (1, 2, 3):
        harness.want(client, owner, limit=SHARED, lease=1)
    assert replies(harness, client) == ["B3", "G1", "G2"]
    harness.want(client, 4)
    harness.wait(1)
    assert replies(harness, client) == ["G4"]


# --- limits


def test_smallest_limit_applies_while_the_limit_changes(harness, client):
    old = take(harness, client, 1, limit=3)
    for owner in range(2, 8):
        harness.want(client, owner, limit=5, other_limits=True)
    assert replies(harness, client) == ["P2", "P3"]
    assert release(harness, client, old) == ["P4", "P5", "P6"]
    harness.want(client, 8, limit=3, other_limits=True)
    assert release(harness, client, old + 1) == ["P7"]
    assert [release(harness, client, old + n) for n in (2, 3, 4)] == [[], [], ["P8"]]
    assert harness.table.held.find_owner(b"k", OWNER + 8).slot < 3


@pytest.mark.parametrize("stage", ["queued", "in flight", "held"])
@pytest.mark.parametrize(
    ("used", "asked", "other_limits", "named"),
    [(3, 5, False, 3), (3, 0, True, 3), (3, SHARED, True, 3), (0, 3, True, 0), (SHARED, 3, True, 0)],
)
def test_conflict_names_the_limit_in_use(stage, used, asked, other_limits, named):
    harness, (a, b) = Harness(gate=stage != "queued"), clients("ab")
    harness.want(a, 1, limit=used)
    if stage == "held":
        harness.drain()
    harness.want(b, 2, limit=asked, other_limits=other_limits, holds=())
    harness.write()
    assert b.replies == [(frames.CONFLICT_LIMIT, 0, OWNER + 2, named, b"k")]


def test_unknown_option_is_unsupported(harness, client):
    request = ClientRequest(frames.W, b"k", OWNER + 1, 1, 1, options=b"z")
    harness.lock_manager.acquire(client, request, harness.now)
    assert replies(harness, client) == ["U1"]


# --- passing


@pytest.mark.parametrize("wait", [0, 10])
@pytest.mark.parametrize(("keys", "limit"), [(b"b", 0), (b"c b", 0), (b"b", SHARED)])
def test_holder_passes_the_set_that_waits_for_it(harness, client, wait, keys, limit):
    outer = take(harness, client, 1, b"a")
    unrelated = take(harness, client, 2, b"z")
    harness.want(client, 3, b"a b")
    harness.want(client, 4, b"b", holds=[unrelated])
    inner = take(harness, client, 5, keys, limit=limit, wait=wait, holds=[outer])
    assert release(harness, client, inner, b"b") == []
    assert release(harness, client, outer, b"a") == ["G3"]


@pytest.mark.parametrize(("scope", "expected"), [((b"a", b"b"), ["G3"]), ((b"b",), ["T3"])])
def test_only_a_grant_in_scope_lets_a_request_pass(harness, client, scope, expected):
    outer, (scoped,) = take(harness, client, 1, b"a"), clients("s")
    scoped.rights = Rights(prefixes=scope)
    harness.want(client, 2, b"a b")
    harness.want(scoped, 3, b"b", holds=[outer], wait=0)
    assert replies(harness, scoped) == expected


def test_nested_read_passes_a_waiting_writer_but_never_upgrades(harness, client):
    token = take(harness, client, 1, limit=SHARED)
    harness.want(client, 2)
    take(harness, client, 3, limit=SHARED, holds=[token])
    harness.want(client, 4, holds=[token], wait=1)
    harness.wait(1)
    assert replies(harness, client) == ["T4"]


def test_cycle_that_closes_on_another_key_is_found(harness, client):
    a, b = take(harness, client, 1, b"a"), take(harness, client, 2, b"b")
    harness.want(client, 3, b"a c")
    harness.want(client, 4, b"c", holds=[b])
    assert replies(harness, client) == []
    harness.want(client, 5, b"b", holds=[a])
    assert harness.lock_manager.next_due_ns() <= harness.now + nested_requests.RECHECK_NS
    harness.wait(0.1)
    assert replies(harness, client) == ["G4"]


def test_holder_passes_as_often_as_it_needs_while_it_blocks_the_set_anyway(harness, client):
    outer = take(harness, client, 1, b"a")
    harness.want(client, 2, b"a b")
    harness.want(client, 3, b"b x y")
    for owner in range(10, 100, 2):
        x = take(harness, client, owner, b"x", holds=[outer])
        y = take(harness, client, owner + 1, b"y", holds=[outer, x])
        assert release(harness, client, y, b"y") + release(harness, client, x, b"x") == []


def test_every_older_waiter_passes_the_set_in_its_turn(harness, client):
    outer = take(harness, client, 1, b"a")
    for owner in range(2, 50):
        harness.want(client, owner, b"a")
    harness.want(client, 50, b"a b")
    for owner in range(2, 51):
        inner = take(harness, client, 100 + owner, b"b", holds=[outer])
        assert release(harness, client, inner, b"b") + release(harness, client, outer, b"a") == [f"G{owner}"]
        outer = inner + 1


def test_caller_that_alternates_between_its_keys_cannot_starve_a_set(harness, client):
    keys = [b"a", b"b"]
    token = take(harness, client, 1, keys[0])
    harness.want(client, 2, b"a b")
    for owner in range(3, 3 + nested_requests.ROUNDS_MAX):
        former, token = token, take(harness, client, owner, keys[1], holds=[token])
        assert release(harness, client, former, keys[0]) == []
        keys.reverse()
    harness.want(client, 99, keys[1], holds=[token], wait=0)
    assert release(harness, client, token, keys[0]) == ["T99", "G2"]


def test_semaphore_queue_is_never_passed(harness, client):
    token = take(harness, client, 1, limit=3)
    harness.want(client, 2, limit=1, other_limits=True)
    harness.want(client, 3, limit=3, other_limits=True, holds=[token])
    assert replies(harness, client) == []


def test_searches_continue_in_later_slices(harness, client, monkeypatch):
    monkeypatch.setattr(nested_requests, "STEPS_PER_SLICE", 1)
    tokens = [take(harness, client, 1, b"a%d" % n) for n in range(20)]
    for n, token in enumerate(tokens):
        harness.want(client, 100 + n, b"a%d b%d" % (n, n))
        harness.want(client, 200 + n, b"b%d" % n, holds=[token])
    harness.propose()
    assert len(harness.in_flight) == 1
    assert sorted(replies(harness, client)) == [f"G{200 + n}" for n in range(20)]


@pytest.mark.parametrize("end", [None, "timeout", "cancel", "disconnect"])
def test_nested_request_passes_only_while_its_caller_waits(harness, client, monkeypatch, end):
    monkeypatch.setattr("ticketing.server.locks.manager.manager.DROPS_PER_SLICE", 0)
    (caller,) = clients("c")
    outer, token = take(harness, caller, 1, b"a"), take(harness, client, 2)
    harness.want(client, 3, b"a k")
    harness.want(caller, 4, holds=[outer], wait=1)
    if end == "timeout":
        harness.wait(1)
    elif end == "cancel":
        harness.cancel(client, 4)
    elif end == "disconnect":
        harness.end(caller)
    harness.release(client, token)
    harness.propose()
    harness.commit()
    assert harness.holder == (0 if end else 4)


@pytest.mark.parametrize(("keys", "limit"), [(b"b c", 0), (b"b", SHARED)])
def test_nested_try_acquire_passes_with_its_own_keys_and_limit(harness, client, keys, limit):
    outer = take(harness, client, 1, b"a")
    harness.want(client, 2, b"a b")
    token = take(harness, client, 3, keys, limit=limit, wait=0, holds=[outer])
    held = harness.table.held.find(b"b", token)
    assert (b" ".join(held.keys), held.limit) == (keys, limit)


def test_cycle_through_a_semaphore_is_found(harness, client):
    lock, permit = take(harness, client, 1, b"a"), take(harness, client, 2, b"s", limit=1)
    harness.want(client, 3, b"a c")
    harness.want(client, 4, b"s", limit=1, holds=[lock])
    take(harness, client, 5, b"c", holds=[permit])


def test_nested_lock_is_not_granted_another_key_of_the_set_that_it_passes(harness, client):
    outer, token = take(harness, client, 1, b"a"), take(harness, client, 2, b"z")
    harness.lock_manager.gate_open = False
    harness.want(client, 3, b"a b c")
    harness.want(client, 4, b"b", holds=[token])
    harness.want(client, 5, b"c", holds=[outer])
    harness.lock_manager.gate_open = True
    assert replies(harness, client) == ["G5"]
    assert [held.key for held in harness.table.held.values()] == [b"a", b"z", b"c"]


# --- leader changes


def new_leader(client, limit=0, heard_ms_ago=300):
    """Return a new leader's harness, in which `a` is held from the previous term."""
    old = Harness()
    take(old, client, 1, b"a", limit=limit)
    return Harness(table=old.table, new_term=True, heard_ns=100 * S - heard_ms_ago * MS)


@pytest.mark.parametrize(
    ("held", "older", "younger", "limit"), [(0, b"a b", b"b", 0), (SHARED, b"a", b"a", SHARED)]
)
def test_returning_waiter_does_not_overtake_on_a_key_with_room(client, held, older, younger, limit):
    harness = new_leader(client, held)
    harness.want(client, 3, younger, limit=limit, age_ms=400)
    assert replies(harness, client) == []
    harness.wait(0.2)
    harness.want(client, 2, older, age_ms=1_000)
    harness.wait(0.1)
    assert release(harness, client, FIRST_TOKEN, b"a") == ["G2"]


@pytest.mark.parametrize(
    ("heard_ms_ago", "age_ms", "delayed"),
    [(300, 0, False), (300, 320, False), (300, 400, True), (9_000, 10, True)],
)
def test_only_calls_that_waited_at_the_old_leader_are_delayed(client, heard_ms_ago, age_ms, delayed):
    harness = new_leader(client, heard_ms_ago=heard_ms_ago)
    harness.want(client, 2, b"b", age_ms=age_ms)
    assert replies(harness, client) == ([] if delayed else ["G2"])
    harness.wait(0.25)
    assert replies(harness, client) == (["G2"] if delayed else [])


def test_rounds_of_passing_survive_the_renewal_of_a_long_wait(harness, client):
    token = take(harness, client, 1, limit=SHARED, lease=250)
    harness.want(client, 2, wait=255)
    for owner in range(10, 10 + nested_requests.ROUNDS_MAX):
        token, former = take(harness, client, owner, limit=SHARED, holds=[token], lease=250), token
        release(harness, client, former)
        harness.wait(15)
    harness.wait(15)
    assert replies(harness, client) == ["T2"]
    harness.want(client, 3, wait=255, age_ms=255_000)
    harness.want(client, 4, limit=SHARED, holds=[token])
    harness.wait(1)
    assert replies(harness, client) == []
    assert release(harness, client, token) == ["G3"]


@pytest.mark.parametrize("limit", [0, SHARED])
@pytest.mark.parametrize(("named", "name", "passes"), [(32, "a", True), (31, "a", False), (32, "b", False)])
def test_request_with_full_holds_passes_for_any_grant_of_its_client(harness, limit, named, name, passes):
    holder, other, caller = clients("ao" + name)
    tokens = [take(harness, holder, 1 + row, b"row%d" % row, limit=limit) for row in range(40)]
    harness.want(other, 50, b"row39 row40")
    harness.want(caller, 51, b"row40", holds=tokens[:named])
    assert replies(harness, caller) == ["G51"] * passes


# --- last chances


@pytest.mark.parametrize("obstacle", [None, "closed gate", "pause", "cancel", "older waiter"])
def test_last_chance_overrides_only_the_doubt_about_the_client(harness, client, obstacle):
    manager, (doubted,) = harness.lock_manager, clients("d")
    doubted.liveness = ANSWERING
    take(harness, client, 1, lease=1)
    if obstacle == "older waiter":
        harness.want(doubted, 3)
    harness.want(doubted, 2, wait=2)
    harness.wait(1)
    assert replies(harness, doubted) == []
    harness.wait(1)
    manager.gate_open = obstacle != "closed gate"
    if obstacle == "pause":
        manager.set_controls(Controls(keys={"k": Pause()}))
    elif obstacle == "cancel":
        harness.cancel(client, 2)
    assert replies(harness, doubted) == (["T2"] if obstacle else ["G2"])


@pytest.mark.parametrize(("rival", "holder"), [(False, 2), (True, 3)])
def test_last_chance_survives_other_requests_but_yields_to_a_try_acquire(harness, client, rival, holder):
    token, (doubted,) = take(harness, client, 1, lease=1), clients("d")
    doubted.liveness = ANSWERING
    harness.want(doubted, 2, wait=2)
    harness.wait(1)
    harness.drain()
    harness.wait(1)
    harness.extend(client, token)
    if rival:
        harness.budget = 0
        harness.want(client, 3, wait=0)
        harness.budget = harness.reserve
    harness.drain()
    assert harness.holder == holder
