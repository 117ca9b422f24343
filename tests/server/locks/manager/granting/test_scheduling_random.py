"""Random mixes of every kind of request and fault, against design/scheduling.md."""

from random import Random

import pytest

from tests.server.locks.manager.harness import BUDGET, OWNER, Client, Harness
from tests.server.locks.table.snapshots import load, read_all
from ticketing.protocol import frames
from ticketing.protocol.fields import PERMITS_MAX, SHARED
from ticketing.protocol.rights import FULL_RIGHTS, Rights
from ticketing.server.locks.change import ChangeOwner
from ticketing.server.locks.codec import decode_commands, encode_commands, size_of
from ticketing.server.locks.commands import Grant, Revoke
from ticketing.server.locks.controls import Controls, Decision, Pause, Pool
from ticketing.server.locks.manager.queues.key_lists import queue_from
from ticketing.server.locks.manager.views import version_of
from ticketing.server.locks.table.record import GroupRecord

NAMES = [b"a", b"b", b"c", b"s"]
TOKENS = [FULL_RIGHTS, Rights("x", max_held=1, max_waiting=4), Rights("y", max_held=3, max_waiting=3)]
STEPS = {
    "acquire": 30,
    "end_grant": 22,
    "cancel": 5,
    "watch": 5,
    "disconnect": 3,
    "propose": 15,
    "commit": 18,
    "reply": 8,
    "wait": 8,
    "gate": 2,
    "budget": 3,
    "snapshot": 2,
    "new_term": 1,
    "control": 5,
}


def names_of(held):
    return held.keys if isinstance(held, GroupRecord) else (held.key,)


class Run:
    def __init__(self, seed):
        self.rng = Random(seed)
        self.tokens = TOKENS if seed % 3 == 0 else TOKENS[:1]
        self.harness = Harness()
        self.has_operator = seed % 2 == 0
        self.controls = Controls()
        self.usable = {}
        """For each grant of a pool: the slots that it may get, as the controls stood at its proposal."""
        self.clients = [self.connect() for _ in range(3)]
        self.requests = {}
        self.weights = {}
        self.nested = set()
        self.watcher = Client("watcher")
        self.watches = []
        """The holders that each watch has seen."""
        self.answered = set()
        self.cancelled = set()
        self.allowed = BUDGET, BUDGET
        self.snapshot()
        self.watch_proposals()

    @property
    def manager(self):
        return self.harness.lock_manager

    def connect(self):
        client = Client("client")
        client.rights = self.rng.choice(self.tokens)
        return client

    def live(self, waiter):
        connected = not waiter.session.ended and waiter.owner_id not in self.manager.proposals.cancelling
        return connected and waiter.due_ns > self.harness.now

    def queue(self, key):
        state = self.manager.keys.states.get(key)
        return [waiter for waiter in queue_from(state.first) if self.live(waiter)] if state else []

    def watch_proposals(self):
        run = self

        class Checked(list):
            def append(self, command):
                change = command.change if isinstance(command, Revoke) else command
                if isinstance(change, Grant | ChangeOwner) and change.owner:
                    _, keys, _, order = run.requests[change.owner]
                    assert run.manager.gate_open
                    for key in keys:
                        assert key not in run.manager.pauses.keys
                        assert not run.is_paused(key)
                        in_order = all(run.requests[other.owner][3] >= order for other in run.queue(key))
                        assert in_order or change.owner in run.nested, "overtaken"
                    run.check_pool(change.owner)
                super().append(command)

        self.manager.proposals._pending = Checked()

    def is_paused(self, key):
        return key.decode() in self.controls.keys or any(map(key.decode().startswith, self.controls.prefixes))

    def slots_for(self, owner):
        """Return the slots that a request may get, or None if no pool is involved."""
        _, keys, limit, _ = self.requests[owner]
        pool = self.controls.pools.get(keys[0].decode())
        if pool is None or not 0 < limit < SHARED:
            return set() if limit == PERMITS_MAX else None
        return set(range(min(limit, pool.limit))) - pool.disabled.keys()

    def check_pool(self, owner):
        if (slots := self.slots_for(owner)) is not None:
            self.usable[owner] = slots, self.controls.pools[self.requests[owner][1][0].decode()].limit

    def control(self):
        rng = self.rng
        if self.has_operator:
            pool = Pool(
                limit=rng.randint(1, 7),
                disabled=dict.fromkeys(rng.sample(range(6), rng.randint(0, 2)), Decision()),
            )
            self.controls = Controls(
                pools={"s": pool} if rng.random() < 0.8 else {},
                keys={rng.choice("abcs"): Pause()} if rng.random() < 0.3 else {},
                prefixes={rng.choice(("", "a", "b")): Pause()} if rng.random() < 0.15 else {},
            )
            self.manager.set_controls(self.controls)

    def acquire(self):
        rng, number = self.rng, len(self.requests) + 1
        limit = rng.choice((0, 0, 0, 0, 0, 2, 3, 5, 5, SHARED, SHARED, SHARED))
        keys = (
            [rng.choice(NAMES if limit == SHARED else (b"s", b"s", b"s", b"a"))]
            if limit
            else rng.sample(NAMES[: rng.choice((3, 3, 4))], rng.randint(1, 3))
        )
        wait, client = rng.choice((0, 1, 3, 255)), rng.choice(self.clients)
        pool = self.has_operator and 0 < limit < SHARED and rng.random() < 0.5
        age_ms = rng.choice((0, 0, 500, 4_000)) if wait else 0
        self.requests[OWNER + number] = (
            client,
            keys,
            PERMITS_MAX if pool else limit,
            (self.harness.now - age_ms * 10**6, number),
        )
        weight = rng.randint(1, limit) if 0 < limit < SHARED and rng.random() < 0.6 else 1
        self.weights[OWNER + number] = weight
        holds = [held.token for held in self.harness.table.held.values() if rng.random() < 0.15]
        if holds:
            self.nested.add(OWNER + number)
        options = {"age_ms": age_ms, "holds": holds[:32] or None, "other_limits": rng.random() < 0.5}
        options |= {"weight": weight, "pool": pool}
        self.harness.want(
            client, number, b" ".join(keys), limit=limit, wait=wait, lease=rng.choice((2, 250)), **options
        )

    def end_grant(self):
        harness, rng = self.harness, self.rng
        grants = [(held.token, key) for held in harness.table.held.values() for key in names_of(held)]
        token, key = rng.choice([*grants, (harness.table.next_token, rng.choice(NAMES))])
        kind = rng.randrange(6)
        if kind == 0:
            command = Revoke(str(rng.randrange(8)), ChangeOwner(key, token), "", "")
            self.manager.revoke(command, lambda _outcome: None, harness.now)
        elif kind == 1:
            harness.extend(rng.choice(self.clients), token, 3, key)
        else:
            harness.release(rng.choice(self.clients), token, key)

    def cancel(self):
        if self.requests:
            owner = self.rng.choice(list(self.requests)[-6:])
            self.harness.cancel(
                self.rng.choice(self.clients), owner - OWNER, self.rng.choice(self.requests[owner][1])
            )

    def holders(self, key):
        return {held.token for held in self.harness.table.held.values() if key in names_of(held)}

    def watch(self):
        key, ident = self.rng.choice(NAMES), len(self.watches)
        self.watches.append(self.holders(key))
        version = version_of(self.harness.table.held, key)
        self.manager.inspect(self.watcher, ident, key, version, 0, self.harness.now)

    def disconnect(self):
        self.harness.end(self.clients.pop(0))
        self.clients.append(self.connect())

    def propose(self):
        self.harness.propose()
        self.watch_proposals()

    def commit(self):
        if self.harness.log:
            commands = list(self.harness.log[0])
            data = encode_commands(commands)
            assert len(data) <= 4 + sum(map(size_of, commands))
            self.replica.apply(decode_commands(data), 0)
            first = self.harness.table.next_token
            self.harness.commit()
            for held in self.harness.table.held.values():
                if held.token >= first and held.owner in self.usable:
                    slots, limit = self.usable[held.owner]
                    assert set(held.slots) <= slots
                    assert self.permits_up_to(held) <= limit
            assert self.replica.checksum() == self.harness.table.checksum()

    def permits_up_to(self, held):
        permits = self.harness.table.held.semaphores[held.keys[0]].permits.values()
        return sum(other.weight for other in permits if other.token <= held.token)

    def reply(self):
        self.harness.barrier()
        self.read()

    def read(self):
        self.harness.write()
        for client in self.clients:
            for op, token, owner, _, key in client.replies:
                if owner:
                    assert owner not in self.answered
                    self.answered.add(owner)
                    _, keys, limit, _ = self.requests[owner]
                    assert key == keys[0]
                    permit = frames.PERMITS if self.weights[owner] > 1 else frames.PERMIT
                    assert not token or op == (permit if 0 < limit < SHARED else frames.GRANTED_WAITED)
                elif token > OWNER and client.rights == self.requests[token][0].rights:
                    self.cancelled.add(token)
            client.replies.clear()

    def wait(self):
        self.harness.wait(self.rng.choice((0.1, 0.1, 0.1, 1, 1, 1, 130)))

    def gate(self):
        self.manager.gate_open = self.rng.random() < 0.7

    def budget(self):
        self.allowed = self.rng.choice(((BUDGET, BUDGET), (BUDGET, BUDGET), (0, BUDGET), (0, 0)))

    def snapshot(self):
        reader = self.harness.table.begin_snapshot()
        self.replica = load(reader, read_all(reader))

    def new_term(self):
        self.manager.step_down(self.harness.now)
        self.read()
        for client in self.manager.stranded:
            client.ended = True
        self.assert_all_answered()
        while self.harness.log:
            self.commit()
        self.harness = Harness(table=self.harness.table, now=self.harness.now, new_term=True)
        self.manager.set_controls(self.controls)
        self.clients = [self.connect() for _ in range(3)]
        self.watch_proposals()

    def assert_all_answered(self):
        for owner, (client, *_) in self.requests.items():
            assert client.ended or owner in self.answered or owner in self.cancelled

    def step(self, name):
        getattr(self, name)()
        self.manager.proposals.allow(*self.allowed)
        if self.rng.random() < 0.7:
            self.harness.run()
            self.check_nothing_is_stuck()
        for key, parked in self.manager._inspections.watched.items():
            assert all(self.watches[watch.ident] == self.holders(key) for watch in parked), (
                "a change was missed"
            )
        records = list(self.harness.table.held.values())
        for held in records:
            _, keys, limit, _ = self.requests[held.owner]
            assert held.owner not in self.cancelled
            assert list(names_of(held)) == keys
            for key in keys:
                sharers = [other for other in records if key in names_of(other)]
                limits = {self.requests[other.owner][2] for other in sharers}
                assert limits == {limit} or limits <= {2, 3, 5, PERMITS_MAX}
                if not any(other.owner in self.usable for other in sharers) and not (
                    self.has_operator and key == b"s"
                ):
                    assert sum(self.weights[other.owner] for other in sharers) <= max(1, limit)
                slots = [slot for other in sharers for slot in other.slots]
                assert len(set(slots)) == len(slots)
            if 0 < limit < SHARED:
                assert len(held.slots) == self.weights[held.owner]
                assert held.slots[-1] < limit
        for rights in self.tokens[1:]:
            count = sum(
                len(names_of(held)) * self.weights[held.owner]
                for held in records
                if self.requests[held.owner][0].rights == rights
            )
            assert self.replica.held.by_token_name.get(rights.name, 0) == count <= rights.max_held
            assert self.manager.waiting_by_token_name.get(rights.name, 0) <= rights.max_waiting

    def check_nothing_is_stuck(self):
        manager, harness = self.manager, self.harness
        if (
            manager.gate_open
            and self.allowed[0]
            and not (
                harness.log or manager.proposals.has_pending or manager.pauses.keys or manager.renewals.by_key
            )
        ):
            for key in NAMES:
                for head in self.queue(key)[:1]:
                    _, keys, limit, _ = self.requests[head.owner]
                    first = all(self.queue(each)[0].owner == head.owner for each in keys)
                    assert not (first and self.fits(head, keys, limit) and not any(map(self.is_paused, keys)))

    def fits(self, waiter, keys, limit):
        held, slots = self.harness.table.held, self.slots_for(waiter.owner)
        if slots is None:
            pool = self.controls.pools.get(
                keys[0].decode()
            )  # It also limits readers that were there before it.
            room = pool is None or held.taken_slots(keys[0]).bit_count() < pool.limit
            return room and held.can_grant(tuple(keys), limit, waiter.weight)
        taken = {slot for slot in range(7) if held.taken_slots(keys[0]) >> slot & 1}
        enough = len(slots - taken) >= waiter.weight
        return enough and len(taken) + waiter.weight <= self.controls.pools[keys[0].decode()].limit


@pytest.mark.costly(quick=6)
@pytest.mark.parametrize("seed", range(150))
def test_invariants_hold_and_nothing_is_left(seed):
    run = Run(seed)
    for name in run.rng.choices(list(STEPS), list(STEPS.values()), k=300):
        run.step(name)
    run.manager.gate_open, run.allowed = True, (BUDGET, BUDGET)
    run.controls = Controls(pools=run.controls.pools)
    run.manager.set_controls(run.controls)
    for _ in range(6):
        run.harness.wait(300)
        run.manager.proposals.allow(*run.allowed)
        run.harness.drain()
    run.read()
    run.assert_all_answered()
    manager, held = run.manager, run.harness.table.held
    assert sorted(reply[2] for reply in run.watcher.replies) == list(range(len(run.watches)))
    waiters = manager._waiters
    assert not any(
        (
            waiters.nested.by_held_token,
            waiters.nested.count_on,
            waiters.nested.passed,
            manager._passing.rechecks,
        )
    )
    ends = manager._ends
    assert not any((ends.names, ends.leaving, ends.followed, ends._certain, manager._postponed.acquires))
    assert not any(client.releases for client in run.clients)
    assert not any((ends.leaving_slots, held.outgrown, manager.renewals.by_key, manager.renewals._by_call))
    assert not waiters.nested.holding_more
    assert not any(
        (
            held.groups,
            held.readers,
            held.shared_keys,
            held.weighted,
            held.permits_in_use,
            manager.groups.in_flight,
        )
    )
    assert not any((held.count, held.groups, held.permits, held.aliases, held.semaphores, held.by_token_name))
    assert not any(
        (
            manager._quotas.charges,
            manager._quotas._in_flight,
            manager.waiting_by_token_name,
            manager.groups.grantees,
        )
    )
    assert not any(
        (manager.keys.states, manager.keys.free_count, manager.pauses.keys, manager.groups.pending)
    )
    assert not any(
        (manager.waiting, manager._waiters.copies, manager._waiters.lists._sorted, manager.groups.in_flight)
    )
