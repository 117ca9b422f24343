"""Runs a sample with two holders, in every order that one freeze can cause.

Anna stops before one of her requests, and her lease ends. Ben starts, and she wakes before one of his requests, or
after his last. If her transaction blocks him, there are two ways on: she wakes while he waits, or the sample's idle
limit ends her transaction and she wakes later.
"""

import itertools
import threading
import time
from contextlib import suppress
from functools import partial

import pytest

from tests.fencing.samples.holder import LOCK, LONG_S, Holder
from ticketing import BrokerClosed

MOST_REQUESTS = 80
POLL_S = 0.025

whole_in_ci = pytest.mark.parametrize("search", ["every wake-up"], indirect=True)
"""CI otherwise runs only the last wake-up of each freeze, which can miss the fault of a conditional write."""


def every_order(node, store, run, judge, patience_s=60, *, last_wake_up=False):
    """Call `judge` with both answers after each order, and return the number of orders.

    Ben may wait `patience_s` for an idle limit. With `last_wake_up`, Anna still freezes before each request, but wakes
    only when Ben has ended or waits for her.
    """
    orders = 0

    def play(stop, wake, *, outlast=False):
        nonlocal orders
        orders += 1
        assert max(stop, wake) <= MOST_REQUESTS, "the sample does not end"
        idle_s = store.shortest_idle_s if outlast else LONG_S
        store.reset(idle_s)
        with _Order(node, operator, store, run, idle_s) as order:
            order.play(stop, wake, patience_s if outlast else None)
            judge(order.anna.answer, order.ben.answer)
        return order

    with node.broker() as operator:
        for stop in itertools.count():
            for wake in itertools.count(MOST_REQUESTS if last_wake_up else 0):
                order = play(stop, wake)
                if not order.anna_froze:
                    assert stop > 2, "the search does not see the sample's requests"
                    return orders
                if order.ben_ended or order.ben_waited:
                    break
            if order.ben_waited and store.shortest_idle_s:
                later = wake
                while not play(stop, later, outlast=True).ben_ended:
                    later += 1
    return orders


class _Order:
    def __init__(self, node, operator, store, run, idle_s):
        self._operator, self._store, self._steps, self._changed = operator, store, [], threading.Event()
        self._new_holder = partial(Holder, run=run, config=node.config, changed=self._changed)
        self._idle_s, self._both = {"anna": idle_s, "ben": LONG_S}, []

    def __enter__(self):
        return self

    def __exit__(self, _kind, error, _trace):
        for holder in self._both:
            holder.run_freely()
        for holder in self._both:
            holder.join()
        if error:
            error.add_note("\n  ".join(["The order was:", *self._steps]))

    def play(self, stop, wake, patience_s):
        for name, idle_s in self._idle_s.items():  # In turn, because a framework's set-up is not thread-safe.
            self._both.append(self._new_holder(name, idle_s=idle_s))
            self._wait(lambda: not self._running(), f"{name} did not start")
        self.anna, self.ben = anna, ben = self._both
        for _ in range(stop):
            self._step(anna)
        self.anna_froze = not anna.done
        self._steps.append("anna freezes, and her lease ends")
        for key in anna.keys:
            for grant in self._operator.inspect_sync(key).holders:
                self._operator.release_sync(key, grant.token)
        for _ in range(wake):
            self._step(ben)
            if ben.running and patience_s:
                self._steps.append("ben waits for her idle limit")
                self._wait(lambda: not ben.running, "no idle limit ended anna's transaction", patience_s)
        self.ben_ended, self.ben_waited = ben.done, ben.running
        for _ in range(2 * MOST_REQUESTS):
            self._wait(lambda: anna.next_request or ben.next_request or not self._running(), "a holder hangs")
            self._step(anna if anna.next_request else ben)
        assert (anna.done, ben.done) == (True, True), "the sample does not end"

    def _step(self, holder):
        if request := holder.next_request:
            if request == LOCK:  # A try must not fail because of a release that is on its way.
                for broker in self.anna.brokers + self.ben.brokers:
                    with suppress(BrokerClosed):
                        broker.settled_sync(LONG_S)
            self._steps.append(f"{holder.name}: {' '.join(request.split())[:100]}")
            self._changed.clear()
            holder.send()
            self._changed.wait(POLL_S)
            self._wait(self._at_rest, "a request did not end")

    def _running(self):
        return [holder for holder in self._both if holder.running]

    def _at_rest(self):
        """Return whether nothing can happen before the next step, because a running holder waits for the other."""
        if len(running := self._running()) != 1:
            return not running
        queues = (self._operator.inspect_sync(key).waiting for key in list(running[0].keys))
        return self._store.has_waiter() or any(queues)

    def _wait(self, condition, failure, seconds=60):
        deadline = time.monotonic() + seconds
        while not condition():
            assert time.monotonic() < deadline, failure
            self._changed.wait(POLL_S)
            self._changed.clear()
        for holder in self._both:
            if holder.error:
                raise holder.error
