"""The grant rule against a naive reference model, with callers that nest locks in a fixed order."""

from dataclasses import dataclass, field
from random import Random

import pytest

from tests.locks.manager.harness import OWNER, Client, Harness
from ticketing.protocol.fields import SHARED

SEMAPHORE = b"s"
NAMES = [b"a", b"b", b"c", b"d", SEMAPHORE]


@dataclass(eq=False)
class Acquire:
    caller: list
    """The caller's grants."""
    keys: list
    limit: int
    """1 for a lock or key set."""
    token: int = 0


@dataclass
class Model:
    """The section "The grant rule" of design/scheduling.md, with plain lists."""

    waiting: list = field(default_factory=list)
    holding: list = field(default_factory=list)

    def holders(self, key):
        return [one for one in self.holding if key in one.keys]

    def first(self, key):
        return next(one for one in self.waiting if key in one.keys)

    def has_room(self, request, key):
        return len(self.holders(key)) < min(one.limit for one in (request, *self.holders(key)))

    def awaited_by(self, request):
        found = [request]
        for waiter in found:
            for key in waiter.keys:
                reached = [self.first(key)]
                if not self.has_room(waiter, key):
                    callers = [id(holder.caller) for holder in self.holders(key)]
                    reached += [one for one in self.waiting if id(one.caller) in callers]
                found += [one for one in reached if one not in found]
        return found

    def may_pass(self, request, key):
        return bool(request.caller) and key != SEMAPHORE and request in self.awaited_by(self.first(key))

    def grants(self, request):
        return all(
            self.has_room(request, key) and (self.first(key) is request or self.may_pass(request, key))
            for key in request.keys
        )


class Run:
    def __init__(self, seed):
        self.rng, self.harness, self.model, self.client = Random(seed), Harness(), Model(), Client("a")
        self.order = self.rng.sample(NAMES, len(NAMES))
        self.callers = [[] for _ in range(6)]
        self.requests = []
        self.passes = 0

    def running(self):
        return [one for one in self.callers if not any(waiter.caller is one for waiter in self.model.waiting)]

    def acquire(self, caller):
        rng = self.rng
        highest = max((self.order.index(key) for held in caller for key in held.keys), default=-1)
        names = self.order[highest + 1 :]
        if not names:
            return
        keys, limit = [rng.choice(names)], rng.choice((0, 0, SHARED))
        if keys == [SEMAPHORE]:
            limit = rng.choice((1, 2, 3))
        elif not limit:
            keys += [key for key in names if key not in (keys[0], SEMAPHORE) and rng.random() < 0.3]
        self.requests.append(Acquire(caller, keys, limit or 1))
        self.model.waiting.append(self.requests[-1])
        options = {"holds": [held.token for held in caller], "other_limits": True, "wait": 255, "lease": 250}
        self.harness.want(self.client, len(self.requests), b" ".join(keys), limit=limit, **options)

    def release(self, caller):
        held = caller.pop(self.rng.randrange(len(caller)))
        self.model.holding.remove(held)
        self.harness.release(self.client, held.token, held.keys[0])

    def compare(self):
        """Check that the model allows each grant, and no further one."""
        model = self.model
        for _ in range(2):
            self.harness.drain()
            self.harness.wait(0.1)
        self.harness.drain()
        for _, token, owner, _, _ in self.client.replies:
            if owner:
                request = self.requests[owner - OWNER - 1]
                assert token
                assert model.grants(request)
                self.passes += any(model.first(key) is not request for key in request.keys)
                request.token = token
                model.waiting.remove(request)
                model.holding.append(request)
                request.caller.append(request)
        self.client.replies.clear()
        assert not any(map(model.grants, model.waiting))


@pytest.mark.costly(quick=1)
@pytest.mark.parametrize("seeds", [range(n, n + 10) for n in range(0, 40, 10)], ids=str)
def test_manager_grants_what_the_model_grants_and_ordered_callers_never_deadlock(seeds):
    passes = 0
    for seed in seeds:
        run = Run(seed)
        for _ in range(120):
            assert run.running(), f"deadlock with seed {seed}"
            caller = run.rng.choice(run.running())
            (run.release if caller and run.rng.random() < 0.5 else run.acquire)(caller)
            run.compare()
        while holding := [caller for caller in run.running() if caller]:
            run.release(holding[0])
            run.compare()
        assert not run.model.waiting
        passes += run.passes
    assert passes > 10
