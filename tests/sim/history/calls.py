"""The history of `lock()` calls, and its rules for key sets, semaphores and queue order."""

from __future__ import annotations

from dataclasses import dataclass
from itertools import combinations

from tests.sim.world import Violation


@dataclass(eq=False)
class Call:
    """One call, across all its attempts. Times are in true time."""

    keys: tuple[bytes, ...]
    limit: int = 0
    wait: int = 255
    lease: int = 1
    hold_ns: int | None = 0
    """None: never released."""
    began_ns: int = 0
    session: int = 0
    """The session of the last attempt."""
    attempts: int = 0
    outcome: str = ""
    token: int = 0
    slot: int = 0
    from_ns: int = 0
    until_ns: int = 0
    """The release or the conservative lease end."""


def check_calls(history) -> None:
    """Check every pair of grants that share a key."""
    by_key: dict[bytes, list[Call]] = {}
    for call in history.calls:
        if call.outcome == "K" and not _may_conflict(call, history.calls):
            raise Violation("K without a conflict", f"{call}")
        if call.token:
            if call.slot >= max(call.limit, 1):
                raise Violation("slots stay below the limit", f"{call}")
            for key in call.keys:
                by_key.setdefault(key, []).append(call)
    for calls in by_key.values():
        for first, second in combinations(sorted(calls, key=lambda call: call.token), 2):
            if first.token == second.token:
                raise Violation("unique fencing tokens", f"{first} and {second}")
            if not history.apart or history.formed_after(first.token) == history.formed_after(second.token):
                _check_pair(history, first, second)


def _may_conflict(call: Call, calls: list[Call]) -> bool:
    return any(other.limit != call.limit and not set(other.keys).isdisjoint(call.keys) for other in calls)


def _check_pair(history, first: Call, second: Call) -> None:
    """`first` has the lower fencing token, so it must have ended first unless it has another slot."""
    end_ns = min(first.until_ns, history.revoked.get(first.token, first.until_ns))
    may_overlap = first.limit == second.limit and first.slot != second.slot
    if not may_overlap and max(first.from_ns, second.from_ns) < end_ns:
        raise Violation("one holder", f"{first} and {second}")
    same_queue = first.session == second.session and first.attempts == second.attempts == 1
    if same_queue and second.began_ns < first.began_ns:
        raise Violation("first come, first served", f"{first} overtook {second}")
