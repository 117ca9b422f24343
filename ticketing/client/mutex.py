"""`broker.mutex()`: the methods of `threading.Lock` and of redis-py's lock, as a thin layer over `Lock`.

Invariants:

1. Each successful acquire opens one block of a `Lock` of its own, and each release ends one.
2. A late release never frees a newer grant. A thread ends its own latest block, and a thread without one ends the
   oldest block.
3. An acquire that waits without limit never returns False, because its callers do not check the result.
"""

from __future__ import annotations

import math
import sys
import threading
from collections.abc import Callable
from types import TracebackType
from typing import NamedTuple, NoReturn

from ticketing.client.errors import LeaseLost, LockTimeout
from ticketing.client.key_state import KeyState
from ticketing.client.lock import Lock
from ticketing.client.options import arguments
from ticketing.client.options.arguments import Seconds
from ticketing.client.system.with_statement import WithStatement, entering_statement, guarded_exit
from ticketing.client.ticket import Ticket, note_origin

LOST_MAX = 256
"""How many lost grants a mutex remembers for callers that have not released them."""


class _Hold(NamedTuple):
    owner: object
    ticket: Ticket


class Mutex:
    """A key with the blocking methods of `threading.Lock`. Threads can share it. Only a broker creates one.

    `with mutex` acquires and releases the key, and yields the mutex. It raises `LockTimeout` after the mutex's `wait`.

    Unless the mutex is re-entrant, a thread without a grant can release another thread's. It then ends the oldest one,
    so that a late release of a lost grant does not free its successor.
    """

    def __init__(
        self,
        key: str,
        new_lock: Callable[..., Lock],
        inspect: Callable[[str], KeyState],
        wait: Seconds | None,
        reentrant: bool,
    ) -> None:
        arguments.key_bytes(key)
        new_lock(wait=wait)  # validates the options
        self._key, self._new_lock, self._inspect = key, new_lock, inspect
        self._wait, self._reentrant = wait, reentrant
        self._threads = threading.local()
        self._holds: dict[Lock, _Hold] = {}
        """The open blocks, oldest first."""

    def __repr__(self) -> str:
        state = "locked" if self._open() else "unlocked"
        return f"<{state} ticketing.Mutex object key={self._key!r} at {id(self):#x}>"

    def __reduce__(self) -> NoReturn:
        raise TypeError("cannot pickle or copy a Mutex; pass its key, and call `broker.mutex(key)` there")

    def acquire(
        self,
        blocking: bool | None = True,
        timeout: Seconds | None = None,
        *,
        blocking_timeout: Seconds | None = None,
    ) -> bool:
        """Wait for the key. Keep this object until the release: a mutex that is collected releases its key.

        Args:
            blocking: False tries once.
            timeout: Seconds to wait, or -1 for no limit. Defaults to the mutex's `wait`.
            blocking_timeout: redis-py's name for `timeout`.

        Returns:
            True if the key is now held. False if others held it for the whole wait, or the queue was full.
            A call that waits without limit raises `QueueFull` instead.

        Raises:
            TicketError: The cluster is unavailable or refused the request, so the key may be free.
            ValueError: The timeout is negative, or contradicts another argument.

        """
        wait = self._wait_for(blocking, timeout, blocking_timeout)
        try:
            note_origin(self._enter(self._new_lock(wait=wait)))
        except LockTimeout as error:
            if error.unavailable or wait is None or wait == math.inf:
                raise
            return False
        return True

    def _wait_for(
        self, blocking: bool | None, timeout: Seconds | None, alias: Seconds | None
    ) -> Seconds | None:
        if timeout is not None and alias is not None:
            raise ValueError("cannot acquire with both timeout and blocking_timeout; pass one of them")
        if blocking is not None and not blocking:
            if timeout not in (None, -1):  # redis-py ignores its own argument here
                raise ValueError("cannot acquire with blocking=False and a timeout; pass one of them")
            return 0
        if (timeout := alias if timeout is None else timeout) is None:
            return self._wait
        if isinstance(timeout, int | float):
            if timeout > threading.TIMEOUT_MAX:
                raise OverflowError(f"timeout {timeout!r} is too large; pass -1 to wait without limit")
            if timeout < 0 and timeout != -1:
                raise ValueError(f"invalid timeout {timeout!r}; pass seconds, or -1 to wait without limit")
        return None if timeout == -1 else timeout

    def _enter(self, lock: Lock) -> Ticket:
        try:
            ticket = lock.__enter__()
            self._holds[lock] = _Hold(self._caller(), ticket)
            if len(self._holds) > LOST_MAX:
                for old in [old for old, hold in self._open() if hold.ticket.lost][:-LOST_MAX]:
                    self._abandon(old)
        except BaseException:
            self._abandon(lock)
            raise
        return ticket

    def release(self) -> None:
        """Release the calling thread's grant, or else another thread's, and wait for the response.

        Raises:
            LeaseLost: The lease was lost before the release, so another client may have held the key.
            TicketError: As for `Ticket.release`. The lease is no longer extended, so do not repeat the call.
            RuntimeError: This mutex holds nothing, or it is re-entrant and another thread holds it.

        """
        self._release(None)

    def _release(self, error: BaseException | None) -> None:
        lock, _ = self._current("release")
        try:
            if self._holds.pop(lock, None) is not None:
                lock.__exit__(None, error, None)
                return
        except BaseException:
            self._abandon(lock)
            raise
        raise RuntimeError(f"cannot release {self._key!r}: another thread has just released it")

    def _abandon(self, lock: Lock) -> None:
        """End a block without waiting, wherever its entry or exit was interrupted."""
        self._holds.pop(lock, None)
        for block in list(lock._blocks):
            lock._blocks.abandon(block)

    def locked(self) -> bool:
        """Ask the leader whether anybody holds the key. Errors are those of `TicketBroker.inspect`."""
        return self._inspect(self._key).holder_count > 0

    def owned(self) -> bool:
        """Return whether the calling thread holds the key, and its lease is not known to be lost."""
        own = self._own()
        return own is not None and not own[1].ticket.lost

    @property
    def ticket(self) -> Ticket:
        """The grant that `release` would end, with its fencing token. Raises `RuntimeError` if there is none."""
        return self._current("get the ticket of")[1].ticket

    def extend(self, lease: Seconds | None = None) -> bool:
        """Restart the lease, as `Ticket.extend` does, and return True. Only `auto_extend=False` needs this.

        Args:
            lease: The new length from now, 1 to 250 s. Defaults to the current length.

        Raises:
            LeaseLost: The lease is lost. Release the mutex.
            RuntimeError: As for `release`.

        """
        if not self._current("extend")[1].ticket.extend_sync(lease):
            raise LeaseLost(
                f"cannot extend {self._key!r}: the lease is lost; release it and acquire it again"
            )
        return True

    def reacquire(self) -> bool:
        """redis-py's name for `extend()`."""
        return self.extend()

    def __enter__(self) -> Mutex:
        statement, lock = entering_statement(), self._new_lock(wait=self._wait)
        if statement is not None:
            statement.undo, statement.subject = self._abandon, lock
        self._enter(lock)
        return self

    def _exit(self, statement: WithStatement, _kind: object, error: BaseException | None, _: object) -> None:
        try:
            self._release(error)
        except BaseException:
            if statement.subject is not None:
                self._abandon(statement.subject)
            raise
        finally:
            statement.watch = None

    @guarded_exit(_exit)
    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._release(error)

    def _caller(self) -> object:
        """Identify the thread or greenlet. A thread's number would not do, because a later thread can get it."""
        greenlet = sys.modules.get("greenlet")
        current = greenlet.getcurrent() if greenlet else None
        thread = vars(self._threads).setdefault("identity", object())
        return thread, current if current and current.parent else None

    def _open(self) -> list[tuple[Lock, _Hold]]:
        """Return the open blocks, without those that a forked child has inherited."""
        return [each for each in self._holds.copy().items() if not each[1].ticket._runtime.inherited]

    def _own(self) -> tuple[Lock, _Hold] | None:
        caller = self._caller()
        own = [each for each in self._open() if each[1].owner == caller]
        return own[-1] if own else None

    def _current(self, action: str) -> tuple[Lock, _Hold]:
        if own := self._own():
            return own
        if not self._reentrant and (others := self._open()):
            return others[0]
        who = "this thread" if self._reentrant else "this mutex"
        raise RuntimeError(f"cannot {action} {self._key!r}: {who} does not hold it; call acquire() first")
