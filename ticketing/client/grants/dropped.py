"""The grants whose ticket or mutex the application has dropped without a release.

`if await lock.acquire():` drops its ticket before the work begins, and a failed `gather` drops tickets that nobody will
use. Only the *acquirer* tells the two apart: the task, thread, greenlet or executor job that acquired the grant.

Invariants, each tested in tests/client/test_dropped.py:

1. A drop ends neither a grant nor its extension while the acquirer still runs.
2. The client releases a dropped grant once its acquirer has ended.
3. A dropped grant is extended for at most `EXTEND_S` after the drop, unless `auto_extend` names its own limit.
4. A drop never starts an extension.
5. Every drop of a valid grant logs an error that names the line which acquired it.
"""

import asyncio
import sys
import threading
from asyncio import current_task
from collections.abc import Callable
from contextvars import Context
from types import FrameType
from typing import NamedTuple
from weakref import ref

from ticketing.client.grants.holdings import current_pool_job, forget
from ticketing.client.grants.lease import Acquirer, LeaseState
from ticketing.client.net.dispatcher import Dispatcher
from ticketing.client.system.futures import post
from ticketing.client.system.threads import green_library
from ticketing.common.units import NEVER_NS, SECOND
from ticketing.protocol.fields import escaped

EXTEND_S = 600
"""So that a forgotten release in a thread that never ends cannot block its key for ever."""
_POLL_S = 0.05
"""A thread and a job do not announce their end, so the client looks for it."""
_SCAN_S = 50e-6
"""Minimum pause between two looks, per grant."""


class _ThreadMark:
    """Only the storage of its thread refers to it, so it ends with that thread."""

    __slots__ = ("__weakref__", "acquirer", "is_main")

    def __init__(self) -> None:
        self.acquirer: Acquirer = ref(self)
        self.is_main = threading.get_ident() == threading.main_thread().ident


_this_thread = threading.local()


def current_acquirer(loop: asyncio.AbstractEventLoop | None, frame: FrameType, lease: LeaseState) -> Acquirer:
    """Identify the caller that has just acquired a grant. `loop` is the running loop, and `frame` is on its stack."""
    # All greenlets of a patched thread see the same running loop, so its task may belong to another greenlet.
    green = "greenlet" in sys.modules and green_library()
    if loop is not None and not green and (task := current_task(loop)) is not None:
        return ref(task)
    try:
        thread: _ThreadMark = _this_thread.mark
    except AttributeError:
        thread = _this_thread.mark = _ThreadMark()
    # The search for a job is slow, and no pool owns the main thread.
    if (green or not thread.is_main) and isinstance(job := lease.pool_job or current_pool_job(frame), ref):
        return job
    if green and (greenlet := sys.modules["greenlet"].getcurrent()).parent is not None:
        return ref(greenlet)
    return thread.acquirer


def note_thread_ended() -> None:
    """Count the calling thread as ended. The main thread's storage outlives the client's hooks for the exit."""
    _this_thread.mark = _ThreadMark()


def _still_runs(acquirer: Acquirer | None) -> bool:
    caller = None if acquirer is None else acquirer()
    if asyncio.isfuture(caller):
        return not (caller.done() or caller.get_loop().is_closed())
    return caller is not None and not getattr(caller, "dead", False)  # Only a greenlet has `dead`.


class _Grant(NamedTuple):
    lease: LeaseState
    release: Callable[[], None]


class DroppedGrants:
    """Keeps each dropped grant until its acquirer has ended or its lease is lost."""

    def __init__(self, dispatcher: Dispatcher, open_leases: dict[LeaseState, object]) -> None:
        """`dispatcher` is the background thread's, and `open_leases` has the grants that a drain waits for."""
        self._dispatcher = dispatcher
        self._open_leases = open_leases
        self._by_token: dict[int, _Grant] = {}
        self._next_look: asyncio.TimerHandle | None = None

    def add(self, lease: LeaseState, release: Callable[[], None]) -> None:
        """Apply the rule to a grant. `release` starts its release. Safe in a finalizer."""
        if lease.is_lost():
            release()
        elif not _still_runs(lease.acquirer):
            release()
            self._log(
                lease,
                "so the key is now free for others, because the task or thread that acquired it has ended",
            )
        else:
            consequence = self._limit_extension(lease)
            self._by_token[lease.token] = _Grant(lease, release)
            post(self._dispatcher.loop, self._look_soon)
            self._log(lease, f"so the key stays locked until its task or thread ends, {consequence}")

    def _limit_extension(self, lease: LeaseState) -> str:
        """Bound the grant's extension, and describe that bound."""
        now = self._dispatcher.clock()
        if lease.extend_until_ns <= now:
            return f"or its lease expires in about {lease.remaining_s():.0f} s"
        if lease.extend_until_ns < NEVER_NS:
            left_s = (lease.extend_until_ns - now) / SECOND
            return f"but its lease is extended only for the {left_s:.0f} s that are left of your `auto_extend` limit"
        lease.extend_until_ns = now + EXTEND_S * SECOND
        return f"but its lease is extended for at most {EXTEND_S // 60} more minutes"

    def _log(self, lease: LeaseState, consequence: str) -> None:
        if lease.origin is None:  # A signal handler has interrupted a call before it could return its ticket.
            return
        code, position = lease.origin
        line = next((line for start, end, line in code.co_lines() if start <= position < end), None)
        text = (
            "the ticket for '%s', acquired at %s, was dropped without a release, %s; "
            "use a `with` block, or keep the ticket or mutex in a variable and release it"
        )
        # A finalizer must not start the thread that writes the log.
        error = self._dispatcher.settings.logger.error
        post(
            self._dispatcher.loop, error, text, escaped(lease.key), f"{code.co_filename}:{line}", consequence
        )

    def discard(self, key: bytes, token: int) -> None:
        """Let go of a grant that the application releases by its fencing token. Any thread may call this."""
        if (grant := self._by_token.get(token)) is not None and key in grant.lease.keys:
            self._let_go(grant.lease)

    def _let_go(self, lease: LeaseState) -> None:
        """Stop extending a grant and waiting for it, without a release."""
        if self._by_token.pop(lease.token, None) is not None:
            lease.report_end("collected")
            lease.detached = True
            self._open_leases.pop(lease, None)
            forget(lease)

    # --- On the background thread

    def release_ended(self) -> None:
        """Release the grants whose acquirers have ended, and let go of the lost ones."""
        for lease, release in self._by_token.copy().values():
            if lease.is_lost():
                self._let_go(lease)
            elif not _still_runs(lease.acquirer) and self._by_token.pop(lease.token, None) is not None:
                release()

    def close(self) -> None:
        """Release what can be released. The other grants last until their leases expire, as held tickets do."""
        self.release_ended()
        for grant in self._by_token.copy().values():
            forget(grant.lease)
        self._by_token.clear()

    def _look_soon(self) -> None:
        if self._by_token and self._next_look is None:
            pause_s = max(_POLL_S, _SCAN_S * len(self._by_token))
            # The timer serves many callers, so it must not keep the context of this one.
            self._next_look = self._dispatcher.loop.call_later(pause_s, self._look, context=Context())

    def _look(self) -> None:
        self._next_look = None
        self.release_ended()
        self._look_soon()
