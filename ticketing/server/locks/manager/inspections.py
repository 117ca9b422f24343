"""Answers `I` requests: who holds a key, at once or when that changes. See design/scheduling.md#inspection."""

from collections import OrderedDict, deque
from typing import Final

from ticketing.common.units import MS, NEVER_NS, SECOND
from ticketing.protocol import frames
from ticketing.protocol.fields import WATCH_S
from ticketing.protocol.inspection import format_state
from ticketing.server.locks.counts import add_count
from ticketing.server.locks.manager import views
from ticketing.server.locks.manager.output.barriers import BarrierQueue
from ticketing.server.locks.manager.output.replies import Replies
from ticketing.server.locks.manager.queues.active_keys import ActiveKeys
from ticketing.server.locks.manager.records import INSPECT, Request
from ticketing.server.locks.manager.session import ManagerSession
from ticketing.server.locks.table.index import HeldKeys

OPEN_MAX = 12_000
WATCHES_MAX = 10_000
"""A watch is refused once this many requests are open, so watchers cannot keep plain inspections out."""
SESSION_MAX = 6_000
SESSION_WATCHES_MAX = 5_000
"""The same for one session, which a gateway shares among all callers with one client token."""
REST_NS: Final = 20 * MS
"""A watch waits this long before it is looked at, so that one watcher of a busy key cannot spin."""
WATCH_COST_NS: Final = SECOND // 2_000
"""Watches are answered at most once in this time on average. One second's worth can go out together."""
WORK_PER_SLICE = 500
"""A reply counts as one, and so does each holder that is formatted and each 2 KiB that is copied."""


class Inspection(Request):
    """An open `I` request. `ident` is its id."""

    __slots__ = ("at_once", "read_ns", "token", "version")

    def __init__(
        self, session: ManagerSession, ident: int, key: bytes, version: int, token: int, read_ns: int
    ) -> None:
        super().__init__(INSPECT, session, ident, key)
        self.version = version
        self.token = token
        """The request's field, which may include READS_WEIGHTS."""
        self.read_ns = read_ns
        self.at_once = version == frames.AT_ONCE
        """It does not wait for a change, or no longer."""


class Inspections:
    """Every request passes a barrier before it is answered, so no reply is older than its request.

    A watch rests, passes the barrier, is parked until its key changes, and is then answered. If it is still parked
    after WATCH_S, it passes another barrier, because a deposed leader sees no changes either.
    """

    def __init__(self, held: HeldKeys, keys: ActiveKeys, barriers: BarrierQueue, replies: Replies) -> None:
        self.open: dict[Inspection, None] = {}
        self.watched: dict[bytes, dict[Inspection, None]] = {}
        """The parked watches by key."""
        self._held = held
        self._keys = keys
        self._barriers = barriers
        self._replies = replies
        self._by_session: dict[ManagerSession, int] = {}
        self._resting: deque[Inspection] = deque()
        self._parked: OrderedDict[Inspection, None] = (
            OrderedDict()
        )  # by arrival; woken ones stay until answered
        self._woken: deque[Inspection] = deque()
        self._ready: deque[Inspection] = deque()
        self._paid_until_ns = -NEVER_NS

    def add(self, request: Inspection) -> None:
        """Take a new request, or refuse it at a limit."""
        open_max, session_max = (
            (OPEN_MAX, SESSION_MAX) if request.at_once else (WATCHES_MAX, SESSION_WATCHES_MAX)
        )
        if len(self.open) >= open_max or self._by_session.get(request.session, 0) >= session_max:
            self._replies.send(
                request.session, frames.encode_busy(request.ident, request.key), "busy_inspections"
            )
            return
        self.open[request] = None
        add_count(self._by_session, request.session, 1)
        if request.at_once:
            self._barriers.add(request)
        else:
            self._resting.append(request)

    def confirmed(self, request: Inspection) -> None:
        """Continue with a request whose barrier has passed."""
        if request.at_once:
            self._ready.append(request)
        elif request.version != views.version_of(self._held, request.key):
            self._woken.append(request)
        else:
            self.watched.setdefault(request.key, {})[request] = None
            self._parked[request] = None

    def changed(self, key: bytes) -> None:
        """Wake the watches of a key whose holders have changed. Later slices answer them."""
        if key in self.watched:
            self._woken.extend(self.watched.pop(key))

    def next_due_ns(self) -> int:
        """Return when `run_due` has work."""
        if self._ready:
            return 0
        due_ns = max(0, self._paid_until_ns) if self._woken else NEVER_NS
        if self._resting:
            due_ns = min(due_ns, self._resting[0].read_ns + REST_NS)
        if self._parked:
            due_ns = min(due_ns, next(iter(self._parked)).read_ns + WATCH_S * SECOND)
        return due_ns

    def run_due(self, now_ns: int, wall_ms: int) -> None:
        """Advance one slice of requests."""
        for _ in range(WORK_PER_SLICE):
            if self._resting and self._resting[0].read_ns + REST_NS <= now_ns:
                self._barriers.add(self._resting.popleft())
            elif self._parked and next(iter(self._parked)).read_ns + WATCH_S * SECOND <= now_ns:
                self._end_watch(self._parked.popitem(last=False)[0])
            else:
                break
        self._paid_until_ns = max(self._paid_until_ns, now_ns - SECOND)
        while self._woken and self._paid_until_ns <= now_ns and len(self._ready) < WORK_PER_SLICE:
            self._paid_until_ns += WATCH_COST_NS
            self._ready.append(self._woken.popleft())
        self._answer_ready(now_ns, wall_ms)

    def _end_watch(self, request: Inspection) -> None:
        watches = self.watched.get(request.key, {})
        if request in watches:
            del watches[request]
            if not watches:
                del self.watched[request.key]
            request.at_once = True
            self._barriers.add(request)

    def _answer_ready(self, now_ns: int, wall_ms: int) -> None:
        texts: dict[tuple[bytes, int, tuple[bytes, ...]], bytes] = {}
        work = 0
        while self._ready and work < WORK_PER_SLICE:
            request = self._ready.popleft()
            session = request.session
            subject = request.key, request.token, session.rights.prefixes
            if subject not in texts:
                info = views.key_info(
                    self._held, self._keys, session, request.key, request.token, now_ns, wall_ms
                )
                texts[subject] = format_state(info)
                work += len(info.holders) + (
                    views.BLOCKERS_MAX // 8 if info.waiting and not info.holder_count else 0
                )
            work += 1 + len(texts[subject]) // 2_048
            self._replies.state(session, request.ident, request.key, texts[subject])
            del self.open[request]
            self._parked.pop(request, None)
            add_count(self._by_session, session, -1)

    def step_down(self) -> None:
        """Reply `V` to every open request."""
        for request in self.open:
            self._replies.send(
                request.session, frames.encode_not_leading(request.ident, request.key), "not_leading"
            )
        self.open.clear()
