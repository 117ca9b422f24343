"""Checks a client history against the guarantees in design/specification.md#overview.

The checker is a black box. It sees requests and replies in true time, each client's conservative lease end, and a
few facts from the harness. Each rule is one function. Chaos runs record millions of requests, so no rule may be
quadratic in the requests per key.
"""

from collections.abc import Callable

from tests.sim.history.calls import check_calls
from tests.sim.history.leases import leases_expire, not_free_is_true
from tests.sim.history.observations import LOST, SURE, Hold, Observations, Request, first_cancels
from tests.sim.history.queue import first_come_first_served, no_waiter_is_skipped
from tests.sim.history.releases import not_held_is_true, releases_are_true
from tests.sim.world import MS, S, Violation

__all__ = ["LOST", "History", "Hold", "Request"]


class History(Observations):
    """A recorded history that can check itself."""

    def check(self, *, rates_hold: bool = True) -> None:
        """Raise `Violation` for the first broken rule. Timing rules apply only while clock rates are within rho."""
        for rule in (*TIMED_RULES, *RULES) if rates_hold else RULES:
            rule(self)


def one_holder(history: Observations) -> None:
    """Valid holds of one key never overlap, and each has a higher fencing token than the one before."""
    for holds in history.of_key().values():
        domains: dict[int | None, list[Hold]] = {}
        for hold in holds:
            if hold.from_ns < history.end_ns(hold):
                domain = history.formed_after(hold.token) if history.apart else None
                domains.setdefault(domain, []).append(hold)
        for valid in domains.values():
            _check_sequential(history, sorted(valid, key=lambda hold: hold.from_ns))


def _check_sequential(history: Observations, valid: list[Hold]) -> None:
    latest: Hold | None = None
    highest: Hold | None = None
    for hold in valid:
        if latest is not None and hold.from_ns < history.end_ns(latest) and hold.token != latest.token:
            raise Violation("one holder", f"{latest!r} and {hold!r}")
        if latest is None or history.end_ns(hold) > history.end_ns(latest):
            latest = hold
        # Each grant was still valid when it was read, so the reading order is the granting order.
        if highest is not None and hold.token < highest.token:
            raise Violation("tokens rise", f"{highest!r}, then {hold!r}")
        highest = hold


def tokens_rise(history: Observations) -> None:
    """Fencing tokens are unique, and a request sent after a token was seen receives a higher one."""
    seen: dict[int, Hold] = {}
    for hold in history.holds:
        other = seen.get(hold.token)
        if other is not None and (other.key, other.request.ident) != (hold.key, hold.request.ident):
            raise Violation("unique fencing tokens", f"{other!r} and {hold!r}")
        seen[hold.token] = hold
    read: list[tuple[int, int, Hold | Request]] = [(hold.from_ns, hold.token, hold) for hold in history.holds]
    read += [
        (request.answered_ns, request.ident, request)
        for request in history.requests
        if request.op in ("R", "X") and request.answer == request.op and request.ident not in seen
    ]
    read.sort(key=lambda one: one[0])
    position = 0
    highest: tuple[int, int, Hold | Request] | None = None
    for hold in sorted(history.holds, key=lambda hold: hold.request.first_ns):
        while position < len(read) and read[position][0] < hold.request.first_ns:
            if highest is None or read[position][1] > highest[1]:
                highest = read[position]
            position += 1
        if highest is not None and hold.token < highest[1]:
            raise Violation("tokens rise", f"{highest[2]!r}, then {hold!r}")


def waited_is_possible(history: Observations) -> None:
    """The wait reported in `G` cannot exceed the time that passed at the client."""
    for request in history.requests:
        if request.answer == "G":
            passed_ns = request.answered_ns - request.sent_ns
            if request.waited_ms * MS > passed_ns * 1003 // 1000 + 2 * MS:
                raise Violation("waited", f"{request.waited_ms} ms: {request!r}")


def _in_range(request: Request) -> bool:
    return request.wait <= 255 and 1 <= request.lease <= 250


def no_early_timeout(history: Observations) -> None:
    """An acquire does not time out before its wait is over, unless it was cancelled."""
    cancelled = first_cancels(history)
    for request in history.requests:
        if request.answer != "T" or request.op not in "AQ" or not request.wait or not _in_range(request):
            continue
        if request.answered_ns - request.sent_ns >= request.wait * S * SURE // 1000:
            continue
        at_ns = cancelled.get((request.ident, request.key))
        if (at_ns is None or at_ns > request.answered_ns) and not history.may_have_held(
            request, request.first_ns, request.answered_ns
        ):
            passed_ns = request.answered_ns - request.sent_ns
            raise Violation("T too early", f"{passed_ns / S:.3f} s: {request!r}")


def refusals_have_a_reason(history: Observations) -> None:
    """`B` needs a cause: a limit, a closed gate or a pause for a try-acquire, or a non-leader for a legacy acquire."""
    if not history.bounds_are_wide:
        return
    serving = history.serving
    for request in history.requests:
        if request.answer != "B" or not _in_range(request):
            continue
        if request.op == "Q" and request.wait:
            raise Violation("B without a bound", f"{request!r}")
        node = history.nodes.get(request.session)
        if serving is None or node is None or request.op not in "AQ":
            continue
        led = serving.led_throughout(node, request.sent_ns, request.answered_ns)
        if request.wait:
            reason = not led
        else:
            reason = (request.op == "A" and not led) or not serving.gate_was_open(
                node, request.sent_ns, request.answered_ns
            )
            # A plain try stays parked while the leader defers grants, but a key set's is refused.
            reason = reason or request.is_key_set
            reason = reason or history.may_be_paused(request.key, request.sent_ns, request.answered_ns)
        if not reason:
            raise Violation("B without a bound", f"{request!r}")


def cancelled_get_nothing(history: Observations) -> None:
    """A late copy of a request is not granted after its cancel was answered.

    A cancel on the request's own session is exempt, because no other copy can exist then.
    """
    carried: dict[int, int] = {}
    answered: dict[int, Request] = {}
    for request in history.requests:
        if request.op in "AQ":
            carried.setdefault(request.ident, request.session)
        elif (
            request.op == "C"
            and request.answer in ("R", "N")
            and carried.get(request.ident) != request.session
        ):
            answered.setdefault(request.ident, request)
    for request in history.requests:
        cancel = answered.get(request.ident)
        if cancel is None or cancel.answered_ns > request.sent_ns:
            continue
        if request.op in "AQ" and request.answer in ("A", "G"):
            if history.formed_since(request.token, cancel.sent_ns):
                continue  # The former domain may have answered, and its cancels do not carry over.
            raise Violation("a cancelled owner gets nothing", f"{request!r}")


TIMED_RULES: tuple[Callable[[Observations], None], ...] = (
    one_holder,
    waited_is_possible,
    no_early_timeout,
    not_held_is_true,
    no_waiter_is_skipped,
    leases_expire,
    check_calls,
)
RULES: tuple[Callable[[Observations], None], ...] = (
    tokens_rise,
    refusals_have_a_reason,
    releases_are_true,
    not_free_is_true,
    first_come_first_served,
    cancelled_get_nothing,
)
