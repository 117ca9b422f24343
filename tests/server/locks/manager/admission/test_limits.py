"""Capacity limits, the proposal budget and slices, which bound memory and the length of an iteration."""

import tracemalloc

import pytest

from tests.server.locks.inspection import is_starved
from tests.server.locks.manager.harness import BUDGET, FIRST_TOKEN, OWNER, Client, Harness, clients
from ticketing.common.native import is_compiled
from ticketing.protocol import frames
from ticketing.protocol.fields import SHARED
from ticketing.server.locks.change import ChangeOwner
from ticketing.server.locks.codec import ENTRY_OVERHEAD_MAX, encode_commands
from ticketing.server.locks.commands import Cancel, Extend, Revoke
from ticketing.server.locks.manager import manager
from ticketing.server.locks.manager.granting import cancellations, expiry, next_waiter
from ticketing.server.locks.manager.manager import ManagerLimits
from ticketing.server.locks.manager.output.proposals import CANCELS_PER_BATCH
from ticketing.server.shell.settings import ShellLimits

# --- bounds on waiting


@pytest.mark.parametrize(
    ("limits", "reason"),
    [
        (ManagerLimits(waiters_per_session=2), "busy_session"),
        (ManagerLimits(waiters_per_key=2), "busy_key"),
        (ManagerLimits(waiters=2), "busy_waiters"),
    ],
)
def test_acquires_beyond_a_limit_are_refused_and_counted(limits: ManagerLimits, reason: str) -> None:
    harness = Harness(limits)
    a, b = clients("ab")
    token = harness.hold(a, 1)
    for owner in (2, 3, 4):
        harness.acquire(b, owner)
    assert harness.take_replies(b) == ["B4"]
    assert harness.stats.counters[reason] == 1
    harness.release(a, token)
    harness.drain()
    harness.acquire(b, 5)
    assert harness.take_replies(b) == ["A2"]
    assert harness.lock_manager.waiting == 2


def test_key_limit_counts_held_in_flight_and_awaited_keys() -> None:
    harness = Harness(ManagerLimits(keys=3))
    (a,) = clients("a")
    harness.hold(a, 1, b"held")
    harness.acquire(a, 2, b"flying")
    harness.lock_manager.gate_open = False
    harness.acquire(a, 3, b"waited")
    harness.acquire(a, 4, b"too_many")
    harness.acquire(a, 5, b"waited")
    harness.acquire(a, 6, b"held")
    assert harness.take_replies(a) == ["B4"]
    harness.lock_manager.gate_open = True
    harness.drain()
    harness.release(a, harness.table.held[b"held"].token, b"held")
    harness.drain()
    harness.release(a, harness.table.held[b"held"].token, b"held")
    harness.drain()
    harness.take_replies(a)
    harness.acquire(a, 7, b"there_is_one")
    harness.drain()
    assert harness.take_replies(a) == ["A7"]


def test_limits_do_not_apply_to_releases() -> None:
    harness = Harness(ManagerLimits(waiters=0, waiters_per_key=0, waiters_per_session=0, keys=1))
    (a,) = clients("a")
    token = harness.hold(a, 1)
    harness.extend(a, token)
    harness.cancel(a, 9)
    harness.release(a, token)
    harness.drain()
    assert sorted(harness.take_replies(a)) == ["N9", f"R{token}", f"X{token}"]


def test_a_keys_only_waiter_takes_less_than_510_bytes_and_a_held_key_nothing() -> None:
    harness = Harness()
    a, b = clients("ab")
    keys = [b"key%d" % number for number in range(1_300)]
    for key in keys:
        harness.hold(a, 1, key)
    assert harness.lock_manager.keys.states == {}
    tracemalloc.start()
    try:
        for number, key in enumerate(keys):
            harness.acquire(b, 2 + number, key, op=frames.Q)
        allocated = tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()
    assert harness.lock_manager.waiting == len(keys)
    # mypyc adds a pointer to the waiter and another to its key's state.
    assert allocated / len(keys) < 510 + 16 * is_compiled()


@pytest.mark.parametrize("keys", [b"k", b"j k"])
def test_full_session_queues_nothing_more_and_does_not_affect_others(keys: bytes) -> None:
    harness, (a, b) = Harness(ManagerLimits(waiters_per_session=1)), clients("ab")
    harness.hold(a, 1)
    for owner, client in enumerate((a, a, b), 2):
        harness.want(client, owner, keys)
    assert (harness.take_replies(a), harness.take_replies(b)) == (["B3"], [])
    assert harness.lock_manager.waiting == 2


def test_held_key_can_be_awaited_under_a_leader_with_a_lower_key_limit(harness, client) -> None:
    token = harness.hold(client, 1)
    harness.hold(client, 2, b"j")
    harness = Harness(ManagerLimits(keys=1), table=harness.table)
    harness.acquire(client, 3)
    harness.release(client, token)
    harness.drain()
    assert harness.holder == 3


@pytest.mark.parametrize("user", ["reader", "waiter", "try-acquire", "grantee", "key set"])
def test_key_in_use_can_be_awaited_while_a_revocation_exceeds_the_key_limit(client, user: str) -> None:
    harness = Harness(ManagerLimits(keys=2), gate=user != "waiter")
    harness.budget = 0 if user == "try-acquire" else BUDGET
    options = {"reader": {"limit": SHARED}, "try-acquire": {"wait": 0}, "key set": {"keys": b"j k"}}
    harness.want(client, 1, **options.get(user, {}))
    for key in (b"x", b"y"):
        revoke = Revoke(key.decode(), ChangeOwner(key, 1), "somebody", "it runs amok")
        harness.lock_manager.revoke(revoke, lambda _: None, harness.now)
    harness.acquire(client, 2)
    harness.acquire(client, 3, b"x")
    assert harness.take_replies(client) == ["B3"]


# --- proposal budget


def test_buffered_commands_fit_the_budget() -> None:
    for budget in range(0, 2_000, 37):
        harness = Harness(budget=0)
        a = Client("ä" * 16)
        a.name = "pro\u00e9gram @ höst " * 4
        tokens = {b"held%d" % n: 0 for n in range(3)}
        harness.budget = BUDGET
        for number, key in enumerate(tokens):
            tokens[key] = harness.hold(a, number + 1, key)
        harness.budget = budget
        harness.reserve = 100
        for number in range(40):
            harness.acquire(a, 100 + number, b"key%d" % number)
            harness.cancel(a, 500 + number)
        for key, token in tokens.items():
            harness.extend(a, token, 250, key)
        commands = harness.lock_manager.proposals.take_pending(harness.now)
        if commands:
            assert len(encode_commands(commands)) <= budget + 100 + ENTRY_OVERHEAD_MAX


def test_budget_counts_buffered_commands() -> None:
    harness = Harness(budget=200)
    (a,) = clients("a")
    harness.acquire(a, 1)
    left = harness.budget
    assert left < 200
    harness.budget = 200  # set again before anything is proposed
    assert harness.budget == left
    harness.lock_manager.proposals.take_pending(harness.now)
    assert harness.budget == left


def test_releases_may_use_the_reserve_and_grants_may_not() -> None:
    harness = Harness()
    a, b = clients("ab")
    tokens = {key: harness.hold(a, owner, key) for owner, key in ((1, b"r"), (2, b"x"), (3, b"c"))}
    harness.hold(a, 4, b"e", lease=1)
    harness.wait(1)
    harness.budget = 0
    harness.acquire(b, 9, b"free")
    harness.acquire(b, 8, b"r")
    harness.release(a, tokens[b"r"], b"r")
    harness.extend(a, tokens[b"x"], 20, b"x")
    harness.cancel(b, 3, b"c")
    harness.drain()
    assert sorted(harness.take_replies(b)) == ["A8", "R3"]
    assert sorted(harness.take_replies(a)) == ["R1000", "X1001"]
    assert b"e" not in harness.table.held
    assert is_starved(harness.lock_manager)
    harness.budget = BUDGET
    harness.drain()
    assert harness.take_replies(b) == ["A9"]


def test_new_budget_goes_to_releases_cancels_and_expiries_first() -> None:
    harness = Harness()
    a, b = clients("ab")
    token = harness.hold(a, 1, b"r")
    harness.hold(a, 2, b"e", lease=1)
    harness.budget = harness.reserve = 0
    harness.acquire(b, 9, b"free")
    harness.acquire(b, 10, b"free_too", wait=0)
    harness.cancel(b, 3)
    harness.wait(1)
    harness.run()
    harness.release(a, token, b"r")
    assert not harness.lock_manager.proposals.has_pending
    harness.budget = harness.reserve = BUDGET
    harness.lock_manager.run_due(harness.now)
    kinds = [type(c) for c in harness.lock_manager.proposals.take_pending(harness.now)]
    assert kinds == [ChangeOwner, ChangeOwner, ChangeOwner, ChangeOwner, Cancel]
    # Releases come first in the log. The cancel changes no key, so its position does not matter.
    assert not is_starved(harness.lock_manager)


def test_work_resumes_after_a_failed_transfer() -> None:
    harness = Harness()
    a, b = clients("ab")
    token = harness.hold(a, 1)
    harness.budget = harness.reserve = 0
    harness.acquire(b, 2)
    harness.release(a, token)
    harness.extend(a, token, 20)
    harness.run()
    assert not harness.more()
    harness.budget = harness.reserve = BUDGET
    assert harness.more()
    harness.drain()
    assert (harness.take_replies(a), harness.take_replies(b)) == ([f"R{token}", f"N{token}"], ["A2"])


def test_new_grants_queue_behind_deferred_ones() -> None:
    harness = Harness(budget=0)
    a, b = clients("ab")
    harness.acquire(a, 1, b"first")
    size = 100
    harness.budget = size  # for one grant
    harness.acquire(b, 2, b"second")
    harness.run()
    assert [c.key for c in harness.lock_manager.proposals._pending if isinstance(c, ChangeOwner)] == [
        b"first"
    ]
    harness.propose()
    harness.budget = size
    harness.run()
    assert [c.key for c in harness.lock_manager.proposals._pending if isinstance(c, ChangeOwner)] == [
        b"second"
    ]
    harness.propose()
    harness.budget = size
    harness.acquire(b, 3, b"third")
    assert [c.key for c in harness.lock_manager.proposals._pending if isinstance(c, ChangeOwner)] == [
        b"third"
    ]


def test_cancels_share_one_bounded_command() -> None:
    harness = Harness()
    (a,) = clients("a")
    for owner in range(CANCELS_PER_BATCH + 5):
        harness.cancel(a, owner + 1)
    harness.propose()
    (cancel,) = harness.in_flight
    assert isinstance(cancel, Cancel)
    assert len(cancel.owners) == CANCELS_PER_BATCH
    harness.drain()
    assert len(harness.take_replies(a)) == CANCELS_PER_BATCH + 5


def test_one_slice_handles_as_many_requests_as_one_iteration_can_read() -> None:
    """Otherwise a client could make cancels and barrier replies pile up without limit."""
    assert ShellLimits().iteration_bytes <= CANCELS_PER_BATCH * len(frames.encode_cancel(OWNER, b"k"))
    assert ShellLimits().iteration_bytes <= manager.BARRIER_REPLIES_PER_SLICE * len(
        frames.encode_release(1, b"k")
    )


def test_backlogged_extensions_share_one_command() -> None:
    harness = Harness()
    a, b, gone = clients("abc")
    token = harness.hold(a, 1, lease=10)
    harness.extend(a, token, 11)
    for lease in range(12, 40):
        harness.extend(a, token, lease)
        harness.extend(b, token + 5, 250)
    harness.extend(gone, token, 200)
    harness.end(gone)
    harness.propose()
    harness.commit()
    harness.propose()
    (extend,) = harness.in_flight
    assert extend == Extend(b"k", token, 39)
    harness.commit()
    assert harness.take_replies(a) == [f"X{token}"] * 29
    harness.drain()
    assert harness.take_replies(b) == [f"N{token + 5}"] * 28


def test_a_release_and_an_operators_revocation_wait_for_one_extension_at_most() -> None:
    harness = Harness()
    (a,) = clients("a")
    token = harness.hold(a, 1, lease=10)
    outcomes: list[int] = []
    for _ in range(500):
        harness.extend(a, token, 250)
    harness.lock_manager.revoke(
        Revoke("id", ChangeOwner(b"k", token), "somebody", "it runs amok"), outcomes.append, harness.now
    )
    for _ in range(3):
        harness.propose()
        harness.commit()
    assert outcomes == [0]
    assert harness.take_replies(a) == [f"X{token}"] * 500


# --- slices


def test_barrier_replies_are_sliced(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(manager, "BARRIER_REPLIES_PER_SLICE", 10)
    harness = Harness()
    (a,) = clients("a")
    for token in range(25):
        harness.release(a, FIRST_TOKEN + 100 + token)
    harness.barrier()
    assert len(harness.take_replies(a)) == 10
    assert harness.lock_manager.more
    harness.lock_manager.run_due(harness.now)
    harness.lock_manager.run_due(harness.now)
    assert len(harness.take_replies(a)) == 15
    assert not harness.lock_manager.more


def test_dropping_the_waiters_of_a_session_is_sliced() -> None:
    harness = Harness()
    a, b, c = clients("abc")
    count = 2 * manager.DROPS_PER_SLICE
    harness.hold(a, 1)
    for number in range(count + 1):
        harness.acquire(b, 10 + number)
    harness.acquire(c, 2)
    harness.end(b)
    assert harness.lock_manager.waiting == manager.DROPS_PER_SLICE + 2
    assert harness.more()
    harness.run()
    assert harness.lock_manager.waiting == 1
    assert harness.stats.counters["dropped"] == count + 1


def test_release_waits_for_the_head_behind_many_dead_waiters() -> None:
    harness = Harness()
    a, b, c = clients("abc")
    token = harness.hold(a, 1)
    for number in range(manager.DROPS_PER_SLICE + next_waiter.SKIPS_PER_SLICE + 500):
        harness.acquire(b, 10 + number)
    harness.acquire(c, 2)
    harness.end(b)
    harness.release(a, token)
    assert (
        not harness.lock_manager.proposals.has_pending
    )  # the key must not be freed while the search for the head is unfinished
    assert harness.more()
    harness.drain()
    assert (harness.take_replies(a), harness.take_replies(c)) == ([f"R{token}"], ["A2"])
    assert harness.table.held[b"k"].token == token + 1


def test_ended_sessions_share_one_slice() -> None:
    harness = Harness()
    holder, *others = clients("abcdefgh")
    harness.hold(holder, 1)
    each = manager.DROPS_PER_SLICE
    for number in range(each * len(others)):
        harness.acquire(others[number % len(others)], 10 + number)
    for client in others:
        harness.end(client)
    assert harness.stats.counters["dropped"] == each
    harness.lock_manager.run_due(harness.now)
    assert harness.stats.counters["dropped"] == 2 * each
    harness.run()
    assert harness.lock_manager.waiting == 0


def test_skipping_dead_waiters_shares_one_slice_across_keys() -> None:
    """All waits and all leases run out at the same moment."""
    harness = Harness()
    a, b = clients("ab")
    keys, each = 8, next_waiter.SKIPS_PER_SLICE
    for number in range(keys):
        harness.acquire(a, 1 + number, b"k%d" % number, lease=1)
    harness.drain()
    for number in range(keys * each):
        harness.acquire(b, 100 + number, b"k%d" % (number % keys), wait=1)
    harness.wait(1)
    harness.lock_manager.run_due(harness.now)
    at_most = manager.TIMEOUTS_PER_SLICE + next_waiter.SKIPS_PER_SLICE
    assert 0 < len(harness.take_replies(b)) <= at_most
    for _ in range(2 * keys):
        harness.drain()
        harness.wait(0.01)
    assert harness.lock_manager.waiting == 0
    assert not harness.table.held


def test_live_head_is_found_after_other_keys_used_up_the_skips() -> None:
    harness = Harness()
    a, b, c = clients("abc")
    first, second = harness.hold(a, 1, b"one"), harness.hold(a, 2, b"two")
    for number in range(manager.DROPS_PER_SLICE + next_waiter.SKIPS_PER_SLICE + 1):
        harness.acquire(b, 10 + number, b"one")
    harness.acquire(c, 3, b"two")
    harness.end(b)
    harness.release(a, first, b"one")
    harness.release(a, second, b"two")
    harness.propose()
    harness.commit()
    assert harness.take_replies(c) == ["A3"]
    harness.drain()
    assert b"one" not in harness.table.held


def test_cancel_of_an_owner_with_many_waiters_is_sliced() -> None:
    harness = Harness()
    a, b, c = clients("abc")
    first, second = harness.hold(a, 1, b"one"), harness.hold(a, 7, b"two")
    each = cancellations.REMOVALS_PER_SLICE
    for number in range(3 * each):
        harness.acquire(b, 7, (b"one", b"two")[number % 2])
    harness.acquire(c, 3, b"two")
    harness.cancel(a, 7, b"two")
    harness.propose()
    harness.commit()
    assert harness.take_replies(b) == ["T7"] * each
    assert harness.more()
    harness.release(a, first, b"one")  # cancelled waiters get nothing while they are being removed
    harness.acquire(b, 7, b"one")
    for _ in range(4):
        harness.drain()
    assert harness.take_replies(b) == ["T7"] * (2 * each + 1)
    assert (harness.take_replies(a), harness.take_replies(c)) == ([f"R{first}", "R7"], ["A3"])
    assert list(harness.table.held) == [b"two"]
    assert harness.table.held[b"two"].token == second + 1
    assert not harness.lock_manager.proposals.cancelling


def test_unfinished_cancel_is_stranded_by_step_down() -> None:
    harness = Harness()
    a, b = clients("ab")
    harness.hold(a, 1)
    for _ in range(cancellations.REMOVALS_PER_SLICE + 1):
        harness.acquire(b, 7)
    harness.cancel(a, 7)
    harness.propose()
    harness.commit()
    harness.lock_manager.step_down(harness.now)
    assert harness.lock_manager.stranded == [a]


def test_the_gate_opens_for_many_keys_in_slices() -> None:
    harness = Harness(gate=False)
    (a,) = clients("a")
    keys = 2 * manager.KEYS_PER_SLICE + 1
    for number in range(keys):
        harness.acquire(a, 1 + number, b"k%d" % number)
    assert not harness.lock_manager.proposals.has_pending
    harness.run()
    harness.lock_manager.gate_open = True
    assert harness.more()
    harness.lock_manager.run_due(harness.now)
    assert len(harness.lock_manager.proposals._pending) == manager.KEYS_PER_SLICE
    harness.drain()
    assert len(harness.table.held) == keys


def test_closing_the_gate_refuses_deferred_try_acquires() -> None:
    harness = Harness(budget=0)
    (a,) = clients("a")
    harness.acquire(a, 1, wait=0)
    harness.run()
    assert harness.take_replies(a) == []
    harness.lock_manager.gate_open = False
    harness.run()
    assert harness.take_replies(a) == ["B1"]
    assert harness.lock_manager.waiting == 0


def test_timeouts_are_sliced() -> None:
    harness = Harness()
    a, b = clients("ab")
    harness.hold(a, 1)
    for number in range(manager.TIMEOUTS_PER_SLICE + 10):
        harness.acquire(b, 10 + number, wait=1)
    harness.wait(1)
    harness.lock_manager.run_due(harness.now)
    assert len(harness.take_replies(b)) == manager.TIMEOUTS_PER_SLICE
    assert harness.more()
    harness.run()
    assert len(harness.take_replies(b)) == 10


def test_expiries_are_sliced_and_bounded_in_flight() -> None:
    harness = Harness()
    (a,) = clients("a")
    keys = expiry.EXPIRIES_IN_FLIGHT_MAX + 300
    for number in range(keys):
        harness.acquire(a, 1 + number, b"k%d" % number, lease=1)
    harness.drain()
    harness.wait(1)
    harness.lock_manager.run_due(harness.now)
    assert len(harness.lock_manager.proposals._pending) == expiry.EXPIRIES_PER_SLICE
    harness.run()
    assert len(harness.lock_manager.proposals._pending) == expiry.EXPIRIES_IN_FLIGHT_MAX
    due_ns = harness.lock_manager.next_due_ns()
    assert harness.now < due_ns <= harness.now + expiry.RESCAN_NS  # no busy polling until they are applied
    harness.drain()
    harness.drain()
    assert not harness.table.held
    assert harness.stats.counters["expired"] == keys


def test_a_queue_shares_the_key_of_its_holder() -> None:
    harness = Harness()
    a, b = clients("ab")
    harness.acquire(a, 1, b"one-key")
    harness.drain()
    harness.acquire(b, 2, bytes(bytearray(b"one-key")))
    assert harness.lock_manager.keys.states[b"one-key"].key is harness.table.held[b"one-key"].key


def test_step_down_answers_waiters_in_slices() -> None:
    harness = Harness()
    a, b = clients("ab")
    harness.hold(a, 1)
    for number in range(30):
        harness.acquire(b, 10 + number)
    harness.lock_manager.step_down(harness.now, limit=10)
    assert len(harness.take_replies(b)) == 9  # the key itself counted as one item
    assert harness.more()
    harness.lock_manager.run_due(harness.now)
    assert len(harness.take_replies(b)) == 21
    assert not harness.more()


def test_step_down_examines_keys_in_slices() -> None:
    """Handling 150,000 keys at once would stall the loop long enough to cause an election."""
    harness = Harness()
    (a,) = clients("a")
    for number in range(25):
        harness.acquire(a, 10 + number, b"key-%d" % number)
    harness.propose()
    harness.acquire(a, 99, b"never-proposed")
    harness.lock_manager.step_down(harness.now, limit=10)
    assert (len(harness.lock_manager._step_down.stranded), harness.more(), harness.take_replies(a)) == (
        1,
        True,
        [],
    )
    harness.lock_manager.run_due(harness.now)
    assert (harness.more(), harness.take_replies(a)) == (False, ["B99"])
    assert harness.lock_manager.stranded == [a]


def test_many_waiters_with_one_owner_are_searched_and_dropped() -> None:
    harness = Harness()
    a, b = clients("ab")
    harness.hold(a, 1)
    for _ in range(3_000):
        harness.acquire(b, 7)
    waiters = harness.lock_manager._waiters
    state = harness.lock_manager.keys.states[b"k"]
    assert waiters.find(state, 7 + OWNER, harness.now, lease=99) is None
    assert isinstance(waiters.by_owner[OWNER + 7], dict)
    harness.end(b)
    harness.run()
    assert not waiters.by_owner


def test_deferred_expiry_is_proposed_once_when_budget_returns() -> None:
    harness = Harness()
    (a,) = clients("a")
    harness.hold(a, 1, lease=1)
    harness.budget = harness.reserve = 0
    harness.wait(1)
    harness.run()
    assert is_starved(harness.lock_manager)
    assert not harness.more()
    harness.reserve = BUDGET
    assert harness.more()
    harness.run()
    assert len(harness.lock_manager.proposals._pending) == 1
    assert not is_starved(harness.lock_manager)


def test_request_in_flight_does_not_time_out() -> None:
    harness = Harness()
    a, b = clients("ab")
    token = harness.hold(a, 1)
    harness.acquire(b, 2, wait=1)
    harness.release(a, token)
    harness.propose()
    harness.wait(9)
    harness.run()
    assert harness.take_replies(b) == []
    harness.commit()
    assert harness.take_replies(b) == ["A2"]


def test_a_try_behind_a_dead_queue_on_a_free_key_leaves_no_state_behind() -> None:
    harness = Harness(gate=False)
    a, b = clients("ab")
    harness.acquire(a, 1, wait=1)
    harness.wait(1)
    harness.acquire(b, 2, wait=0)
    assert (harness.take_replies(a), harness.take_replies(b)) == (["T1"], ["B2"])
    assert harness.lock_manager.keys.states == {}


def test_extensions_are_charged_to_the_budget() -> None:
    harness = Harness()
    (a,) = clients("a")
    token = harness.hold(a, 1)
    harness.budget = harness.reserve = 0
    harness.extend(a, token, 20)
    assert not harness.lock_manager.proposals.has_pending
    harness.reserve = BUDGET
    harness.run()
    assert [type(c) for c in harness.lock_manager.proposals._pending] == [Extend]


@pytest.mark.parametrize("name", [name for name in ManagerLimits._fields if name != "refuse_in_rush"])
def test_the_reported_use_is_full_when_a_limit_first_refuses(name, client) -> None:
    harness = Harness(ManagerLimits(**{name: 6}))
    harness.hold(client, 1)
    for owner in range(2, 10):
        full = harness.lock_manager.limit_use()[name] == (6, 6)
        harness.want(client, owner, b"k seat/%d" % owner)
        harness.drain()
        assert harness.take_replies(client) == [f"B{owner}"] * full
    assert full
