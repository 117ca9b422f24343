"""Rules that a key becomes free when its lease expires, and then goes to a waiter."""

from bisect import bisect_left

from tests.sim.history.observations import LOST, SURE, Observations, Request, first_cancels
from tests.sim.world import S, Violation

NOT_GRANTED = ("T", "B", "V", "R")
"""Replies that leave an acquire with nothing. `R` is the reply to the cancel that dequeued it."""
OVERDUE_NS = 60 * S
"""The delay allowed for an expiry when the leaders' serving periods are unknown."""


def _expired_after(lease: int) -> int:
    """Return the true time after which every node's clock shows that a lease has expired."""
    return lease * S * 1003 // 1000


class _Ownerships:
    """Computes the latest time at which each possible grant has ended."""

    __slots__ = ("_cancelled", "_extended", "_history", "_released")

    def __init__(self, history: Observations) -> None:
        self._history = history
        self._released: dict[tuple[int, bytes], int] = {}
        self._cancelled: dict[tuple[int, bytes], int] = {}
        self._extended: dict[tuple[int, bytes], tuple[int, int]] = {}
        """By (fencing token, key): the latest read time and the longest lease of any extension that may have
        succeeded.
        """
        for request in history.requests:
            ident_key = (request.ident, request.key)
            if request.op == "R" and request.answer in ("R", "N"):
                self._released.setdefault(ident_key, request.answered_ns)
            elif request.op == "C" and request.answer in ("R", "N"):
                self._cancelled.setdefault(ident_key, request.answered_ns)
            elif request.op == "X" and request.answer != "N":
                read_ns, lease = self._extended.get(ident_key, (0, 0))
                self._extended[ident_key] = max(read_ns, self._read_by(request)), max(lease, request.lease)

    def _read_by(self, request: Request) -> int:
        """Return the latest time at which a node can have read the request."""
        if request.answer in (None, LOST):
            return request.sent_ns + self._history.underway_ns
        return request.answered_ns

    def free_from(self, request: Request) -> int:
        """Return the latest time at which a granted or unanswered acquire can still block its key."""
        history = self._history
        ident_key = (request.token, request.key)
        granted = request.answer in ("A", "G")
        granted_ns, lease = self._read_by(request), request.lease
        if granted:
            extended_ns, extension = self._extended.get(ident_key, (0, 0))
            granted_ns, lease = max(granted_ns, extended_ns), max(lease, extension)
        else:
            granted_ns += request.wait * S
        if history.serving is None:
            until_ns = granted_ns + _expired_after(lease) + OVERDUE_NS
        else:
            carried_ns = history.stale_ns + history.snapshot_ns
            until_ns = history.serving.expired_by(granted_ns, _expired_after(lease), carried_ns)
        ended_ns = self._released.get(ident_key) if granted else None
        cancelled_ns = self._cancelled.get((request.ident, request.key))
        if cancelled_ns is not None and cancelled_ns > request.sent_ns and granted:
            ended_ns = cancelled_ns if ended_ns is None else min(ended_ns, cancelled_ns)
        return until_ns if ended_ns is None else min(until_ns, ended_ns)


def not_free_is_true(history: Observations) -> None:
    """`T` for a try-acquire means that another request held the key or was about to.

    A deposed leader may reply from stale state, but a node that kept leading for long enough was not deposed.
    """
    ownerships = _Ownerships(history)
    others: dict[bytes, list[tuple[int, int, Request]]] = {}
    stale_others: dict[bytes, list[tuple[int, int, Request]]] = {}
    for request in history.requests:
        if request.op in "AQ":
            until = known_until = request.answered_ns  # it may have been queued until then
            if request.answer not in NOT_GRANTED:
                until = ownerships.free_from(request)
                known_until = until + history.stale_ns
            others.setdefault(request.key, []).append((request.sent_ns, until, request))
            stale_others.setdefault(request.key, []).append((request.sent_ns, known_until, request))
    ranked = {key: _Rivals(rivals) for key, rivals in others.items()}
    stale_ranked = {key: _Rivals(rivals) for key, rivals in stale_others.items()}
    cancels = first_cancels(history)
    for request in history.requests:
        if request.answer != "T" or request.wait or (request.ident, request.key) in cancels:
            continue
        if ranked[request.key].may_hold(request):
            continue
        if not stale_ranked[request.key].may_hold(request) or _kept_leading(history, request):
            raise Violation("T without a holder", f"{request!r}")


def _kept_leading(history: Observations, request: Request) -> bool:
    node, serving = history.nodes.get(request.session), history.serving
    if node is None or serving is None:
        return False
    return serving.led_throughout(node, request.sent_ns, request.answered_ns + history.stale_ns)


class _Rivals:
    """The requests for one key in sending order, with the longest possible holders of each prefix."""

    __slots__ = ("_longest", "_sent")

    def __init__(self, rivals: list[tuple[int, int, Request]]) -> None:
        by_sending = sorted(rivals, key=lambda rival: rival[0])
        self._sent = [sent for sent, _until, _request in by_sending]
        self._longest: list[tuple[tuple[int, Request], ...]] = []
        """Two per prefix, because one may be the request being checked."""
        longest: tuple[tuple[int, Request], ...] = ()
        for _sent, until, request in by_sending:
            longest = tuple(sorted((*longest, (until, request)), key=lambda one: -one[0])[:2])
            self._longest.append(longest)

    def until(self, before_ns: int, but: Request) -> int:
        """Return until when another request sent before `before_ns` may hold the key, or 0."""
        before = bisect_left(self._sent, before_ns)
        found = self._longest[before - 1] if before else ()
        return max((until for until, rival in found if rival is not but), default=0)

    def may_hold(self, request: Request) -> bool:
        """Return whether another request can have held or awaited the key while this one was open."""
        return self.until(request.answered_ns, request) > request.sent_ns


def leases_expire(history: Observations) -> None:
    """No wait times out on a key that must be free, while the node was able to grant it.

    Other waiters that also received nothing do not explain a timeout.
    """
    serving = history.serving
    if serving is None:
        return
    ownerships = _Ownerships(history)
    holders: dict[bytes, list[tuple[int, int, Request]]] = {}
    cancels = first_cancels(history)
    waited: list[Request] = []
    for request in history.requests:
        if request.op not in "AQ":
            continue
        if request.answer not in NOT_GRANTED:
            free_ns = ownerships.free_from(request)
            holders.setdefault(request.key, []).append((request.sent_ns, free_ns, request))
        elif request.answer == "T" and request.wait and (request.ident, request.key) not in cancels:
            waited.append(request)
    ranked = {key: _Rivals(rivals) for key, rivals in holders.items()}
    for request in waited:
        node = history.nodes.get(request.session)
        wait_ns = request.wait * S * SURE // 1000
        # The request was certainly queued throughout this interval.
        from_ns, to_ns = request.answered_ns - wait_ns, request.sent_ns + wait_ns
        if node is None or to_ns - from_ns < serving.within_ns:
            continue
        rivals = ranked.get(request.key)
        if rivals is not None:
            from_ns = max(from_ns, rivals.until(to_ns, request))
        if serving.could_grant(node, from_ns, to_ns) and not history.may_be_paused(
            request.key, from_ns, to_ns
        ):
            raise Violation("no timeout behind an expired lease", f"{request!r}")
