"""The grant rule against a naive reference model, with callers that nest locks in a fixed order, and use weights."""

from collections import Counter
from dataclasses import dataclass, field
from random import Random

import pytest

from tests.server.locks.manager.harness import OWNER, Client, Harness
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
    weight: int = 1
    token: int = 0


def fit(*requests):
    return sum(one.weight for one in requests) <= min(one.limit for one in requests)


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
        return fit(request, *self.holders(key))

    def is_waiting(self, caller):
        return any(one.caller is caller for one in self.waiting)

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
        first = self.first(key)
        if key == SEMAPHORE:
            stuck = [one for one in self.holders(key) if self.is_waiting(one.caller)]
            if first.weight == 1 or fit(first, *stuck):
                return False
        return bool(request.caller) and request in self.awaited_by(first)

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
        self.weighted = seed % 2
        self.passes = Counter()
        """By key."""

    def running(self):
        return [one for one in self.callers if not self.model.is_waiting(one)]

    def acquire(self, caller):
        rng = self.rng
        highest = max((self.order.index(key) for held in caller for key in held.keys), default=-1)
        names = self.order[highest + 1 :]
        # One caller may add to its permits. Two could deadlock, each with half of them.
        own = sum(held.weight for held in caller if held.keys == [SEMAPHORE])
        if self.weighted and caller is self.callers[0] and own in (1, 2) and self.order[highest] == SEMAPHORE:
            names = [SEMAPHORE]
        if not names:
            return
        keys, limit, weight = [rng.choice(names)], rng.choice((0, 0, SHARED)), 1
        if self.weighted and SEMAPHORE in names and rng.random() < 0.7:
            keys, limit = [SEMAPHORE], rng.choice((4, 5))
            weight = rng.randint(1, 3 - own if caller is self.callers[0] else limit)
        elif keys == [SEMAPHORE] and self.weighted:
            limit = 4
        elif keys == [SEMAPHORE]:
            limit = rng.choice((1, 2, 3))
        elif not limit:
            keys += [key for key in names if key not in (keys[0], SEMAPHORE) and rng.random() < 0.3]
        self.requests.append(Acquire(caller, keys, limit or 1, weight))
        self.model.waiting.append(self.requests[-1])
        options = {"holds": [held.token for held in caller], "other_limits": True, "wait": 255, "lease": 250}
        self.harness.want(
            self.client, len(self.requests), b" ".join(keys), limit=limit, weight=weight, **options
        )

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
                self.passes.update(key for key in request.keys if model.first(key) is not request)
                request.token = token
                model.waiting.remove(request)
                model.holding.append(request)
                request.caller.append(request)
        self.client.replies.clear()
        assert not any(map(model.grants, model.waiting))


@pytest.mark.costly(quick=1)
@pytest.mark.parametrize("seeds", [range(n, n + 10) for n in range(0, 40, 10)], ids=str)
def test_manager_grants_what_the_model_grants_and_ordered_callers_never_deadlock(seeds):
    passes = Counter()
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
    assert passes.total() > 10
    assert passes[SEMAPHORE]
