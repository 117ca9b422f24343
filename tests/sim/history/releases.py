"""Rules for the replies to releases, extensions and cancels.

`R` and `X` mean that the lock was held, and `N` that it was not. Only the rule for `N` depends on clock rates.
"""

from itertools import groupby

from tests.sim.history.observations import LOST, SURE, Hold, Observations, Request
from tests.sim.world import S, Violation

REFUSED = ("T", "B", "V")


class _Index:
    """Indexes of a history's requests and holds."""

    __slots__ = ("acquires", "cancels", "holds", "keys", "lost", "releases")

    def __init__(self, history: Observations) -> None:
        self.acquires: dict[tuple[int, bytes], list[Request]] = {}
        """By (owner, key), like `cancels`."""
        self.cancels: dict[tuple[int, bytes], list[Request]] = {}
        self.releases: dict[tuple[int, bytes], list[Request]] = {}
        """By (fencing token, key), like `holds`."""
        self.holds: dict[tuple[int, bytes], Hold] = {}
        self.keys: dict[int, bytes] = {}
        """The key of each fencing token."""
        self.lost: dict[bytes, int] = {}
        """By key: the send time of the first acquire with an unknown outcome."""
        for request in history.requests:
            ident_key = (request.ident, request.key)
            if request.op in "AQ":
                self.acquires.setdefault(ident_key, []).append(request)
                if request.answer in (None, LOST):
                    self.lost.setdefault(request.key, request.first_ns)
            elif request.op == "C":
                self.cancels.setdefault(ident_key, []).append(request)
            elif request.op == "R":
                self.releases.setdefault(ident_key, []).append(request)
        for hold in history.holds:
            self.holds[hold.token, hold.key] = hold
            self.keys.setdefault(hold.token, hold.key)


def releases_are_true(history: Observations) -> None:
    """`R` and `X` imply that the lock was held. Each grant ends once, and before the next one begins."""
    index = _Index(history)
    later_grants = _later_grants(history)
    released: dict[tuple[int, bytes], Request] = {}
    ended_owners: dict[tuple[int, bytes], Request] = {}
    for request in history.requests:
        answer = request.answer
        if request.op == "C":
            _check_cancel(request, index, ended_owners)
            acquires = index.acquires.get((request.ident, request.key), ())
            # If the owner sent several acquires, we cannot tell which one the cancel matched.
            if answer != "R" or len(acquires) != 1 or acquires[0].answer not in ("A", "G"):
                continue
            token = acquires[0].token
        elif request.op in ("R", "X") and answer == request.op:
            token = request.ident
        else:
            continue
        hold = index.holds.get((token, request.key))
        if hold is None:
            _check_unseen_token(request, index)
        else:
            _check_still_held(history, request, hold, later_grants)
        former = released.get((token, request.key))
        if answer == "R":
            if former is not None:
                raise Violation("R twice", f"{former!r} and {request!r}")
            released[token, request.key] = request
        elif former is not None and former.answered_ns < request.sent_ns:
            raise Violation("X after its release", f"{former!r}, then {request!r}")


def _check_unseen_token(request: Request, index: _Index) -> None:
    """A fencing token that no client received must belong to a grant whose reply was lost."""
    lost_ns = index.lost.get(request.key)
    if request.ident in index.keys or lost_ns is None or lost_ns > request.answered_ns:
        raise Violation(f"{request.answer} without a grant", f"{request!r}")


def _check_still_held(
    history: Observations, request: Request, hold: Hold, later_grants: dict[tuple[bytes, int], Hold]
) -> None:
    formed_ns = history.formed_after(hold.token)
    if formed_ns is not None and formed_ns < request.sent_ns:
        raise Violation("a ticket of a former domain", f"{request!r}, but {hold!r}")
    later = later_grants.get((hold.key, hold.token))
    if later is not None and later.from_ns < request.sent_ns:
        raise Violation(f"{request.answer} after the next grant", f"{request!r}, but {later!r}")


def _check_cancel(request: Request, index: _Index, ended: dict[tuple[int, bytes], Request]) -> None:
    """For a cancel, `R` means that the owner was waiting or holding and no longer is. `N` means it was neither."""
    ident_key = (request.ident, request.key)
    acquires = index.acquires.get(ident_key, [])
    if request.answer == "N":
        for acquire in acquires:
            taken_out = acquire.answer == "R" and acquire.answered_ns == request.answered_ns
            if taken_out and acquire.session == request.session:
                raise Violation("N while waiting", f"{request!r}, but {acquire!r}")
    if request.answer != "R":
        return
    if all(
        acquire.sent_ns > request.answered_ns
        or (acquire.answer in REFUSED and acquire.answered_ns < request.sent_ns)
        for acquire in acquires
    ):
        raise Violation("R without a grant", f"{request!r}")
    former = ended.setdefault(ident_key, request)
    if len(acquires) == 1 and former.answered_ns < request.sent_ns:
        raise Violation("R twice", f"{former!r} and {request!r}")


def _later_grants(history: Observations) -> dict[tuple[bytes, int], Hold]:
    """Map (key, fencing token) to the earliest-read grant of that key with a higher token."""
    found: dict[tuple[bytes, int], Hold] = {}
    for key, holds in history.of_key().items():
        first: Hold | None = None
        for token, same in groupby(reversed(holds), key=lambda hold: hold.token):
            if first is not None:
                found[key, token] = first
            for hold in same:
                if first is None or hold.from_ns < first.from_ns:
                    first = hold
    return found


def not_held_is_true(history: Observations) -> None:
    """The reply is never `N` while the lease is running and nothing else has ended the grant."""
    index = _Index(history)
    held_by: dict[tuple[int, bytes], list[Hold]] = {}
    for hold in history.holds:
        held_by.setdefault((hold.request.ident, hold.key), []).append(hold)
    for request in history.requests:
        if request.answer != "N":
            continue
        ident_key = (request.ident, request.key)
        if request.op == "C":
            for hold in held_by.get(ident_key, ()):
                in_later_domain = history.formed_since(hold.token, request.sent_ns)
                if hold.request.sent_ns <= request.answered_ns and not in_later_domain:
                    _check_not_held(history, request, hold, index)
        elif ident_key in index.holds:
            _check_not_held(history, request, index.holds[ident_key], index)


def _check_not_held(history: Observations, request: Request, hold: Hold, index: _Index) -> None:
    grant = hold.request
    for ended_ns in (history.formed_after(hold.token), history.revoked.get(hold.token)):
        if ended_ns is not None and ended_ns < request.answered_ns:
            return
    if request.answered_ns >= grant.first_ns + grant.lease * S * SURE // 1000:
        return
    endings = (
        *index.cancels.get((grant.ident, grant.key), ()),
        *index.releases.get((hold.token, hold.key), ()),
    )
    if any(other is not request and other.sent_ns < request.answered_ns for other in endings):
        return
    raise Violation("N while held", f"{request!r}, but {hold!r}")
