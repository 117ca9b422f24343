"""Long waits let signal handlers run, and a leader's `stop` still behaves like any other `threading.Event`."""

import datetime
import math
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from unittest import mock

import pytest
lazy from dramatiq.middleware import TimeLimitExceeded
lazy from dramatiq.threading import raise_thread_exception

from ticketing import TicketBroker
from ticketing.client.system import threads
from ticketing.client.system.threads import new_event


class HeldLock:
    """Is never acquired. It records each timeout, and has a clock on which each wait takes `takes_s`."""

    def __init__(self, takes_s):
        self.takes_s, self.timeouts = takes_s, []

    def acquire(self, timeout):
        self.timeouts.append(timeout)
        return False

    def clock(self):
        return len(self.timeouts) * self.takes_s


def test_a_test_can_patch_the_wait_of_the_stop_event():
    stop = new_event()
    with mock.patch.object(threading.Event, "wait", side_effect=[False, True]) as wait:
        assert [stop.wait(60), stop.wait(60)] == [False, True]
    assert wait.call_args_list == [mock.call(60)] * 2
    assert type(stop) is threading.Event


def test_the_stop_event_takes_the_timeouts_of_any_event():
    stop = new_event()
    assert not any(stop.wait(timeout=each) for each in (0, -1, math.nan, 0.6))
    assert not stop._cond._waiters
    with pytest.raises(OverflowError):
        stop.wait(math.inf)
    stop.set()
    assert stop.wait(datetime.timedelta(1))


@pytest.mark.parametrize(
    ("takes_s", "timeouts"),
    [(0.5, [0.5, 0.5, 0.5, 0.25]), (0.75, [0.5, 0.5, 0.25]), (60, [0.5, 0]), (0, [0.5, 0.5, 0.5, 0.25])],
    ids=["on time", "busy threads", "paused process", "frozen clock"],
)
def test_a_timeout_includes_the_time_between_slices(takes_s, timeouts):
    lock = HeldLock(takes_s)
    assert not threads._acquire_in_slices(lock, 1.75, lock.clock)
    assert lock.timeouts == timeouts


def test_a_test_that_moves_the_clock_does_not_shorten_a_wait():
    stop, began = new_event(), time.perf_counter()
    with mock.patch("time.monotonic", partial(next, iter(range(0, 10**9, 3600)))):
        assert not stop.wait(0.8)
    assert time.perf_counter() - began > 0.7


def test_the_stop_event_can_be_set_and_cleared_between_two_slices(monkeypatch):
    stop, acquire_in_slices = new_event(), threads._acquire_in_slices

    def set_and_clear_first(*arguments):
        assert not stop._cond._lock.locked()  # or a signal handler that sets the event would deadlock
        stop.set()
        stop.clear()
        return acquire_in_slices(*arguments)

    monkeypatch.setattr(threads, "_acquire_in_slices", set_and_clear_first)
    assert stop.wait(5)


def test_an_event_with_other_internals_is_left_alone():
    with mock.patch("threading.Event", object):  # takes no attribute
        assert type(new_event()) is object


def test_other_threads_wait_for_the_stop_event_without_waking(monkeypatch):
    monkeypatch.setattr(threads, "_acquire_in_slices", sliced := mock.Mock())
    with ThreadPoolExecutor() as pool:
        assert not pool.submit(new_event().wait, 0.6).result()
    sliced.assert_not_called()


@pytest.mark.framework
def test_time_limit_ends_a_wait_on_a_worker_thread(threaded, new_lock):
    def wait():
        with new_lock(broker, "key", wait=None):
            pytest.fail("it got the key")

    with ThreadPoolExecutor(1) as pool, TicketBroker([threaded.address]) as broker, broker.lock("key"):
        worker, waiting = pool.submit(threading.get_ident).result(), pool.submit(wait)
        threaded.wait_until(lambda: threaded.locks.waiting(b"key"))
        raise_thread_exception(worker, TimeLimitExceeded)
        assert isinstance(waiting.exception(20), TimeLimitExceeded)
        threaded.wait_until(lambda: not threaded.locks.waiting(b"key"))


PATCHES = {
    "threads": "",
    "gevent": "import gevent.monkey; gevent.monkey.patch_all()",
    "eventlet": "import eventlet; eventlet.monkey_patch()",
}
SIGNALLED = """
import signal, sys
from _thread import get_ident, start_new_thread
from time import monotonic, sleep
{patch}
from ticketing import TicketBroker

def signal_this_thread():
    sleep(0.2)
    signal.pthread_kill(get_ident(), signal.SIGTERM)

def is_interrupted(wait):
    began = monotonic()
    try:
        start_new_thread(signal_this_thread, ())
        wait()
    except SystemExit:
        print(monotonic() - began < 15)

signal.signal(signal.SIGTERM, lambda *_: sys.exit())
with TicketBroker(sys.argv[1:]) as broker, TicketBroker(sys.argv[1:]) as other:
    with other.lock("held", lease=60):
        is_interrupted(lambda: broker.acquire_sync("held", wait=20, lease=60, min_work_budget=0))
    broker.lead_sync("led", lambda _, stop: is_interrupted(lambda: stop.wait(20)))
"""


@pytest.mark.process
@pytest.mark.parametrize("library", PATCHES)
def test_a_signal_that_another_thread_receives_ends_a_wait(threaded, library):
    command = [sys.executable, "-c", SIGNALLED.format(patch=PATCHES[library]), threaded.address]
    result = subprocess.run(command, capture_output=True, text=True, timeout=90, check=False)
    assert (result.returncode, result.stdout) == (0, "True\nTrue\n"), result.stderr
