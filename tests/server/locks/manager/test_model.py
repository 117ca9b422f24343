"""Random steps must give the same replies and proposals from the lock manager and its reference model."""

from random import Random
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.server.locks.manager.harness import BUDGET, NAMES, OWNER, Client, Harness
from tests.server.locks.manager.model import Acquire, Model, Received
from ticketing.common.units import NEVER_NS
from ticketing.protocol import frames
from ticketing.protocol.decoder import ReplyDecoder
from ticketing.server.locks.change import ChangeOwner
from ticketing.server.locks.commands import Cancel, Extend, LockCommand
from ticketing.server.locks.manager.records import GRANTING
from ticketing.server.wire import ClientRequest

WIDE = (b"k", b"l", b"m"), 6
NARROW = (b"k",), 2
"""Keys and number of owners. Few of each make rare collisions frequent."""
OPS = {"A": frames.ACQUIRE, "Q": frames.Q}
BUDGETS = {"full": (BUDGET, BUDGET), "ends": (0, BUDGET), "none": (0, 0)}

STEPS = {
    "acquire": 30,
    "try": 6,
    "release": 12,
    "extend": 5,
    "cancel": 9,
    "end": 6,
    "propose": 14,
    "commit": 16,
    "write": 10,
    "barrier_begun": 5,
    "barrier_passed": 5,
    "gate": 3,
    "budget": 3,
    "wait": 9,
}


class Pair:
    """A lock manager and the model, driven by the same steps."""

    def __init__(self, draw: Random, span: tuple[tuple[bytes, ...], int]) -> None:
        self.draw = draw
        self.keys, self.owners = span
        self.harness = Harness()
        self.model = Model()
        self.serial = 0
        self.clients: list[Client] = []
        self.model_clients: dict[str, Client] = {}
        for _ in range(4):
            self.add_client()
        self.barriers: list[int] = []
        self.seen: dict[Client, int] = {}
        self.fresh: list[LockCommand] = []
        self.taken: list[Any] = []

    def add_client(self) -> None:
        self.serial += 1
        client = Client(f"c{self.serial}")
        self.clients.append(client)
        self.model_clients[client.title] = Client(client.title)

    # --- steps

    def step(self, name: str) -> None:
        model, harness = self.model, self.harness
        harness.budget, harness.reserve = BUDGETS[model.budget]
        model.now = harness.now
        getattr(self, f"do_{name}")()
        model.now = harness.now
        model.sweep()
        harness.run()
        self.compare(name)

    def compare(self, name: str) -> None:
        received = [received for client in self.clients for received in self.received(client)]
        assert sorted(received) == sorted(self.model.received), name
        self.model.received.clear()
        proposed = [fields(command) for command in self.fresh]
        proposed += [fields(command) for command in self.harness.lock_manager.proposals._pending]
        untaken = [command.fields() for command in self.model.pending]
        assert sorted(map(str, proposed)) == sorted(map(str, [*self.taken, *untaken])), name
        self.fresh = []
        self.taken = []
        check(self.harness)

    def received(self, client: Client) -> list[Received]:
        replies = list(client.replies)
        client.replies.clear()
        done = self.seen.get(client, 0)
        decoder = ReplyDecoder()
        replies += decoder.feed(client.out.data()[done:])
        self.seen[client] = len(client.out.data())
        received = []
        for opcode, token, owner, waited, key in replies:
            letter = NAMES[opcode]
            if letter in "AG":
                letter += f"{token}/{waited}" if letter == "G" else str(token)
            received.append((client.title, letter, owner or token, key))
        return received

    def some_client(self) -> Client:
        return self.draw.choice(self.clients)

    def some_owner(self) -> int:
        return OWNER + self.draw.randint(1, self.owners)

    def acquire(self, wait: int) -> None:
        client, owner, key = self.some_client(), self.some_owner(), self.draw.choice(self.keys)
        op, lease = self.draw.choice("AQ"), self.draw.choice((2, 2, 9))
        now = self.harness.now
        self.harness.lock_manager.acquire(client, ClientRequest(OPS[op], key, owner, wait, lease), now)
        self.model.acquire(Acquire(self.model_clients[client.title], op, wait, lease, owner, key, now))

    def do_acquire(self) -> None:
        self.acquire(self.draw.choice((1, 3, 3, 200)))

    def do_try(self) -> None:
        self.acquire(0)

    def some_token(self, key: bytes) -> int:
        held = self.harness.table.held.get(key)
        if held is not None and self.draw.random() < 0.8:
            return held.token
        return self.harness.table.next_token - self.draw.randint(-1, 4)

    def do_release(self) -> None:
        client, key = self.some_client(), self.draw.choice(self.keys)
        token = self.some_token(key)
        self.harness.lock_manager.release(client, token, key, self.harness.now)
        self.model.release(self.model_clients[client.title], token, key)

    def do_extend(self) -> None:
        client, key = self.some_client(), self.draw.choice(self.keys)
        token, lease = self.some_token(key), self.draw.choice((1, 4))
        self.harness.lock_manager.extend(client, token, lease, key, self.harness.now)
        self.model.extend(self.model_clients[client.title], token, lease, key)

    def do_cancel(self) -> None:
        client, key, owner = self.some_client(), self.draw.choice(self.keys), self.some_owner()
        if self.model.waiting and self.draw.random() < 0.6:
            waiter = self.draw.choice(self.model.waiting)
            owner, key = waiter.owner, waiter.key
            client = next((c for c in self.clients if c.title == waiter.session.title), client)
        self.harness.lock_manager.cancel(client, owner, key, self.harness.now)
        self.model.cancel(self.model_clients[client.title], owner, key)

    def do_end(self) -> None:
        client = self.some_client()
        self.assert_no_new_replies(client)
        self.harness.end(client)
        self.model.session_ended(self.model_clients[client.title])
        self.seen[client] = 0
        self.clients.remove(client)
        self.add_client()

    def assert_no_new_replies(self, client: Client) -> None:
        # All earlier replies have been compared already.
        assert self.received(client) == []

    def do_propose(self) -> None:
        self.propose()

    def propose(self) -> None:
        self.taken += [command.fields() for command in self.model.pending]
        before = len(self.model.emitted)
        self.model.propose()
        self.taken += self.model.emitted[before:]
        self.model.emitted.clear()
        commands = self.harness.lock_manager.proposals.take_pending(self.harness.now)
        if commands:
            self.harness.log.append(commands)
            self.fresh += commands
            # The manager may settle keys in any order. The model adopts it, because it determines the tokens.
            order = {fields(command): position for position, command in enumerate(commands)}
            if self.model.log:
                self.model.log[-1].sort(key=lambda command: order.get(command.fields(), len(order)))

    def do_commit(self) -> None:
        if self.harness.log:
            self.harness.commit()
            self.model.commit()
            self.model.sweep()

    def do_write(self) -> None:
        self.harness.write()
        for client in self.clients:
            # These were compared when they were buffered.
            client.replies.clear()
            self.seen[client] = 0
        self.model.write()

    def do_barrier_begun(self) -> None:
        if self.harness.lock_manager.barriers.wanted:
            self.serial += 1
            self.barriers.append(self.serial)
            self.harness.lock_manager.barriers.begin(self.serial)
            self.model.barrier_begun()

    def do_barrier_passed(self) -> None:
        if self.barriers:
            self.harness.lock_manager.barrier_passed(self.barriers.pop(0), self.harness.now)
            self.model.barrier_passed()

    def do_gate(self) -> None:
        self.model.gate = self.harness.lock_manager.gate_open = not self.model.gate

    def do_budget(self) -> None:
        self.model.budget = self.draw.choice(("full", "full", "ends", "none"))
        self.harness.budget, self.harness.reserve = BUDGETS[self.model.budget]

    def do_wait(self) -> None:
        self.harness.wait(self.draw.choice((0.2, 0.7, 1.0, 3.0)))

    # --- the end

    def finish(self) -> None:
        """End every session and lease, and check that no state remains."""
        self.model.budget = "full"
        self.model.gate = self.harness.lock_manager.gate_open = True
        while self.clients:
            self.step("end")
            self.clients.pop()
        for _ in range(40):
            self.harness.wait(10)
            for name in ("propose", "commit", "barrier_begun", "barrier_passed", "write"):
                self.step(name)
            if not self.harness.table.held and not self.harness.log and not self.barriers:
                break
        assert_empty(self.harness)

    def step_down(self) -> None:
        self.harness.lock_manager.step_down(self.harness.now)
        unanswerable = self.harness.lock_manager.stranded
        assert len(unanswerable) == len(set(unanswerable))
        titles = sorted(session.title for session in unanswerable if isinstance(session, Client))
        assert titles == self.model.step_down()
        received = [received for client in self.clients for received in self.received(client)]
        assert sorted(received) == sorted(self.model.received)


def fields(command: LockCommand) -> tuple[Any, ...]:
    if isinstance(command, ChangeOwner):
        return (
            "change",
            command.key,
            command.expect,
            command.owner,
            command.lease,
            command.name,
            command.renewal,
        )
    if isinstance(command, Extend):
        return ("extend", command.key, command.expect, command.lease)
    assert isinstance(command, Cancel)
    return ("cancel", command.owners)


def check(harness: Harness) -> None:
    """Check the invariants of the manager's internal records."""
    manager = harness.lock_manager
    waiters = manager._waiters
    counted = 0
    for key, state in manager.keys.states.items():
        assert state.key == key
        assert state.in_flight or state.first or state.try_waiter or state.backlog or state.undelivered, (
            "state for a key that needs none"
        )
        assert (state.grantee is not None) == (state.in_flight == GRANTING)
        length = 0
        waiter = state.first
        while waiter is not None:
            assert waiter.state is state
            assert waiter.behind is None or waiter.behind.ahead is waiter
            length += 1
            waiter = waiter.behind
        assert length == state.waiting
        assert not length or state in waiters.lists.by_length[length.bit_length()]
        counted += length + (state.try_waiter is not None)
        if key not in harness.table.held and not state.in_flight and state.deferred_in is None:
            assert all(w.owner in manager.proposals.cancelling for w in _queue(state)), (
                "a free key with a live waiter is not deferred"
            )
    assert counted == waiters.count
    assert sum(len(keys) for keys in waiters.lists.by_length) == manager.keys_waited_for
    assert manager.keys.free_count == sum(state.free for state in manager.keys.states.values())
    assert sum(len(own) for own in waiters._sessions.values()) == counted
    in_flight = [
        c.key for c in (*harness.in_flight, *manager.proposals._pending) if not isinstance(c, Cancel)
    ]  # type: ignore[union-attr]
    tracked = [key for key, state in manager.keys.states.items() if state.in_flight]
    assert sorted(in_flight) == sorted([*tracked, *manager._ends.followed])


def _queue(state: Any) -> list[Any]:
    queue = []
    waiter = state.first
    while waiter is not None:
        queue.append(waiter)
        waiter = waiter.behind
    return queue


def assert_empty(harness: Harness) -> None:
    manager = harness.lock_manager
    waiters = manager._waiters
    assert not harness.table.held
    assert not manager.keys.states
    assert waiters.count == 0
    assert not waiters.by_owner
    assert not waiters._sessions
    assert not waiters.try_keys
    assert not any(waiters.lists.by_length)
    assert not any((*waiters.deadlines._first.values(), *waiters.deadlines._last.values()))
    assert not manager.proposals.cancelling
    assert not manager.keys._watchers
    assert not manager.expiry.in_flight
    assert not manager._postponed.acquires
    assert not manager.keys.deferred_ends
    assert not manager.keys.deferred_grants
    assert not manager._ended_sessions
    assert manager.keys.free_count == 0
    assert manager.next_due_ns() == NEVER_NS


def run(seed: int, steps: int, span: tuple[tuple[bytes, ...], int]) -> None:
    draw = Random(seed)
    pair = Pair(draw, span)
    names, weights = list(STEPS), list(STEPS.values())
    for name in draw.choices(names, weights, k=steps):
        pair.step(name)
    if seed % 2:
        pair.finish()
    else:
        pair.step_down()


@pytest.mark.costly(quick=9)
@pytest.mark.parametrize("span", [WIDE, NARROW], ids=["wide", "narrow"])
@pytest.mark.parametrize("seed", range(60))
def test_manager_matches_the_model(seed: int, span: tuple[tuple[bytes, ...], int]) -> None:
    run(seed, 250, span)


@pytest.mark.costly
@settings(max_examples=100, deadline=None, derandomize=True)
@given(names=st.lists(st.sampled_from(sorted(STEPS)), max_size=60), draw=st.randoms(use_true_random=False))
def test_manager_matches_the_model_on_generated_steps(names: list[str], draw: Random) -> None:
    pair = Pair(draw, NARROW)
    for name in names:
        pair.step(name)
    pair.finish()
