"""The recorded history: requests, holds, and the facts that the harness adds."""

from collections.abc import Callable
from dataclasses import dataclass

from tests.sim.history.calls import Call
from tests.sim.history.serving import Serving
from tests.sim.world import S
from ticketing.protocol.frames import ownerless_key
lazy from ticketing.server.locks.controls import Controls

SURE = 998
"""Thousandths of a duration that have certainly passed once a node's clock shows all of it."""

LOST = "lost"
"""Recorded as the answer when the session closed first."""


class Request:
    """One client request and its outcome."""

    __slots__ = (
        "answer",
        "answered_ns",
        "clock_ns",
        "first_ns",
        "ident",
        "key",
        "lease",
        "op",
        "order",
        "sent_ns",
        "session",
        "token",
        "wait",
        "waited_ms",
    )

    def __init__(
        self, op: str, key: bytes, ident: int, session: int, sent_ns: int, *, wait: int = 0, lease: int = 0
    ) -> None:
        self.op = op
        """`A`, `Q`, `R`, `X` or `C`."""
        self.key = key
        self.ident = ident
        """The owner of an `A`, `Q` or `C`, the token of an `R` or `X`."""
        self.session = session
        self.sent_ns = sent_ns
        self.first_ns = sent_ns
        """The send time of the original, if this is a resend."""
        self.order = -1
        """The position in the history, which is the sending order within a session."""
        self.wait = wait
        self.lease = lease
        self.clock_ns = 0
        """The client's own clock just before sending."""
        self.answer: str | None = None
        self.answered_ns = 0
        self.token = 0
        self.waited_ms = 0

    @property
    def is_key_set(self) -> bool:
        """Whether this is an `A` with two readings, which a node treats as a set of both keys."""
        return self.op == "A" and bool(ownerless_key(self.ident, self.key))

    def __repr__(self) -> str:
        ident = f"{self.ident}" if self.op in "RX" else f"{self.ident:x}"
        asked = f"{self.op} {self.key.decode()} {ident}"
        if self.op in "AQ":
            asked += f" wait={self.wait}"
        if self.op in "AQX":
            asked += f" lease={self.lease}"
        asked += f" session={self.session} sent={self.sent_ns / S:.6f}"
        if self.answer is None:
            return asked
        return f"{asked} -> {self.answer} {self.token or ''} at {self.answered_ns / S:.6f}"


class Hold:
    """One grant as its holder sees it."""

    __slots__ = ("from_ns", "key", "released_ns", "request", "token", "until_ns")

    def __init__(self, request: Request, token: int, from_ns: int, until_ns: int) -> None:
        self.request = request
        self.key = request.key
        self.token = token
        self.from_ns = from_ns
        self.until_ns = until_ns
        """The conservative lease end in true time, including extensions."""
        self.released_ns: int | None = None
        """When its release, or the cancel of its owner, was invoked."""

    @property
    def end_ns(self) -> int:
        """The end of the time in which the holder could rely on the lock."""
        return self.until_ns if self.released_ns is None else min(self.until_ns, self.released_ns)

    def __repr__(self) -> str:
        released = "" if self.released_ns is None else f" released {self.released_ns / S:.6f}"
        return (
            f"token {self.token} of {self.key.decode()} {self.from_ns / S:.6f}..{self.until_ns / S:.6f}{released}"
            f" by {self.request!r}"
        )


def pauses(controls: Controls, key: bytes) -> bool:
    """Return whether an operator's pause covers a key."""
    name = key.decode(errors="replace")
    return name in controls.keys or name.startswith(tuple(controls.prefixes))


@dataclass
class ControlPeriod:
    """A time in which some leader had these controls in force."""

    controls: Controls
    from_ns: int
    to_ns: int


class Observations:
    """Everything that the clients of one run observed."""

    def __init__(self) -> None:
        self.requests: list[Request] = []
        self.holds: list[Hold] = []
        self.calls: list[Call] = []
        """`lock()` calls, which use other keys than `requests`."""
        self.ended_sessions: dict[int, int] = {}
        """When the client saw each session close."""
        self.nodes: dict[int, str] = {}
        """The node address of each session, if known."""
        self.read_upto: dict[int, list[tuple[int, int]]] = {}
        """By session: (time, order) pairs. By that time the node had read all requests up to that order."""
        self.bounds_are_wide = True
        """The clients cannot reach any of the nodes' capacity limits."""
        self.stale_ns = 2 * S
        """How long a deposed leader can still report a key as taken. `T` promises only that nothing was acquired."""
        self.may_be_skipped: Callable[[Hold], bool] = lambda _hold: False
        """Whether the leader may have skipped this grant's waiter, so that other sessions could pass it."""
        self.snapshot_ns = 0
        """The longest snapshot transfer. Leases restored from a snapshot can last this much longer."""
        self.underway_ns = 0
        """How long after sending an unanswered request can still reach a node."""
        self.serving: Serving | None = None
        """The periods in which each node was the serving leader, if known."""
        self.domains: list[tuple[int, int]] = []
        """(first fencing token, bootstrap time) of each domain, in order."""
        self.apart = False
        """A new domain skipped the wait for old leases, so mutual exclusion holds only within each domain."""
        self.revoked: dict[int, int] = {}
        """When an operator began to revoke each fencing token."""
        self.controls: list[ControlPeriod] = []
        """Empty in a run without controls."""
        self.pooled: set[int] = set()
        """The owners that were granted permits of a pool."""
        self.on_cancel_answered: Callable[[int, bytes], None] = lambda _owner, _key: None
        """Called when a client reads the answer to a `C`."""

    def add(self, request: Request) -> None:
        """Record a request. Requests of one session must be added in sending order."""
        request.order = len(self.requests)
        self.requests.append(request)

    def was_read(self, request: Request, at_ns: int) -> None:
        """Record that a reply proves the request was read. A later request in the same write may not have been."""
        self.read_upto.setdefault(request.session, []).append((at_ns, request.order))

    def end_ns(self, hold: Hold) -> int:
        """Return the end of a hold, taking revocation into account."""
        return min(hold.end_ns, self.revoked.get(hold.token, hold.end_ns))

    def formed_after(self, token: int) -> int | None:
        """Return when the domain that followed this fencing token's domain was formed."""
        return next((formed_ns for first_token, formed_ns in self.domains if first_token > token), None)

    def formed_since(self, token: int, since_ns: int) -> bool:
        """Return whether this fencing token's domain was formed after that time."""
        return any(first_token <= token and since_ns < formed_ns for first_token, formed_ns in self.domains)

    def _controls_between(self, from_ns: int, to_ns: int) -> list[Controls]:
        return [each.controls for each in self.controls if each.from_ns <= to_ns and from_ns <= each.to_ns]

    def may_be_paused(self, key: bytes, from_ns: int, to_ns: int) -> bool:
        """Return whether some leader had an operator's pause of this key at some time in an interval."""
        return any(pauses(controls, key) for controls in self._controls_between(from_ns, to_ns))

    def pool_limits(self, name: bytes, from_ns: int, to_ns: int) -> set[int | None]:
        """Return the limits that leaders had for a pool in an interval. None stands for a leader without the pool."""
        pools = (controls.pools.get(name.decode()) for controls in self._controls_between(from_ns, to_ns))
        return {pool and pool.limit for pool in pools}

    def may_have_held(self, request: Request, from_ns: int, to_ns: int) -> bool:
        """Return whether the key was unheld long enough for this request's whole lease to pass unseen.

        A grant that expires before its reply is written is answered with `T`.
        """
        lease_ns = request.lease * S * SURE // 1000
        free_ns = from_ns
        if to_ns - from_ns < lease_ns:
            return False
        for hold in sorted(self._holds_of(request.key), key=lambda hold: hold.from_ns):
            end_ns = min(self.end_ns(hold), to_ns)
            if hold.request is request or end_ns <= max(hold.from_ns, free_ns):
                continue
            if hold.from_ns - free_ns >= lease_ns:
                return True
            free_ns = end_ns
        return to_ns - free_ns >= lease_ns

    def _holds_of(self, key: bytes) -> list[Hold]:
        return [hold for hold in self.holds if hold.key == key]

    def of_key(self) -> dict[bytes, list[Hold]]:
        """The holds of each key in token order."""
        keys: dict[bytes, list[Hold]] = {}
        for hold in sorted(self.holds, key=lambda hold: hold.token):
            keys.setdefault(hold.key, []).append(hold)
        return keys


def first_cancels(history: Observations) -> dict[tuple[int, bytes], int]:
    """When each (owner, key) was first cancelled."""
    found: dict[tuple[int, bytes], int] = {}
    for request in history.requests:
        if request.op == "C":
            found.setdefault((request.ident, request.key), request.sent_ns)
    return found
