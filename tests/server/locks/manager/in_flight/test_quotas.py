"""Quotas and scopes of named tokens, against the invariants in design/quotas.md."""

import pytest

from tests.server.locks.manager.harness import FIRST_TOKEN, OWNER, Client, Harness
from tests.server.locks.manager.steps import replies
from tests.server.locks.table.snapshots import load, read_all
from ticketing.protocol.rights import Rights
from ticketing.server.locks.change import ChangeOwner
from ticketing.server.locks.commands import Revoke
from ticketing.server.locks.manager.granting.next_waiter import SKIPS_PER_SLICE
from ticketing.server.locks.table.cancelled_owners import CancelledOwners
from ticketing.server.locks.table.table import LockTable

every_kind = pytest.mark.parametrize(
    ("keys", "limit"), [(b"k", 0), (b"j k", 0), (b"k", 1)], ids=["key", "set", "permit"]
)


def named(**rights):
    client = Client("a")
    client.rights = Rights("team", **rights)
    return client


@pytest.fixture
def other():
    return Client("b")


def revoke_in_vain(harness, token):
    harness.table.remember_admin("used")
    harness.lock_manager.revoke(Revoke("used", ChangeOwner(b"k", token), "", ""), lambda _: None, harness.now)


# --- max_held


@every_kind
@pytest.mark.parametrize("stage", ["in flight", "held", "restored"])
def test_every_key_and_permit_counts(harness, other, keys, limit, stage):
    quota = len(keys.split())
    harness.want(named(max_held=quota), 1, keys, limit=limit)
    if stage != "in flight":
        harness.drain()
    if stage == "restored":
        reader = harness.table.begin_snapshot()
        harness = Harness(table=load(reader, read_all(reader)), now=1)
    team = named(max_held=quota)
    harness.want(team, 2, b"free")
    harness.want(other, 3, b"free")
    assert (replies(harness, team), replies(harness, other)) == (["B2"], ["G3"])
    assert harness.table.held.by_token_name == {"team": quota}
    assert harness.stats.quota_refusals == {"team": 1}


@every_kind
def test_release_in_flight_frees_quota(harness, keys, limit):
    team = named(max_held=len(keys.split()))
    harness.want(team, 1, keys, limit=limit)
    replies(harness, team)
    harness.release(team, FIRST_TOKEN)
    harness.want(team, 2, b"free")
    assert replies(harness, team) == [f"R{FIRST_TOKEN}", "G2"]


def test_revocation_in_flight_frees_no_quota(harness):
    team = named(max_held=1)
    revoke_in_vain(harness, harness.hold(team, 1))
    harness.want(team, 2, b"free")
    assert replies(harness, team) == ["B2"]


@every_kind
def test_waiter_over_quota_is_refused_at_its_turn_and_the_next_is_served(harness, other, keys, limit):
    team = named(max_held=len(keys.split()))
    for owner, client in enumerate((other, team, other), 1):
        harness.want(client, owner, keys, limit=limit)
    harness.hold(team, 9, b"free")
    harness.release(other, FIRST_TOKEN)
    assert replies(harness, team) == ["B2"]
    assert harness.table.held.find_owner(b"k", OWNER + 3)


def test_long_run_of_waiters_over_quota_is_refused_in_slices(harness, other):
    team, token = named(max_held=1), harness.hold(other, 1)
    for owner in range(10, 10 + 2 * SKIPS_PER_SLICE):
        harness.want(team, owner)
    harness.want(other, 2)
    harness.hold(team, 3, b"free")
    harness.release(other, token)
    assert len(harness.take_replies(team)) == SKIPS_PER_SLICE
    harness.drain()
    assert harness.holder == 2


def test_try_acquire_behind_a_release_is_checked_again(harness, other):
    team = named(max_held=1)
    harness.release(other, harness.hold(other, 1))
    harness.budget = 0
    harness.want(team, 2, wait=0)
    harness.budget = 10_000
    harness.lock_manager.proposals.clear_congestion()
    harness.want(team, 3, b"free")
    assert replies(harness, team) == ["B2", "G3"]


@pytest.mark.parametrize("limit", [0, 1])
def test_hand_over_within_a_token_needs_no_spare_quota(harness, other, limit):
    team = named(max_held=1)
    for owner, client in enumerate((other, team, team), 1):
        harness.want(client, owner, limit=limit, lease=1)
    for owner in (1, 2, 3):
        harness.drain()
        assert harness.table.held.find_owner(b"k", OWNER + owner)
        harness.wait(1)


def test_lowered_quota_applies_to_waiters_and_ends_no_grant(harness, other):
    team, token = named(), harness.hold(other, 1)
    harness.want(team, 2, b"a b")
    harness.want(team, 3)
    team.rights = team.rights._replace(max_held=1)
    harness.release(other, token)
    assert replies(harness, team) == ["B3", "G2"]


@pytest.mark.parametrize("stage", ["in flight", "held"])
@pytest.mark.parametrize("end", ["release", "revocation"])
def test_key_that_is_handed_over_counts(harness, other, end, stage):
    client, token = named(max_held=1), harness.hold(other, 1)
    harness.want(client, 2)
    if end == "release":
        harness.release(other, token)
    else:
        harness.lock_manager.revoke(
            Revoke("id", ChangeOwner(b"k", token), "", ""), lambda _: None, harness.now
        )
    if stage == "held":
        harness.drain()
    harness.want(client, 3, b"j")
    assert sorted(replies(harness, client)) == ["B3", "G2"]


def test_release_in_flight_frees_quota_for_another_session(harness):
    first, second = named(max_held=1), named(max_held=1)
    harness.release(first, harness.hold(first, 1))
    harness.want(second, 2, b"j")
    assert replies(harness, second) == ["G2"]


@pytest.mark.parametrize("owner", [1, 2], ids=["the holder's owner", "another owner"])
def test_request_for_a_held_key_needs_spare_quota(harness, owner):
    client = named(max_held=1)
    harness.hold(client, 1)
    harness.want(client, owner)
    assert replies(harness, client) == [f"B{owner}"]


# --- max_waiting


@every_kind
@pytest.mark.parametrize("quota", [0, 2])
def test_max_waiting_limits_only_requests_that_must_wait(harness, other, keys, limit, quota):
    team = named(max_waiting=quota)
    for owner in range(1, quota + 3):
        harness.want(team, owner, keys, limit=limit)
    harness.want(other, 9, keys, limit=limit)
    assert replies(harness, team) == [f"B{quota + 2}", "P1" if limit else "G1"]
    assert harness.lock_manager.waiting == quota + 1
    harness.end(team)
    assert harness.lock_manager.waiting_by_token_name == {}


def test_waiter_of_a_failed_revocation_returns_only_within_the_quota(harness, other):
    team, token = named(max_waiting=1), harness.hold(other, 1)
    harness.want(team, 2)
    revoke_in_vain(harness, token)
    harness.want(team, 3)
    assert replies(harness, team) == ["B2"]


# --- isolation


@pytest.mark.parametrize("keys", [b"k outside", b"outside k"])
@pytest.mark.parametrize("stage", ["in flight", "held", "extending"])
def test_set_that_is_partly_out_of_scope_cannot_be_changed(harness, other, keys, stage):
    team = named(prefixes=(b"k",))
    harness.want(other, 1, keys)
    if stage != "in flight":
        harness.drain()
    if stage == "extending":
        harness.extend(other, FIRST_TOKEN)
        harness.extend(other, FIRST_TOKEN)
    harness.extend(team, FIRST_TOKEN, 250)
    harness.release(team, FIRST_TOKEN)
    harness.cancel(team, 1)
    assert sorted(replies(harness, team)) == ["N1", f"N{FIRST_TOKEN}", f"N{FIRST_TOKEN}"]
    assert harness.table.held[b"outside"].lease == 20


def test_set_that_is_wholly_in_scope_can_be_extended_and_released(harness):
    client = named(prefixes=(b"j", b"k"))
    harness.want(client, 1, b"j k")
    assert replies(harness, client) == ["G1"]
    harness.extend(client, FIRST_TOKEN)
    harness.release(client, FIRST_TOKEN)
    assert replies(harness, client) == [f"X{FIRST_TOKEN}", f"R{FIRST_TOKEN}"]


def test_cancel_affects_only_its_own_token_even_under_the_next_leader(harness, other):
    team = named(prefixes=(b"k",))
    harness.hold(other, 1, b"outside")
    harness.want(other, 2, b"outside")
    harness.cancel(team, 2)
    assert (replies(harness, team), replies(harness, other)) == (["N2"], [])
    harness = Harness(table=harness.table)
    harness.want(team, 2)
    harness.want(other, 2, b"free")
    assert (replies(harness, team), replies(harness, other)) == (["T2"], ["G2"])


def test_flood_of_cancels_does_not_revive_the_owner_of_another_token(other):
    table = LockTable(FIRST_TOKEN)
    table.cancelled = CancelledOwners(4)
    harness = Harness(table=table)
    harness.cancel(other, 1)
    for owner in range(10, 20):
        harness.cancel(named(), owner)
    harness.drain()
    harness.want(other, 1)
    assert replies(harness, other) == ["N1", "T1"]


@pytest.mark.parametrize("same_token", [False, True])
def test_only_the_same_token_recovers_a_grant_and_needs_no_spare_quota(harness, other, same_token):
    first = named(max_held=1)
    harness.acquire(first, 1)
    harness.end(first)
    second = named(max_held=1) if same_token else other
    harness.acquire(second, 1)
    harness.drain()
    assert any(reply[1] == FIRST_TOKEN for reply in second.replies) == same_token


def test_listings_show_token_names_and_page_through_their_waiters(harness):
    team = named()
    for owner in (1, 2, 3):
        harness.want(team, owner)
    harness.drain()
    held = harness.table.held[b"k"]
    assert (held.name, held.token_name) == ("client a", "team")
    (view,) = harness.lock_manager.queue_page(b"k", (harness.now, OWNER + 2), 5).queue
    assert (view.owner, view.token_name) == (OWNER + 3, "team")
