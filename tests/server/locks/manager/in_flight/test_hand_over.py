"""A grant shares a consensus round with the end that makes room for it, and never fails because of that end."""

from itertools import product

import pytest

from tests.server.locks.manager.harness import OWNER, Harness, clients
from tests.server.locks.manager.steps import replies, take
from ticketing.protocol.fields import SHARED
from ticketing.protocol.rights import Rights
from ticketing.server.locks.change import ChangeOwner
from ticketing.server.locks.commands import Revoke
from ticketing.server.locks.manager.manager import ManagerLimits

LOCKS = {"lock": (b"k", 0), "set": (b"k j", 0), "set's last key": (b"j k", 0), "reader": (b"k", SHARED)}
KINDS = LOCKS | {"permit": (b"k", 1), "wider permit": (b"k", 2)}
WAITING_PAIRS = [pair for pair in product(LOCKS, repeat=2) if pair != ("reader", "reader")] + [
    ("permit",) * 2
]


def hold(harness, client, kind):
    keys, limit = KINDS[kind]
    return take(harness, client, 1, keys, limit=limit)


def ask(harness, client, kind, owner=2, **options):
    keys, limit = KINDS[kind]
    harness.want(client, owner, keys, limit=limit, **options)


def one_round(harness, client):
    harness.propose()
    harness.commit(len(harness.log))
    return sorted(reply.replace("P", "G") for reply in harness.take_replies(client))


@pytest.mark.parametrize("order", ["acquire first", "same entry", "next entry", "expiry"])
@pytest.mark.parametrize(("holder", "waiter"), WAITING_PAIRS)
def test_hand_over_takes_one_round(harness, client, holder, waiter, order):
    token = hold(harness, client, holder)
    if order in ("acquire first", "expiry"):
        ask(harness, client, waiter, wait=60)
    if order == "expiry":
        harness.wait(20)
        harness.lock_manager.run_due(harness.now)
    else:
        harness.release(client, token)
    if order == "next entry":
        harness.propose()
    if order.endswith("entry"):
        ask(harness, client, waiter)
    assert one_round(harness, client) == ["G2"] + [f"R{token}"] * (order != "expiry")


def test_all_waiting_readers_share_the_writers_round(harness, client):
    token = hold(harness, client, "lock")
    for owner, kind in enumerate(("reader", "reader", "lock", "reader"), 2):
        ask(harness, client, kind, owner)
    harness.release(client, token)
    assert one_round(harness, client) == ["G2", "G3", f"R{token}"]


@pytest.mark.parametrize("holder", LOCKS)
def test_nothing_is_granted_behind_a_revocation_because_it_may_be_a_repeat(harness, client, holder):
    token = hold(harness, client, holder)
    harness.table.remember_admin("id")
    harness.lock_manager.revoke(Revoke("id", ChangeOwner(b"k", token), "", ""), lambda _: None, harness.now)
    ask(harness, client, "set")
    assert replies(harness, client) == []


def test_key_limit_counts_a_key_between_its_end_and_its_next_grant(client):
    harness = Harness(ManagerLimits(keys=2))
    harness.release(client, hold(harness, client, "lock"))
    harness.propose()
    ask(harness, client, "lock")
    harness.commit()
    harness.want(client, 3, b"a")
    harness.want(client, 4, b"b")
    assert sorted(replies(harness, client))[:3] == ["B4", "G2", "G3"]


@pytest.mark.parametrize("obstacle", [None, "extension", "key limit"])
@pytest.mark.parametrize(("holder", "next_kind"), list(product(KINDS, repeat=2)))
def test_try_acquire_behind_its_own_sessions_release_is_granted(client, holder, next_kind, obstacle):
    sizes = [len(KINDS[kind][0].split()) for kind in (holder, next_kind)]
    harness = Harness(ManagerLimits(keys=max(sizes)) if obstacle == "key limit" else None)
    token = hold(harness, client, holder)
    if obstacle == "extension":
        harness.extend(client, token)
    harness.release(client, token)
    ask(harness, client, next_kind, wait=0)
    assert {"G2", "P2"} & set(replies(harness, client))


def test_acquire_behind_its_own_sessions_release_fits_the_quota(harness, client):
    client.rights = Rights("app", max_held=1)
    token = hold(harness, client, "lock")
    harness.extend(client, token)
    harness.release(client, token)
    harness.want(client, 2, b"other")
    assert replies(harness, client) == [f"X{token}", f"R{token}", "G2"]


def test_postponed_acquire_keeps_its_place_in_the_queue(harness):
    client, other = clients("ab")
    token = take(harness, other, 9, b"busy")
    client.rights = Rights("app", max_held=1)
    own = hold(harness, client, "lock")
    harness.extend(client, own)
    harness.release(client, own)
    harness.want(client, 2, b"busy")
    harness.wait(0.001)
    harness.want(other, 3, b"busy")
    replies(harness, client)
    harness.release(other, token, b"busy")
    assert replies(harness, client) == ["G2"]


@pytest.mark.parametrize(("event", "reply"), [("waiter", "T2"), ("cancel", "T2"), ("step-down", "V2")])
def test_postponed_acquire_can_still_be_refused(harness, event, reply):
    client, other = clients("ab")
    token = hold(harness, client, "lock")
    if event == "waiter":
        harness.want(other, 3)
    harness.extend(client, token)
    harness.release(client, token)
    harness.want(client, 2, wait=0)
    assert harness.take_replies(client) == []
    if event == "cancel":
        harness.cancel(client, 2)
        harness.propose()
        harness.commit()
    if event == "step-down":
        harness.lock_manager.step_down(harness.now)
    assert reply in (replies(harness, client) if event == "waiter" else harness.take_replies(client))


@pytest.mark.parametrize("same_session", [True, False])
@pytest.mark.parametrize("cancelled", [False, True])
def test_postponed_acquire_is_not_overtaken(harness, client, same_session, cancelled):
    harness.release(client, hold(harness, client, "wider permit"))
    ask(harness, client, "permit", 2)
    ask(harness, client if same_session else clients("b")[0], "permit", 3, other_limits=True)
    if cancelled:
        harness.cancel(client, 2)
    harness.drain()
    assert [held.owner - OWNER for held in harness.table.held.values()] == [3 if cancelled else 2]


@pytest.mark.parametrize("kind", ["lock", "set", "permit"])
def test_nothing_is_handed_over_while_the_gate_is_closed(harness, client, kind):
    token = hold(harness, client, kind)
    ask(harness, client, kind)
    harness.lock_manager.gate_open = False
    harness.release(client, token)
    assert replies(harness, client) == [f"R{token}"]
    harness.lock_manager.gate_open = True
    assert replies(harness, client) in (["G2"], ["P2"])


def test_waiter_for_a_permit_keeps_its_turn_through_a_repeated_revocation(harness, client):
    token = hold(harness, client, "permit")
    ask(harness, client, "permit", 2)
    ask(harness, client, "permit", 3)
    harness.table.remember_admin("id")
    harness.lock_manager.revoke(Revoke("id", ChangeOwner(b"k", token), "", ""), lambda _: None, harness.now)
    assert replies(harness, client) == []
    harness.release(client, token)
    assert one_round(harness, client) == ["G2", f"R{token}"]


@pytest.mark.parametrize("holder", [None, "set's last key"])
@pytest.mark.parametrize("kind", ["lock", "set"])
def test_key_set_waits_for_a_grant_in_flight_on_its_last_key(harness, client, holder, kind):
    if holder:
        harness.release(clients("b")[0], hold(harness, client, holder))
    ask(harness, client, kind)
    harness.want(client, 3, b"x k")
    assert replies(harness, client) == ["G2"]


def test_permit_conflicts_with_a_key_set_in_flight(harness, client):
    ask(harness, client, "set", 1)
    ask(harness, client, "permit", 2)
    assert replies(harness, client) == ["K2", "G1"]


def test_key_limit_counts_a_sets_last_key_between_its_end_and_its_next_grant(client):
    harness = Harness(ManagerLimits(keys=3))
    harness.release(client, hold(harness, client, "set's last key"))
    harness.propose()
    ask(harness, client, "lock")
    harness.commit()
    harness.want(client, 3, b"a b")
    harness.want(client, 4, b"c")
    assert sorted(replies(harness, client))[:3] == ["B4", "G2", "G3"]


def test_repeat_does_not_replace_a_postponed_acquire(harness, client):
    token = hold(harness, client, "lock")
    harness.extend(client, token)
    harness.release(client, token)
    for _ in range(2):
        ask(harness, client, "lock", wait=0)
    assert replies(harness, client) == ["T2", f"X{token}", f"R{token}", "G2"]


def test_extension_does_not_overtake_the_end_of_its_grant(harness, client):
    token, (late,) = hold(harness, client, "lock"), clients("b")
    harness.extend(client, token)
    harness.extend(client, token)  # This one waits, and later extensions can share its command.
    harness.release(client, token)
    harness.extend(late, token)
    assert replies(harness, late) == [f"N{token}"]
