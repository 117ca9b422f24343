"""When a grant may have expired, as far as the clients can tell. Only then may the leader skip a waiter."""

from collections.abc import Iterable
from typing import NamedTuple

from tests.sim.history import History, Hold, Request
from tests.sim.history.observations import SURE
from tests.sim.world import MS, S

SKIPPED_AFTER_NS = 900 * MS
"""The leader skips a client that is silent from 400 ms before an expiry until 500 ms after it."""
LATE_NS = 15 * S
"""How much an election, a snapshot or a reboot can delay an expiry. Longer pauses fail the check of liveness."""


class Expiry(NamedTuple):
    """A period in which a grant may have expired or been revoked."""

    earliest_ns: int
    latest_ns: int
    unseen: Request | None = None
    """The request for a plain lock, if its client never saw the grant."""


def unreleased(history: History, holds: Iterable[Hold], *, exclusive: bool) -> Iterable[tuple[Hold, Expiry]]:
    """Yield the grants whose release was never confirmed. `exclusive` holds of one key end before the next begins."""
    released = {request.ident for request in history.requests if request.answer == "R"}
    next_ns: dict[bytes, int] = {}
    for hold in sorted(holds, key=lambda hold: -hold.token):
        latest_ns = max(hold.from_ns, hold.until_ns) + hold.request.lease * S + LATE_NS
        if exclusive:
            latest_ns, next_ns[hold.key] = next_ns.get(hold.key, latest_ns), hold.from_ns
        if hold.token not in released:
            yield hold, Expiry(min(hold.until_ns, history.revoked.get(hold.token, hold.until_ns)), latest_ns)


def unseen(request: Request, *, plain: bool) -> Expiry:
    """Return the period for a request that may have been granted without its client's knowledge."""
    granted_by_ns = max(request.answered_ns, request.sent_ns + request.wait * S)
    earliest_ns = request.sent_ns + request.lease * S * SURE // 1000
    return Expiry(earliest_ns, granted_by_ns + request.lease * S + LATE_NS, request if plain else None)


def explain_a_skip(expiries: Iterable[Expiry], passed: Hold, history: History) -> bool:
    """Return whether one of `expiries` can have happened while a waiter was queued, and for long enough."""
    sent_ns, granted_ns = passed.request.sent_ns, passed.from_ns
    return granted_ns - sent_ns >= SKIPPED_AFTER_NS and any(
        max(earliest_ns, sent_ns) <= min(latest_ns, granted_ns)
        and (request is None or history.may_have_held(request, request.sent_ns, granted_ns))
        for earliest_ns, latest_ns, request in expiries
    )
