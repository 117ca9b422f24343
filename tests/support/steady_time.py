"""Runs the quick tests on a clock that stands still while their process is stalled.

The product rightly takes a stall for an outage: a short wait times out, and a short lease is lost. So `time.monotonic`,
`time.sleep`, asyncio's timers and a fake server's brokers leave the stalls out. A test that needs a stall makes one
with `FakeClock.jump`, or blocks its own thread.

Other processes, a node's leases, the wall clock and the timeouts of threads and sockets keep the real time.
"""

import _thread
import os
import signal
import sys
import time

import pytest

from ticketing.client import TicketBroker
from ticketing.client.runtime import background
from ticketing.common.units import SECOND

BEAT_S = 0.02
STEP_MAX_NS = 40_000_000
"""The clock runs no further than this beyond the last heartbeat."""

_real_ns, _real_sleep = time.monotonic_ns, time.sleep


class SteadyClock:
    """The monotonic clock, without the time in which a heartbeat thread could not run.

    A reading takes no lock, because signal handlers and finalizers read it too. After `stop` it is the real clock.
    """

    def __init__(self):
        self._state = (_real_ns() + STEP_MAX_NS, 0)
        """The real time at which the clock stands still, and how far it is behind."""
        self._stopped = False
        os.register_at_fork(after_in_child=self.stop)  # A child has no heartbeat.
        _thread.start_new_thread(self._beat, ())  # Tests that count threads do not see this one.

    def _beat(self):
        signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
        while not self._stopped:
            (limit_ns, behind_ns), now_ns = self._state, _real_ns()
            self._state = (now_ns + STEP_MAX_NS, behind_ns + max(0, now_ns - limit_ns))
            _real_sleep(BEAT_S)

    def stop(self):
        self._stopped = True

    def monotonic_ns(self):
        limit_ns, behind_ns = self._state
        return _real_ns() if self._stopped else min(_real_ns(), limit_ns) - behind_ns

    def monotonic(self):
        return self.monotonic_ns() / 1e9

    def sleep(self, seconds):
        began = self.monotonic()
        _real_sleep(seconds)
        while (left := began + seconds - self.monotonic()) > 0:
            _real_sleep(left)


@pytest.fixture(scope="session")
def _files_on_real_time(request):
    """The files with a selected slow test. Those tests compare their times with other processes."""
    marked = ((item.path, {mark.name for mark in item.iter_markers()}) for item in request.session.items)
    return {path for path, marks in marked if marks & {"slow", "process"} and not marks & {"smoke", "costly"}}


@pytest.fixture(autouse=True, scope="module")
def _steady_time(request, _files_on_real_time):
    if request.path in _files_on_real_time:
        yield None
        return
    clock = SteadyClock()
    with pytest.MonkeyPatch.context() as patch:
        for name in ("monotonic", "monotonic_ns", "sleep"):
            patch.setattr(time, name, getattr(clock, name))
        patch.setattr(background._Loop, "time", clock.monotonic)
        patch.setattr("ticketing.client.system.reporter.FLUSH_S", 5)  # a thread's timeout
        yield clock
    clock.stop()


@pytest.fixture
def steady_brokers(_steady_time, monkeypatch):
    """Give new brokers the steady clock. A real node's brokers cannot use it, because they check its waiting times."""
    if _steady_time:
        monkeypatch.setitem(TicketBroker.__init__.__kwdefaults__, "clock", _steady_time.monotonic_ns)


@pytest.fixture
def long_grace(monkeypatch):
    """Let a short wait at a real node end with that node's answer, even after a stall."""
    for name, module in sys.modules.copy().items():
        if name.startswith("ticketing.client.") and "GRACE_NS" in vars(module):
            monkeypatch.setattr(module, "GRACE_NS", 10 * SECOND)
