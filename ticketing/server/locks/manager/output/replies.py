"""Encodes replies into session buffers, and counts them."""

from typing import Final

from ticketing.common.units import MS
from ticketing.protocol import frames
from ticketing.server.locks.counts import add_count
from ticketing.server.locks.manager.controls import ControlIndex
from ticketing.server.locks.manager.output import explanations
from ticketing.server.locks.manager.records import CANCEL, EXTEND, RELEASE, Request, Waiter
from ticketing.server.locks.manager.session import ManagerSession
from ticketing.server.locks.manager.stats import LockStats
from ticketing.server.locks.table.record import LockRecord

WAITED_MS_MAX: Final = 0xFFFF_FFFF


class Replies:
    """Writes to `session.out` and lists each such session once in `dirty`. A `reason` is a name from `COUNTERS`."""

    def __init__(self, stats: LockStats, dirty: list[ManagerSession], controls: ControlIndex) -> None:
        self._controls = controls
        self._stats = stats
        self._dirty = dirty

    def granted(self, waiter: Waiter, key: bytes, token: int, waited_ms: int, reason: str) -> None:
        """Reply `A` or `G`, to match the request."""
        if not 0 <= waited_ms <= WAITED_MS_MAX:
            waited_ms = 0  # reporting too little only shortens the client's view of its lease
        if waiter.op == frames.ACQUIRE:
            self.send(waiter.session, frames.encode_granted(token, waiter.owner, key), reason)
        elif self._begin(waiter.session, reason):
            waiter.session.out.add_granted(token, waiter.owner, waited_ms, key)

    def permit(self, waiter: Waiter, held: LockRecord, waited_ms: int, reason: str) -> None:
        """Reply `P`, or `Y` for several permits."""
        waited_ms, mask = min(max(waited_ms, 0), WAITED_MS_MAX), held.mask
        if mask:
            frame = frames.encode_permits(held.token, waiter.owner, mask, waited_ms, held.keys[0])
        else:
            frame = frames.encode_permit(held.token, waiter.owner, held.slot, waited_ms, held.keys[0])
        self.send(waiter.session, frame, reason)

    def conflict(self, waiter: Waiter, key: bytes, limit: int) -> None:
        """Reply with the newest of `J`, `K` and `B` that the client knows. `limit` is the one in use."""
        if waiter.holds is not None:
            frame = frames.encode_conflict_limit(waiter.owner, limit, key)
        else:
            encode = frames.encode_conflict if waiter.op == frames.W else frames.encode_busy
            frame = encode(waiter.owner, key)
        self.send(waiter.session, frame, "conflict")

    def never_fits(self, waiter: Waiter, key: bytes) -> None:
        """Reply `J` if the request's pool is missing, or `B` if it is too small."""
        if key not in self._controls.pools:
            self.conflict(waiter, key, frames.NO_POOL)
            return
        self._explain(waiter.session, explanations.of_small_pool(self._controls, waiter, key))
        self._refuse(waiter, key, "busy_pool")

    def unsupported(self, waiter: Waiter, key: bytes) -> None:
        """Reply `U`."""
        self.send(waiter.session, frames.encode_unsupported(waiter.owner, key), "unsupported")

    def timeout(self, waiter: Waiter, key: bytes, reason: str) -> None:
        """Reply `T`."""
        if reason in ("timeout", "not_free"):
            paused = self._explain_pause(waiter, key)
            add_count(self._stats.key_wait_ns, key, waiter.wait_ms * MS)
            if waiter.op == frames.W and waiter.has_longest_wait:
                reason = "lapsed"
                self._stats.give_ups.lapse(waiter, key)
            else:
                self._stats.timed_out(waiter, key, paused)
        self.send(waiter.session, frames.encode_timeout(waiter.owner, key), reason)

    def busy(self, waiter: Waiter, key: bytes, reason: str) -> None:
        """Reply `B`. The full queue of a paused key is an effect of the pause, and no overload."""
        if self._explain_pause(waiter, key) and reason == "busy_key":
            reason = "busy_paused"
        self._refuse(waiter, key, reason)

    def _refuse(self, waiter: Waiter, key: bytes, reason: str) -> None:
        add_count(self._stats.key_refusals, key, 1)
        self.send(waiter.session, frames.encode_busy(waiter.owner, key), reason)

    def queue_full(self, waiter: Waiter, key: bytes, cause: bytes) -> None:
        """Reply `F`, or `T` to a client that does not know it. `cause` is the key whose queue is too long."""
        add_count(self._stats.key_refusals, cause, 1)
        # Programs expect a long queue to end in a timeout, and many treat `B` as a failure.
        encode = frames.encode_queue_full if waiter.session.reads_queue_full else frames.encode_timeout
        self.send(waiter.session, encode(waiter.owner, key), "busy_overload")

    def over_quota(self, waiter: Waiter, key: bytes, reason: str) -> None:
        """Reply `B`, and count the refusal for the waiter's token."""
        rights = waiter.session.rights
        add_count(self._stats.quota_refusals, rights.name, 1)
        if not self._controls.paused_key(waiter, key):  # A higher quota would not have helped that call.
            self._stats.give_ups.add_refused(waiter, key)
        if rights.max_held is not None and waiter.weight > max(1, rights.max_held):
            explanation = frames.Explanation(frames.Cause.OVER_QUOTA, key, rights.max_held, rights.name)
            self._explain(waiter.session, frames.encode_explanation(waiter.owner, explanation))
            self._refuse(waiter, key, reason)
        else:
            self.busy(waiter, key, reason)

    def state(self, session: ManagerSession, ident: int, key: bytes, text: bytes) -> None:
        """Reply `S`, after the key's controls."""
        if self._controls.any:
            self._explain(session, explanations.of_key(self._controls, ident, key))
        self.send(session, frames.encode_state(ident, text), "inspected")

    def _explain_pause(self, waiter: Waiter, key: bytes) -> bool:
        """Describe the pause of one of the request's keys, and return whether there is one."""
        paused = self._controls.paused_key(waiter, key)
        if paused:
            self._explain(waiter.session, explanations.of_pause(self._controls, waiter.owner, paused))
        return bool(paused)

    def _explain(self, session: ManagerSession, explanation: bytes) -> None:
        """The reply must follow at once, because only that lists the session in `dirty`."""
        if explanation and session.reads_explanations and not session.ended:
            session.out.add(explanation)

    def not_leading(self, waiter: Waiter, key: bytes) -> None:
        """Reply `V`, or `B` to a legacy client, which does not know `V`."""
        encode = frames.encode_busy if waiter.op == frames.ACQUIRE else frames.encode_not_leading
        self.send(waiter.session, encode(waiter.owner, key), "not_leading")

    def result(self, request: Request, *, succeeded: bool) -> None:
        """Reply `R`, `X` or `N` to a release, cancel or extension."""
        if request.kind == RELEASE:
            request.session.releases.pop(request.ident, None)
        if not succeeded:
            self.send(request.session, frames.encode_not_held(request.ident, request.key), "not_held")
        elif request.kind == EXTEND:
            self.send(request.session, frames.encode_extended(request.ident, request.key), "extended")
        elif self._begin(request.session, "cancelled" if request.kind == CANCEL else "released"):
            request.session.out.add_released(request.ident, request.key)

    def send(self, session: ManagerSession, frame: bytes, reason: str) -> None:
        """Write any frame."""
        if self._begin(session, reason):
            session.out.add(frame)

    def _begin(self, session: ManagerSession, reason: str) -> bool:
        """Count a reply, and return whether its session can still get it. The caller must then write it."""
        self._stats.counters[reason] += 1
        if session.ended:
            return False
        if not session.queued:
            session.queued = True
            self._dirty.append(session)
        return True
