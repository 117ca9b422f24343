"""Inspection, watches and notes."""

import pytest

from tests.server.locks.manager.harness import FIRST_TOKEN, OWNER, Harness, clients
from tests.server.locks.manager.steps import release, take
from tests.server.locks.table.snapshots import load, read_all
from ticketing.protocol import frames
from ticketing.protocol.fields import HOLDERS_LISTED_MAX, SHARED, WATCH_S
from ticketing.protocol.inspection import HolderInfo, KeyInfo, parse_state
from ticketing.protocol.rights import Rights
from ticketing.server.locks.change import ChangeOwner
from ticketing.server.locks.commands import Revoke
from ticketing.server.locks.manager import inspections

every_kind = pytest.mark.parametrize(("keys", "limit"), [(b"k", 0), (b"j k", 0), (b"k", 2), (b"k", SHARED)])


@pytest.fixture
def watcher():
    return clients("w")[0]


def ask(harness, session, key=b"k", version=frames.AT_ONCE, token=0):
    harness.lock_manager.inspect(session, OWNER + 1, key, version, token, harness.now)


def states(harness, session, after_s=0):
    harness.wait(after_s)
    harness.drain()
    harness.drain()
    found = [parse_state(reply[4]) for reply in session.replies]
    session.replies.clear()
    return found


def inspect(harness, session, key=b"k", token=0):
    ask(harness, session, key, token=token)
    (state,) = states(harness, session)
    return state


def park(harness, session, count=1):
    version = inspect(harness, session).version
    for _ in range(count):
        ask(harness, session, version=version)
    assert states(harness, session, 0.02) == []
    return version


@every_kind
def test_holder_and_note_survive_a_snapshot_and_a_leader_change(harness, client, watcher, keys, limit):
    client.rights = Rights("team")
    token = take(harness, client, 1, keys, limit=limit, note="10.0.3.7:8080 é")
    before, reader = inspect(harness, watcher), harness.table.begin_snapshot()
    new = Harness(table=load(reader, read_all(reader)), new_term=True)
    after = inspect(new, watcher)
    set_keys = tuple(keys.split()) if b" " in keys else ()
    assert before.holders == (
        HolderInfo(token, 0, 20_000, 20, limit, 0, "client a", "10.0.3.7:8080 é", set_keys),
    )
    assert (after.version, after.holders[0][3:]) == (before.version, before.holders[0][3:])
    assert list(new.table.held.by_token_name) == ["team"]


@pytest.mark.parametrize("limit", [0, 1])
def test_hand_over_carries_the_waiters_note(harness, client, watcher, limit):
    token = take(harness, client, 1, limit=limit, note="first")
    harness.want(client, 2, limit=limit, note="second")
    assert inspect(harness, watcher).waiting == 1
    release(harness, client, token)
    assert [holder.note for holder in inspect(harness, watcher).holders] == ["second"]
    assert not harness.table.held.by_token_name


def test_inspection_waits_for_a_barrier_and_proposes_nothing(harness, watcher):
    ask(harness, watcher)
    harness.run()
    harness.propose()
    assert (harness.take_replies(watcher), harness.log) == ([], [])
    assert states(harness, watcher) == [KeyInfo(b"k", 0, 0, 0, b"", ())]


def test_any_holder_can_be_found_beyond_those_listed(harness, client, watcher):
    for owner in range(1, 101):
        harness.want(client, owner, limit=100)
    harness.drain()
    state = inspect(harness, watcher)
    assert (state.holder_count, len(state.holders)) == (100, HOLDERS_LISTED_MAX)
    assert [holder.slot for holder in inspect(harness, watcher, token=FIRST_TOKEN + 99).holders] == [99]
    assert inspect(harness, watcher, token=1).holders == ()


@pytest.mark.parametrize("scoped", [False, True])
def test_blocking_key_and_keys_of_a_set_are_named_only_in_scope(harness, client, watcher, scoped):
    watcher.rights = Rights("team", (b"mine/",) if scoped else ())
    take(harness, client, 1, b"secret mine/held")
    harness.want(client, 2, b"secret between")
    harness.want(client, 3, b"between mine/free")
    assert inspect(harness, watcher, b"mine/free").blocked_by == (b"" if scoped else b"secret")
    state = inspect(harness, watcher, b"mine/held")
    assert (state.blocked_by, state.holders[0].keys) == (b"", () if scoped else (b"secret", b"mine/held"))


@every_kind
@pytest.mark.parametrize("how", ["release", "expire", "revoke"])
def test_watch_ends_at_each_change_of_holders_and_at_no_other(harness, client, watcher, keys, limit, how):
    park(harness, watcher)
    token = take(harness, client, 1, keys, limit=limit, lease=2)
    assert [state.holder_count for state in states(harness, watcher)] == [1]
    park(harness, watcher)
    harness.extend(client, token, 2)
    assert states(harness, watcher) == []
    revocation = Revoke("id", ChangeOwner(b"k", token), "", "")
    {
        "release": lambda: harness.release(client, token),
        "expire": lambda: harness.wait(2),
        "revoke": lambda: harness.lock_manager.revoke(revocation, lambda _: None, harness.now),
    }[how]()
    assert [state.holder_count for state in states(harness, watcher)] == [0]


def test_slow_watcher_skips_to_the_newest_state(harness, client, watcher):
    first, _ = (take(harness, client, owner, limit=SHARED) for owner in (1, 2))
    version = inspect(harness, watcher).version
    release(harness, client, first)
    take(harness, client, 3, limit=SHARED)
    ask(harness, watcher, version=version)
    (state,) = states(harness, watcher, 0.02)
    assert [holder.token for holder in state.holders] == [first + 1, first + 2]


def test_unchanged_watch_ends_only_after_another_barrier(harness, watcher):
    version = park(harness, watcher)
    assert harness.lock_manager.next_due_ns() <= harness.now + WATCH_S * 10**9
    harness.wait(WATCH_S)
    harness.run()
    assert harness.take_replies(watcher) == []
    assert [state.version for state in states(harness, watcher)] == [version]
    assert not any(
        getattr(harness.lock_manager._inspections, name) for name in ("open", "watched", "_by_session")
    )


def test_watchers_are_answered_after_the_grant_and_at_a_limited_rate(harness, client, watcher):
    park(harness, watcher, 3_000)
    harness.acquire(client, 1)
    harness.propose()
    harness.commit()
    assert (harness.take_replies(client), watcher.replies) == (["A1"], [])
    assert len(states(harness, watcher)) == pytest.approx(2_000, abs=1)
    assert len(states(harness, watcher, 0.5)) == pytest.approx(1_000, abs=1)


def test_open_requests_are_bounded_and_watches_leave_room(harness, monkeypatch):
    for name, value in {"SESSION_WATCHES_MAX": 2, "WATCHES_MAX": 3, "OPEN_MAX": 4}.items():
        monkeypatch.setattr(inspections, name, value)
    a, b, c = clients("abc")
    for session in (a, a, a, b, b):
        ask(harness, session, version=0)
    ask(harness, c)
    ask(harness, c)
    assert [harness.take_replies(session) for session in (a, b, c)] == [["B1"]] * 3


def test_a_sessions_watches_leave_room_for_its_inspections(harness, watcher, monkeypatch):
    monkeypatch.setattr(inspections, "SESSION_WATCHES_MAX", 1)
    monkeypatch.setattr(inspections, "SESSION_MAX", 2)
    ask(harness, watcher, version=0)
    ask(harness, watcher)
    assert harness.take_replies(watcher) == []
    ask(harness, watcher)
    assert harness.take_replies(watcher) == ["B1"]


def test_step_down_refuses_every_open_request_and_keeps_the_session(harness, watcher):
    park(harness, watcher)
    ask(harness, watcher, version=0)
    ask(harness, watcher)
    harness.lock_manager.step_down(harness.now)
    assert (harness.take_replies(watcher), harness.lock_manager.stranded) == (["V1"] * 3, [])


def test_weights_appear_only_if_the_request_asks_for_them(harness, client, watcher):
    plain, weighted = take(harness, client, 1, limit=8), take(harness, client, 2, limit=8, weight=3)

    def seen(token):
        info = inspect(harness, watcher, token=token)
        return info.in_use, [(holder.slot, holder.weight, holder.mask) for holder in info.holders]

    assert seen(frames.READS_WEIGHTS) == (4, [(0, 1, 0), (1, 3, 0)])
    assert seen(frames.READS_WEIGHTS + weighted) == (4, [(1, 3, 0b1110)])
    assert seen(frames.READS_WEIGHTS + plain) == (4, [(0, 1, 0)])
    assert seen(0) == (2, [(0, 1, 0), (1, 1, 0)])
    assert seen(plain) == (2, [(0, 1, 0)])
    assert seen(weighted) == (2, []), "an old library could adopt the grant, and fence only one slot"
