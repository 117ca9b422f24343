"""Steps for tests of the connection that a blocking caller uses directly."""

import contextlib
import threading
from unittest import mock

from ticketing.client.net import direct
from ticketing.client.system.futures import post


def pair(broker, key="key", **options):
    with broker.lock(key, **options) as ticket:
        return ticket.token


def lent(threaded, broker):
    """Lock until the next call will use the direct connection. Return the server's end of it."""

    def is_free():
        pair(broker, "warm-up")
        with background_blocked(broker):  # so that it has seen the release
            return broker._runtime.direct._free and not broker._runtime.shared.retries.open

    # A busy machine may never make enough calls in one second.
    with mock.patch.object(direct, "DIAL_AFTER_CALLS", 1):
        threaded.wait_until(is_free)
    pair(broker, "warm-up")
    return threaded.server.log[-1].session


def on_server(threaded, callback, *args):
    post(threaded._loop, callback, *args)


def intercept(threaded, opcode, action=lambda request: None):
    """Give the next request with this opcode to `action` instead of the lock table."""
    respond, seen = threaded.server.answer, []

    def answer(request):
        if request.opcode != opcode or seen:
            return respond(request)
        seen.append(request)
        return action(request)

    threaded.server.answer = answer
    return seen


@contextlib.contextmanager
def background_blocked(broker):
    blocked, resume = threading.Event(), threading.Event()
    post(broker._runtime.shared.loop, lambda: (blocked.set(), resume.wait(20)))
    assert blocked.wait(10)
    try:
        yield
    finally:
        resume.set()
