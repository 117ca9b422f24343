"""Threads share a mutex and lose leases. After every step, the server's holder must be the one that a model expects."""

import contextlib
import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

import pytest
from hypothesis import Phase, settings
from hypothesis import strategies as st
from hypothesis.stateful import (
    RuleBasedStateMachine,
    invariant,
    precondition,
    rule,
    run_state_machine_as_test,
)

from ticketing import LeaseLost, LockTimeout, TicketBroker

THREADS = st.integers(0, 2)


@dataclass(eq=False)
class Use:
    """An `acquire` or a block that has not ended."""

    thread: int
    token: int
    block: object = None
    released: bool = False


def block(context):
    with context:
        yield


def stacked(mutex):
    with contextlib.ExitStack() as stack:
        stack.enter_context(mutex)
        yield


def in_condition(mutex):
    return block(threading.Condition(mutex))


class SharedMutex(RuleBasedStateMachine):
    """Each step is a new job of a pool's thread, so even a re-entrant mutex must exclude it."""

    def __init__(self, broker, locks, reentrant):
        super().__init__()
        self.broker, self.locks, self.reentrant = broker, locks, reentrant
        self.mutex = broker.mutex("key", wait=0, reentrant=reentrant)
        self.threads = [ThreadPoolExecutor(1) for _ in range(3)]
        self.uses, self.lost, self.holder = [], set(), None
        self.reported = []  # Lost grants that `owned` has dropped, until their thread has the key again.

    def on(self, thread, *call):
        try:
            return self.threads[thread].submit(*call).result(30)
        except (LeaseLost, LockTimeout, RuntimeError) as error:
            return type(error)

    def unreleased(self, thread=None):
        return [use for use in self.uses if not use.released and thread in (None, use.thread)]

    def begin(self, thread, steps=None):
        self.ticket = self.on(thread, lambda: self.mutex.ticket)
        self.holder = self.ticket.token
        self.uses.append(Use(thread, self.holder, steps))
        self.reported = [use for use in self.reported if use.thread != thread]

    def end(self, use):
        """Return the outcome of ending a use."""
        again, use.released = use.released, True
        if use.token == self.holder:
            self.holder = None
        return LeaseLost if use.token in self.lost else RuntimeError if again else None

    @rule(thread=THREADS)
    def acquire(self, thread):
        assert self.on(thread, self.mutex.acquire) is (self.holder is None)
        if self.holder is None:
            self.begin(thread)

    @rule(thread=THREADS, form=st.sampled_from([block, stacked, in_condition]))
    def enter(self, thread, form):
        steps = form(self.mutex)
        assert self.on(thread, next, steps) is (LockTimeout if self.holder else None)
        if self.holder is None:
            self.begin(thread, steps)

    @precondition(lambda self: any(use.block for use in self.uses))
    @rule(thread=THREADS, data=st.data())
    def leave(self, thread, data):
        use = data.draw(st.sampled_from([use for use in self.uses if use.block]))
        self.uses.remove(use)
        outcome, expected = self.on(thread, next, use.block, None), self.end(use)
        assert (self.locks.holder(b"key"), outcome) == (self.holder, expected)

    @precondition(lambda self: self.holder)
    @rule()
    def lose(self):
        assert self.broker.release_sync("key", self.holder)
        assert not self.ticket.extend_sync()
        self.lost.add(self.holder)
        self.holder = None

    @precondition(lambda self: self.uses)
    @rule(thread=THREADS)
    def release(self, thread):
        if own := self.unreleased(thread):
            assert self.on(thread, self.mutex.release) is self.end(own[-1])
            if not own[-1].block:
                self.uses.remove(own[-1])

    @precondition(lambda self: self.unreleased() and not self.reentrant)
    @rule()
    def release_from_a_new_thread(self):
        use = self.reported.pop(0) if self.reported else self.unreleased()[0]
        with ThreadPoolExecutor(1) as pool:
            error = pool.submit(self.mutex.release).exception(30)
        assert (error and type(error)) is self.end(use)

    @rule(thread=THREADS)
    def release_if_owned(self, thread):
        own = self.unreleased(thread)
        owned = any(use.token == self.holder for use in own)
        assert self.on(thread, self.mutex.owned) is owned
        if owned:
            self.release(thread)
        else:
            self.reported += [use for use in own if not use.block]
            self.reported.sort(key=lambda use: use.token)
            self.uses = [use for use in self.uses if use.block or use not in own]

    @invariant()
    def the_expected_grant_holds_the_key(self):
        assert self.locks.holder(b"key") == self.holder

    def teardown(self):
        for use in self.uses:
            if use.block:
                self.on(0, use.block.close)
        for use in self.unreleased():
            self.on(use.thread, self.mutex.release)
        if token := self.locks.holder(b"key"):
            self.broker.release_sync("key", token)
        for thread in self.threads:
            thread.shutdown()


@pytest.mark.costly(quick=1)
@pytest.mark.parametrize("reentrant", [False, True])
def test_each_end_frees_its_own_grant_and_no_other(threaded, reentrant):
    with TicketBroker([threaded.address]) as broker:
        assert broker.wait_ready_sync(30)
        run_state_machine_as_test(
            lambda: SharedMutex(broker, threaded.locks, reentrant),
            settings=settings(max_examples=25, stateful_step_count=30, phases=[Phase.generate]),
        )
