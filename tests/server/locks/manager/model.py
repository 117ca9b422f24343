"""A naive reference model of the lock manager. It uses plain lists and re-examines everything after each step."""

from dataclasses import dataclass, field
from typing import Any

from tests.server.locks.manager.harness import FIRST_TOKEN, MS, Client, S

Received = tuple[str, str, int, bytes]
"""Client, letter, owner or token, key."""


@dataclass(eq=False)
class Acquire:
    session: Client
    op: str
    wait: int
    lease: int
    owner: int
    key: bytes
    read_ns: int
    postponed: bool = False

    @property
    def due_ns(self) -> int:
        return self.read_ns + self.wait * S if self.wait else 1 << 62


@dataclass(eq=False)
class Request:
    kind: str
    session: Client
    number: int
    key: bytes
    lease: int = 0
    found: bool = False


@dataclass(eq=False)
class Command:
    kind: str
    key: bytes = b""
    expect: int = 0
    next: Acquire | None = None
    renewal: int = -1
    lease: int = 0
    request: Request | None = None
    requests: list[Request] = field(default_factory=list)
    joined: list[Request] = field(default_factory=list)
    taken_ns: int = -1

    def __post_init__(self) -> None:
        # A take-over changes who gets the reply, but not the proposed command.
        self.proposed = self.next

    def fields(self) -> tuple[Any, ...]:
        """Return the proposed command in comparable form."""
        if self.kind == "cancel":
            return ("cancel", tuple(dict.fromkeys(request.number for request in self.requests)))
        if self.kind == "extend":
            return ("extend", self.key, self.expect, self.lease)
        after = self.proposed
        next_one = (after.owner, after.lease, after.session.name) if after is not None else (0, 0, "")
        return ("change", self.key, self.expect, *next_one, self.renewal)


@dataclass(eq=False)
class Holder:
    token: int
    owner: int
    lease: int
    stamp_ns: int
    session: Client
    renewal: int = 0
    delivered: bool = False
    """The reply with this token was handed to the transport."""


class Model:
    def __init__(self) -> None:
        self.now = 0
        self.gate = True
        self.budget = "full"
        """`full`, `ends` (the reserve alone) or `none`."""
        self.next_token = FIRST_TOKEN
        self.held: dict[bytes, Holder] = {}
        self.ring: list[int] = []
        self.waiting: list[Acquire] = []
        self.flights: dict[bytes, Command] = {}
        self.followed: list[Command] = []
        """Ends in flight that have the next grant behind them."""
        self.postponed: list[tuple[Acquire, int]] = []
        self.backlog: list[Request] = []
        self.pending: list[Command] = []
        self.cancels: list[Request] = []
        self.deferred_cancels: list[Request] = []
        self.log: list[list[Command]] = []
        self.barrier_next: list[Request] = []
        self.barriers: list[list[Request]] = []
        self.received: list[Received] = []
        self.emitted: list[tuple[Any, ...]] = []

    # --- terms of the specification

    def reply(self, session: Client, letter: str, ident: int, key: bytes) -> None:
        if not session.ended:
            self.received.append((session.title, letter, ident, key))

    def cancelling(self, owner: int) -> bool:
        requests = [*self.cancels, *self.deferred_cancels]
        requests += [request for entry in self.log for command in entry for request in command.requests]
        return any(request.number == owner for request in requests)

    def live(self, acquire: Acquire) -> bool:
        return not acquire.session.ended and acquire.due_ns > self.now

    def queue(self, key: bytes) -> list[Acquire]:
        return [a for a in self.waiting if a.key == key]

    def head(self, key: bytes, *, with_try: bool = False) -> Acquire | None:
        for acquire in self.queue(key):
            if (acquire.wait or with_try) and self.live(acquire) and not self.cancelling(acquire.owner):
                return acquire
        return None

    def try_waiter(self, key: bytes) -> Acquire | None:
        return next((a for a in self.queue(key) if not a.wait and not a.session.ended), None)

    def rivals(self, key: bytes, owner: int, lease: int) -> list[Acquire]:
        return [a for a in self.queue(key) if (a.owner, a.lease) == (owner, lease) and self.live(a)]

    def undeliverable(self, key: bytes) -> bool:
        holder = self.held.get(key)
        return holder is not None and holder.session.ended and not holder.delivered

    # --- proposals

    def fits(self, *, end: bool) -> bool:
        return self.budget == "full" or (end and self.budget == "ends")

    def emit(self, command: Command) -> None:
        if command.key in self.flights:
            self.followed.append(self.flights[command.key])
        self.flights[command.key] = command
        if command.next is not None and command.next in self.waiting:
            self.waiting.remove(command.next)
        self.pending.append(command)
        self.emitted.append(command.fields())

    def end(self, key: bytes, request: Request | None, renewal: int = -1) -> bool:
        if not self.fits(end=True):
            return False
        after = self.head(key) if self.gate else None
        self.emit(Command("change", key, self.held[key].token, after, renewal, request=request))
        return True

    # --- scheduling

    def settle(self, key: bytes) -> None:
        if key not in self.flights:
            self.settle_idle(key)
        flight = self.flights.get(key)
        ending = flight is not None and flight.kind == "change" and flight.next is None
        if ending and not any(request.key == key for request in self.backlog):
            self.grant_next(key)

    def grant_next(self, key: bytes) -> None:
        after = self.try_waiter(key)
        if after is None or self.cancelling(after.owner):
            after = self.head(key)
        if after is not None and self.gate and self.fits(end=False):
            self.emit(Command("change", key, 0, after))

    def settle_idle(self, key: bytes) -> None:
        while key not in self.flights:
            holder = self.held.get(key)
            if self.undeliverable(key):
                if not self.end(key, None):
                    break
                continue
            request = next((request for request in self.backlog if request.key == key), None)
            if request is not None:
                if not self.answer(request):
                    break
                self.backlog.remove(request)
                continue
            if holder is None:
                self.grant_next(key)
            break
        for acquire in self.queue(key):
            if not acquire.wait:
                if key in self.flights or key in self.held:
                    self.waiting.remove(acquire)
                    self.reply(acquire.session, "T", acquire.owner, key)
                elif not self.gate:
                    self.waiting.remove(acquire)
                    self.reply(acquire.session, "B", acquire.owner, key)

    def answer(self, request: Request) -> bool:
        holder = self.held.get(request.key)
        if request.kind == "cancel":
            if holder is not None and holder.owner == request.number:
                return self.end(request.key, request)
            self.reply(request.session, "R" if request.found else "N", request.number, request.key)
        elif request.kind == "extend" and request.session.ended:
            return self.fits(end=True)
        elif holder is None or holder.token != request.number:
            self.barrier_next.append(request)
        elif request.kind == "release":
            return self.end(request.key, request)
        else:
            if not self.fits(end=True):
                return False
            joined = self.extensions(request.key, holder)
            lease = max(holder.lease, *(other.lease for other in joined))
            self.emit(Command("extend", request.key, holder.token, lease=lease, joined=joined))
            self.backlog = [other for other in self.backlog if other is request or other not in joined]
        return True

    def extensions(self, key: bytes, holder: Holder) -> list[Request]:
        """Return the extensions that precede the first request that may end the grant."""
        found = []
        for request in self.backlog:
            if request.key != key:
                continue
            if request.number == (holder.owner if request.kind == "cancel" else holder.token):
                if request.kind != "extend":
                    break
                if not request.session.ended:
                    found.append(request)
        return found

    def sweep(self) -> None:
        """Handle timeouts, expiries and all deferred work."""
        for acquire in list(self.waiting):
            if acquire.session.ended:
                self.waiting.remove(acquire)
            elif acquire.due_ns <= self.now:
                self.waiting.remove(acquire)
                self.reply(acquire.session, "T", acquire.owner, acquire.key)
        if self.fits(end=True):
            self.cancels += self.deferred_cancels
            self.deferred_cancels = []
        keys = (
            {a.key: None for a in self.waiting}
            | {a.key: None for a in self.backlog}
            | dict.fromkeys(self.held)
        )
        for key in keys:
            self.settle(key)
        self.admit_postponed()
        for key, holder in list(self.held.items()):
            if key not in self.flights and self.now >= holder.stamp_ns + holder.lease * S:
                self.end(key, None, holder.renewal)
                self.settle(key)

    def admit_postponed(self) -> None:
        for acquire, token in list(self.postponed):
            if token not in acquire.session.releases:
                self.postponed.remove((acquire, token))
                if not acquire.session.ended:
                    self.acquire(acquire)
                    self.settle(acquire.key)

    # --- requests

    def acquire(self, acquire: Acquire) -> None:
        key, owner = acquire.key, acquire.owner
        flight, holder = self.flights.get(key), self.held.get(key)
        if owner in self.ring or self.cancelling(owner):
            self.reply(acquire.session, "T", owner, key)
            return
        older = flight.next if flight is not None else None
        if older is not None and older.session.ended and (older.owner, older.lease) == (owner, acquire.lease):
            assert flight is not None
            flight.next = acquire
            return
        if acquire.wait:
            self.waiting.append(acquire)
        elif flight is not None:
            ending = flight.kind == "change" and flight.next is None
            if ending and self.try_waiter(key) is None and self.head(key) is None:
                self.waiting.append(acquire)
            else:
                self.refuse_try(acquire)
        elif holder is not None or self.try_waiter(key) is not None or self.head(key) is not None:
            self.refuse_try(acquire)
        elif self.gate:
            self.waiting.append(acquire)
        else:
            self.reply(acquire.session, "B", owner, key)

    def refuse_try(self, acquire: Acquire) -> None:
        holder = self.held.get(acquire.key)
        repeated = acquire.postponed or any(other.owner == acquire.owner for other, _ in self.postponed)
        if holder is not None and holder.token in acquire.session.releases and not repeated:
            acquire.postponed = True
            self.postponed.append((acquire, holder.token))
        else:
            self.reply(acquire.session, "T", acquire.owner, acquire.key)

    def answered(self, request: Request, letter: str) -> None:
        if request.kind == "release":
            request.session.releases.pop(request.number, None)
        self.reply(request.session, letter, request.number, request.key)

    def release(self, session: Client, token: int, key: bytes) -> None:
        session.releases[token] = None
        self.backlog.append(Request("release", session, token, key))

    def extend(self, session: Client, token: int, lease: int, key: bytes) -> None:
        self.backlog.append(Request("extend", session, token, key, lease))

    def cancel(self, session: Client, owner: int, key: bytes) -> None:
        for acquire, token in list(self.postponed):
            if acquire.owner == owner:
                self.postponed.remove((acquire, token))
                self.reply(acquire.session, "T", owner, acquire.key)
        mine = [a for a in self.waiting if a.owner == owner]
        flight, holder = self.flights.get(key), self.held.get(key)
        if (
            len(mine) == 1
            and mine[0].session is session
            and mine[0].key == key
            and not self.cancelling(owner)
            and not (flight is not None and flight.next is not None and flight.next.owner == owner)
            and not (holder is not None and holder.owner == owner)
        ):
            self.waiting.remove(mine[0])
            self.reply(session, "R", owner, key)
            return
        request = Request("cancel", session, owner, key)
        # A cancel whose owner is already in this batch needs no budget.
        duplicate = not self.deferred_cancels and any(other.number == owner for other in self.cancels)
        (self.cancels if duplicate or self.fits(end=True) else self.deferred_cancels).append(request)

    def session_ended(self, session: Client) -> None:
        session.ended = True
        for key, flight in self.flights.items():
            older = flight.next
            if older is not None and older.session.ended:
                for rival in self.rivals(key, older.owner, older.lease):
                    if not self.cancelling(rival.owner):
                        self.waiting.remove(rival)
                        flight.next = rival
                        break

    # --- the node's part

    def propose(self) -> None:
        if self.cancels:
            command = Command("cancel", requests=self.cancels)
            self.cancels = []
            self.pending.append(command)
            self.emitted.append(command.fields())
        for command in self.pending:
            command.taken_ns = self.now
        if self.pending:
            self.log.append(self.pending)
        self.pending = []

    def commit(self) -> None:
        entry = self.log.pop(0)
        for command in entry:
            if command.kind == "cancel":
                self.ring += [request.number for request in command.requests]
            else:
                if command in self.followed:
                    self.followed.remove(command)
                else:
                    del self.flights[command.key]
                (self.change_owner if command.kind == "change" else self.extended)(command)
        for command in entry:
            if command.kind == "cancel":
                self.cancelled(command.requests)

    def change_owner(self, command: Command) -> None:
        key, after, request = command.key, command.next, command.request
        holder = self.held.pop(key, None)
        assert (holder.token if holder is not None else 0) == command.expect, (
            "every proposed command must take effect"
        )
        if after is not None:
            token = self.next_token
            self.next_token += 1
            self.held[key] = Holder(token, after.owner, after.lease, self.now, after.session)
            waited_ms = max(0, command.taken_ns - after.read_ns) // MS
            letter = f"A{token}" if after.op == "A" else f"G{token}/{waited_ms}"
            self.reply(after.session, letter, after.owner, key)
        if request is not None:
            self.answered(request, "R")

    def extended(self, command: Command) -> None:
        holder = self.held[command.key]
        holder.renewal += 1
        holder.lease = max(holder.lease, command.lease)
        holder.stamp_ns = self.now
        for request in command.joined:
            self.reply(request.session, "X", request.number, command.key)

    def cancelled(self, requests: list[Request]) -> None:
        gone = [a for a in self.waiting if any(a.owner == request.number for request in requests)]
        for acquire in gone:
            self.waiting.remove(acquire)
            self.reply(acquire.session, "T", acquire.owner, acquire.key)
        for request in requests:
            request.found = any((a.owner, a.key) == (request.number, request.key) for a in gone)
            self.backlog.append(request)

    def write(self) -> None:
        for holder in self.held.values():
            if not holder.session.ended:
                holder.delivered = True

    def barrier_begun(self) -> None:
        self.barriers.append(self.barrier_next)
        self.barrier_next = []

    def barrier_passed(self) -> None:
        while self.barriers[0]:
            request = self.barriers[0].pop(0)
            holder = self.held.get(request.key)
            if holder is not None and holder.token == request.number:
                self.backlog.append(request)
            else:
                self.answered(request, "N")
            self.settle(request.key)
        self.barriers.pop(0)

    def step_down(self) -> list[str]:
        """Return the sorted titles of the sessions with unanswerable requests."""
        lost = [f.next.session for f in self.flights.values() if f.next is not None and f.taken_ns >= 0]
        requests = [f.request for f in (*self.flights.values(), *self.followed) if f.request is not None]
        requests += [*self.backlog, *self.cancels, *self.deferred_cancels, *self.barrier_next]
        requests += [request for entry in self.log for command in entry for request in command.requests]
        requests += [request for requests in self.barriers for request in requests]
        lost += [request.session for request in requests]
        untaken = [f.next for f in self.flights.values() if f.next is not None and f.taken_ns < 0]
        for acquire in [*self.waiting, *untaken, *(acquire for acquire, _ in self.postponed)]:
            self.reply(acquire.session, "B" if acquire.op == "A" else "V", acquire.owner, acquire.key)
        return sorted({session.title for session in lost if not session.ended})
