"""Keep the queue position of a long call between two of its requests. See design/scheduling.md#long-waits.

Invariants:

1. No younger request is granted a key while a lapsed call's position on that key is kept.
2. A position is kept until the call asks again, its session ends, its client shows that it runs and still does not ask,
   or `RENEWAL_NS` have passed. Keeping one only delays grants, so no mistake here can affect safety.
"""

from collections import deque
from typing import Final

from ticketing.common.units import MS, NEVER_NS
from ticketing.server.locks.manager.give_ups import RENEWAL_NS
from ticketing.server.locks.manager.queues.active_keys import ActiveKeys
from ticketing.server.locks.manager.queues.wait_queue import WaitQueues
from ticketing.server.locks.manager.records import Waiter
from ticketing.server.locks.manager.session import UNCHECKABLE, ManagerSession

CHECK_NS: Final = 125 * MS
"""The first check asks the client for a sign of life. The one after that sign gives the position up."""
UNUSED_MAX: Final = 4
"""After so many positions were kept in vain within `RENEWAL_NS`, a key keeps none for a call's first request.

A wait of exactly 255 s looks like the start of a longer one, and a stream of those would otherwise keep the key idle.
"""


class _Position:
    __slots__ = ("answered", "asked_ns", "due_ns", "kept", "keys", "waiter")

    def __init__(self, waiter: Waiter, keys: tuple[bytes, ...], now_ns: int) -> None:
        self.waiter = waiter
        self.keys = keys
        self.kept = True
        self.due_ns = now_ns + CHECK_NS
        self.asked_ns = 0
        self.answered = False


class Renewals:
    """The positions of the calls whose longest request has just timed out. The limit on waiters bounds them."""

    def __init__(self, keys: ActiveKeys, waiters: WaitQueues, probes: list[ManagerSession]) -> None:
        self.by_key: dict[bytes, dict[_Position, None]] = {}
        self._states = keys.states
        self._waiters = waiters
        self._probes = probes
        self._by_call: dict[tuple[int, bytes], list[_Position]] = {}
        """By `first_us` and first key. Calls can begin in the same microsecond."""
        self._checks: deque[_Position] = deque()
        self._unused: dict[bytes, int] = {}
        self._unused_until_ns = 0

    def keep(self, waiter: Waiter, now_ns: int) -> None:
        """Keep the position of a waiter that is about to time out, and whose call may go on."""
        waiter = waiter.entries[0]
        assert waiter.state is not None
        keys = (waiter.state.key,) if waiter.group is None else waiter.group.keys
        if now_ns >= self._unused_until_ns:
            self._unused, self._unused_until_ns = {}, now_ns + RENEWAL_NS
        is_first = waiter.read_ns - waiter.began_ns < waiter.wait_ms * MS // 2
        if is_first and any(self._unused.get(key, 0) >= UNUSED_MAX for key in keys):
            return
        waiter.ensure_rank()
        position = _Position(waiter, keys, now_ns)
        for key in keys:
            self.by_key.setdefault(key, {})[position] = None
        self._by_call.setdefault((waiter.first_us, keys[0]), []).append(position)
        self._checks.append(position)

    def holds_back(self, waiter: Waiter, key: bytes) -> bool:
        """Return whether a lapsed call is ahead of a queued request on one of its keys."""
        if key not in self.by_key:
            return False
        rank = waiter.ensure_rank()
        return any(position.waiter.rank < rank for position in self.by_key[key])

    def renewed(self, waiter: Waiter, key: bytes) -> None:
        """Handle a request that continues a call, just before it queues. Its age gives it the same position."""
        if positions := self._by_call.get((waiter.first_us, key)):
            self._give_up(
                next((each for each in positions if each.waiter.session is waiter.session), positions[0])
            )

    def next_due_ns(self) -> int:
        """Return when `run_due` has work."""
        return self._checks[0].due_ns if self._checks else NEVER_NS

    def run_due(self, now_ns: int, limit: int) -> None:
        """Check up to `limit` positions."""
        for _ in range(limit):
            if self.next_due_ns() > now_ns:
                return
            position = self._checks.popleft()
            if not position.kept:
                continue
            session = position.waiter.session
            if session.ended or position.answered or now_ns >= position.waiter.due_ns + RENEWAL_NS:
                for key in position.keys:
                    self._unused[key] = self._unused.get(key, 0) + 1
                self._give_up(position)
                continue
            if session.liveness == UNCHECKABLE or 0 < position.asked_ns < session.heard_ns:
                position.answered = True
            elif not position.asked_ns:
                position.asked_ns = now_ns
                self._probes.append(session)
            position.due_ns = now_ns + CHECK_NS
            self._checks.append(position)

    def _give_up(self, position: _Position) -> None:
        position.kept = False
        call = position.waiter.first_us, position.keys[0]
        self._by_call[call].remove(position)
        if not self._by_call[call]:
            del self._by_call[call]
        for key in position.keys:
            del self.by_key[key][position]
            if not self.by_key[key]:
                del self.by_key[key]
            if key in self._states:
                self._waiters.unblocked[self._states[key]] = None
