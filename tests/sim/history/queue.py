"""Rules for FIFO order."""

from bisect import bisect_left, bisect_right
from itertools import accumulate

from tests.sim.history.observations import SURE, Hold, Observations, Request, first_cancels
from tests.sim.world import S, Violation


def first_come_first_served(history: Observations) -> None:
    """Of two granted requests for one key, the earlier gets the lower fencing token.

    A request is earlier if it came first on the same session, or was certainly read before the other was sent.
    """
    granted = _granted(history)
    surely_read = _ReadTimes(history)
    for holds in granted.values():
        last: dict[int, Hold] = {}
        """By session: the highest grant among its earlier requests."""
        read = sorted(((surely_read.at(hold.request), hold) for hold in holds), key=lambda one: one[0])
        position, passed = 0, _passed(holds)
        highest: Hold | None = None
        """The highest grant among requests certainly read before the current one was sent."""
        for hold in holds:
            request = hold.request
            while read[position][0] < request.sent_ns:
                earlier = read[position][1]
                excused = earlier in passed and history.may_be_skipped(earlier)
                if (highest is None or earlier.token > highest.token) and not excused:
                    highest = earlier
                position += 1
            former = last.get(request.session)
            for before in (former, highest):
                if before is not None and hold.token <= before.token:
                    raise Violation("first come, first served", f"{before!r} after {hold!r}")
            if former is None or hold.token > former.token:
                last[request.session] = hold


def _passed(holds: list[Hold]) -> set[Hold]:
    """Return the holds for which a later request got a lower fencing token. Only they need an excuse."""
    lowest = list(accumulate((hold.token for hold in reversed(holds)), min))[::-1]
    return {hold for hold, token in zip(holds, lowest, strict=True) if token < hold.token}


def _granted(history: Observations) -> dict[bytes, list[Hold]]:
    """Return the holds by key in sending order, without resends and sessions that closed before the grant.

    A leader change drops the queue, and only open sessions are told.
    """
    granted: dict[bytes, list[Hold]] = {}
    ended = history.ended_sessions
    for hold in history.holds:
        request = hold.request
        ended_ns = ended.get(request.session)
        if request.first_ns == request.sent_ns and (ended_ns is None or ended_ns > hold.from_ns):
            granted.setdefault(hold.key, []).append(hold)
    for holds in granted.values():
        holds.sort(key=lambda hold: (hold.request.sent_ns, hold.request.order))
    return granted


class _ReadTimes:
    """The times by which requests were certainly read."""

    def __init__(self, history: Observations) -> None:
        self._times = {session: [at for at, _order in marks] for session, marks in history.read_upto.items()}
        self._upto = {
            session: list(accumulate((order for _at, order in marks), max))
            for session, marks in history.read_upto.items()
        }

    def at(self, request: Request) -> int:
        """Return that time for a request, or a time far in the future if it is unknown."""
        upto = self._upto.get(request.session, [])
        found = bisect_left(upto, request.order)
        return self._times[request.session][found] if found < len(upto) else 1 << 62


def no_waiter_is_skipped(history: Observations) -> None:
    """No request times out while the same node grants the key to a later request within its wait.

    A leader that steps down answers its waiters, so `T` comes from the term in which the request was read. Grants
    by other nodes prove nothing.
    """
    if not history.nodes:
        return
    granted = _granted(history)
    sent = {key: [hold.request.sent_ns for hold in holds] for key, holds in granted.items()}
    cancels = first_cancels(history)
    surely_read = _ReadTimes(history)
    for request in history.requests:
        if request.answer != "T" or request.op not in "AQ" or not request.wait:
            continue
        node = history.nodes.get(request.session)
        if node is None or (request.ident, request.key) in cancels or request.key not in granted:
            continue
        due_ns = request.sent_ns + request.wait * S * SURE // 1000
        read_ns = surely_read.at(request)
        times = sent[request.key]
        for hold in granted[request.key][
            bisect_left(times, request.sent_ns) : bisect_right(times, request.answered_ns)
        ]:
            other = hold.request
            behind = (
                other.order > request.order if other.session == request.session else other.sent_ns > read_ns
            )
            if (
                behind
                and hold.from_ns < due_ns
                and history.nodes.get(other.session) == node
                and not history.may_have_held(request, request.sent_ns, hold.from_ns)
            ):
                raise Violation("no waiter is skipped", f"{request!r}, but {hold!r}")
