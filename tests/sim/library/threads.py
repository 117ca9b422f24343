"""Threads and locks on virtual time.

A thread is a greenlet. It gives way at system calls, where a real thread gives up the GIL. Only the world's events
switch to a thread, and it switches only back to them.
"""

import math
import sys
from collections.abc import Callable

from greenlet import getcurrent, greenlet

from tests.sim.library.private_names import outside_the_running_loop
from tests.sim.world import PPB, S
lazy from tests.sim.library.host import Host

SWITCH_NS = 2_000
"""The shortest time until a thread that can run does."""
JOIN_POLL_S = 0.002


class Thread(greenlet):
    """A thread of a host's process. It starts by itself."""

    def __init__(self, host: Host, target: Callable[[], object]) -> None:
        creator = getcurrent()
        super().__init__(target, creator.parent if isinstance(creator, Thread) else creator)
        self.host = host
        self._turn = 0
        """How often it has run. This makes the other wake-ups of a finished wait harmless."""
        self._woken = False
        self.wake()

    def wake(self) -> None:
        """End the thread's current `wait`."""
        if not self._woken:
            self._woken = True
            self._resume_after(0)

    def wait(self, timeout_s: float | None) -> None:
        """Give way until `wake`, or for this time on the host's clock."""
        if timeout_s is not None:
            self._resume_after(int(timeout_s * S * PPB / (PPB + self.host.clock.rate_ppb)))
        hooks = sys.get_asyncgen_hooks()  # Each loop sets its own.
        with outside_the_running_loop():
            self.parent.switch()
        sys.set_asyncgen_hooks(*hooks)

    def wait_for(self, ready: Callable[[], object], timeout_s: float | None) -> bool:
        """Wait until the condition holds or the time is up, and return whether it holds."""
        end_s = math.inf if timeout_s is None else monotonic() + timeout_s
        while not ready() and (left_s := end_s - monotonic()) > 0:
            self.wait(None if timeout_s is None else left_s)
        return bool(ready())

    def join(self, timeout_s: float) -> None:
        end_s = monotonic() + timeout_s
        while not self.dead and monotonic() < end_s:
            sleep(JOIN_POLL_S)

    def _resume_after(self, wait_ns: int) -> None:
        world, turn = self.host.world, self._turn
        world.after(wait_ns + world.between(SWITCH_NS, self.host.switch_ns), lambda: self._resume(turn))

    def _resume(self, turn: int) -> None:
        host = self.host
        if turn != self._turn or not host.alive or self.dead:
            return
        if host.world.now < host.wakes_ns:
            self._resume_after(host.wakes_ns - host.world.now)
            return
        self._turn += 1
        self._woken = False
        self.switch()


def current_thread() -> Thread:
    return getcurrent()


def start_thread(target: Callable[[], object], name: str = "") -> Thread:
    """Start a thread in the caller's process."""
    return Thread(current_thread().host, target)


def monotonic() -> float:
    return current_thread().host.clock.elapsed_ns() / S


def sleep(seconds: float) -> None:
    current_thread().wait_for(lambda: False, seconds)


def system_call() -> None:
    """Perhaps let other threads run. The final garbage collection calls this too, outside any thread."""
    thread = getcurrent()
    if isinstance(thread, Thread) and thread.host.world.chance(thread.host.preempts):
        thread.wait(0)


class Lock:
    """Stands in for `threading.Lock`."""

    def __init__(self) -> None:
        self._held = False
        self._waiters: list[Thread] = []

    def acquire(self, timeout: float | None = None) -> bool:
        thread = current_thread()
        self._waiters.append(thread)
        acquired = thread.wait_for(lambda: not self._held, timeout)
        self._waiters.remove(thread)
        self._held |= acquired
        return acquired

    def release(self) -> None:
        self._held = False
        for waiter in self._waiters:
            waiter.wake()


class ModuleLock:
    """A module's lock. All hosts share the modules, but a paused host must not block the others."""

    def __init__(self) -> None:
        self._locks: dict[Host, Lock] = {}

    def __enter__(self) -> None:
        self._locks.setdefault(current_thread().host, Lock()).acquire()

    def __exit__(self, *_error: object) -> None:
        self._locks[current_thread().host].release()
