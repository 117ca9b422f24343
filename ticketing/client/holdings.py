"""The locks that the calling thread or task holds. Child tasks and other threads do not inherit them."""

from __future__ import annotations

import asyncio
import weakref
from contextvars import ContextVar
from threading import get_ident

from ticketing.client.futures import running_loop
from ticketing.client.lease import LeaseState
from ticketing.protocol.fields import HOLDS_MAX


class Holdings:
    """One caller's unreleased `Lock` grants.

    Any thread or finalizer may call `remove`. A race can only hide a grant, and the caller then queues as usual.
    """

    __slots__ = ("caller", "leases")

    def __init__(self, caller: object) -> None:
        self.caller = caller
        self.leases: dict[tuple[object, bytes], tuple[LeaseState, ...]] = {}
        """By runtime and key. Another broker, or this one in a forked child, has another runtime."""

    def add(self, runtime: object, lease: LeaseState) -> None:
        """Record a grant."""
        for key in lease.keys:
            self.leases[runtime, key] = (*self.leases.get((runtime, key), ()), lease)

    def remove(self, runtime: object, lease: LeaseState) -> None:
        """Forget a grant."""
        for key in lease.keys:
            held = self.leases.pop((runtime, key), ())
            if held and held != (lease,):
                self.leases[runtime, key] = tuple(each for each in held if each is not lease)

    def tokens(self, runtime: object) -> tuple[int, ...]:
        """Return the oldest fencing tokens, as many as a request can name."""
        tokens: dict[int, None] = {}
        for (owner, _), held in self.leases.copy().items():
            for lease in held if owner is runtime else ():
                tokens[lease.token] = None
                if len(tokens) == HOLDS_MAX:
                    return tuple(tokens)
        return tuple(tokens)

    def on(self, runtime: object, keys: tuple[bytes, ...]) -> list[LeaseState]:
        """Return the grants on any of these keys."""
        held = (lease for key in keys for lease in self.leases.get((runtime, key), ()))
        return [lease for lease in held if not (lease.release_started or lease.detached)]


# A context variable, because a pool's thread serves unrelated callers, each in its own context.
_holdings: ContextVar[Holdings] = ContextVar("ticketing_holdings")


def callers_holdings() -> Holdings:
    """Return the holdings of the current task, or else of this thread or greenlet."""
    loop = running_loop()
    task = None if loop is None else asyncio.current_task(loop)
    caller = get_ident() if task is None else weakref.ref(task)
    holdings = _holdings.get(None)
    if holdings is None or holdings.caller != caller:
        holdings = Holdings(caller)
        _holdings.set(holdings)
    return holdings
