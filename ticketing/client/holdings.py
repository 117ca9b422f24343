"""The locks that the calling thread or task holds. Child tasks and other threads do not inherit them."""

from __future__ import annotations

import asyncio
import weakref
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from itertools import islice
from threading import get_ident

from ticketing.client.lease import LeaseState
from ticketing.protocol.fields import HOLDS_MAX

Holdings = dict[LeaseState, object]
"""One caller's unreleased `Lock` grants, oldest first, each with its runtime. Any thread or finalizer may remove one.

Another broker, or the same one in a forked child, has another runtime.
"""
SEARCHED_MAX = 256
"""A nested lock looks at this many of the latest grants, so a caller with thousands of tickets stays fast."""


def held_on(holdings: Holdings, runtime: object, keys: tuple[bytes, ...]) -> list[LeaseState]:
    """Return the grants on any of these keys, latest first."""
    latest, wanted = _take(holdings, reversed, SEARCHED_MAX), set(keys)
    mine = [lease for lease in latest if not wanted.isdisjoint(lease.keys) and holdings.get(lease) is runtime]
    return [lease for lease in mine if not lease.release_started]


def oldest_tokens(holdings: Holdings, runtime: object) -> tuple[int, ...]:
    """Return as many fencing tokens as a request can name."""
    oldest = _take(holdings, iter, HOLDS_MAX)
    return tuple(lease.token for lease in oldest if holdings.get(lease) is runtime)


def _take(
    holdings: Holdings, order: Callable[[Holdings], Iterator[LeaseState]], count: int
) -> list[LeaseState]:
    """Return the first `count` grants in this order."""
    try:
        return list(islice(order(holdings), count))
    except RuntimeError:  # Another thread removed a grant. A copy is atomic, but too slow to make every time.
        return list(islice(order(holdings.copy()), count))


# A context variable, because a pool's thread serves unrelated callers, each in its own context. It is keyed by
# caller, because asgiref copies a callee's variables back. Contexts share the value, so it is replaced, never changed.
_holdings: ContextVar[dict[object, Holdings]] = ContextVar("ticketing_holdings")


def callers_holdings(loop: asyncio.AbstractEventLoop | None) -> Holdings:
    """Return the holdings of the current task, or else of this thread or greenlet. `loop` is the running loop."""
    task = None if loop is None else asyncio.current_task(loop)
    caller = get_ident() if task is None else weakref.ref(task)
    by_caller = _holdings.get(None)
    if by_caller is None:
        by_caller = {}
    elif (found := by_caller.get(caller)) is not None:
        return found
    else:
        by_caller = {other: held for other, held in by_caller.items() if held}
    found = by_caller[caller] = {}
    _holdings.set(by_caller)
    return found
