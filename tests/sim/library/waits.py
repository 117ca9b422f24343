"""The check that a call ends on time.

Every call must meet the bound of docs/concepts/guarantees.md. That alone would hide a wait of 0.1 s that always takes
3 s, so a call in one of the common `Step`s must also keep that step's time in design/specification.md#bounded-waits.
The figures are those pages', so a wrong constant in the library fails.
"""

from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from enum import Enum

from tests.sim.world import MS, S, World
from ticketing.protocol import frames
lazy from tests.sim.library.calls import Call, Signature
lazy from tests.sim.library.wire import Wire

BOUND_NS = 6 * S
THREADS_NS = 100 * MS
"""A step may take this much longer, for the switches between threads."""
GRACE_NS = 500 * MS
EXPLANATION_NS = 100 * MS
"""A timeout asks the leader who holds the key."""
COUNTED_NS = 200 * MS
"""A call that is this late appears in the trace and in the totals."""
CONFIRMATIONS = (frames.RELEASED, frames.NOT_HELD)


class Step(Enum):
    """What a call is waiting for. Each value continues the sentence "The call ..."."""

    UNSENT = "had no session with a leader"
    SENT = "had no reply"
    BEHIND = "had no reply from a leader that served others"
    LOST = "had to cancel its request"
    REFUSED = "was refused"
    RECHECKING = "had to check a refusal"
    GRANTED = "was granted"


@dataclass(eq=False)
class Wait:
    """One call that has neither a ticket nor an error yet."""

    call: Call
    ends_ns: int
    """When the wait is over on the slowest clock."""
    is_try: bool
    step: Step = Step.UNSENT
    since_ns: int = 0
    round_trip_ns: int = 0
    """What the step may add for the network."""
    stalled_until_ns: int = 0
    looked_up_ns: int = 0
    """When a name's first look-up ended, before the call's first request."""
    owner: int = 0
    wire: Wire | None = None
    """The connection of the latest request, which has that owner."""

    @property
    def allowed_ns(self) -> int:
        """The time for the current step."""
        match self.step:
            case Step.GRANTED:
                return 0
            case Step.REFUSED if not self.stalled_until_ns:
                return EXPLANATION_NS + self.round_trip_ns
            case Step.UNSENT if not (self.is_try or self.stalled_until_ns):
                return GRACE_NS
            case Step.SENT if not self.is_try:
                return GRACE_NS + self.round_trip_ns
            case Step.LOST if not (self.is_try or self.stalled_until_ns):
                return GRACE_NS + self.round_trip_ns
            case _:
                return BOUND_NS


class Waits:
    """The waiting calls of one process."""

    def __init__(
        self,
        world: World,
        fail: Callable[[str, str], None],
        calm_since: Callable[[int], bool],
        reached: Counter[str],
    ) -> None:
        self._world = world
        self._fail = fail
        self._calm_since = calm_since
        self._reached = reached
        self._waits: dict[Signature, Wait] = {}
        self._wires: dict[Wire, None] = {}
        self._released_until_ns: dict[bytes, int] = {}
        """Until when a release or cancel of each key may be open, which no caller waits for."""
        self.sent_ns: dict[int, int] = {}
        """When each acquire was sent, by owner."""
        self._dialled: set[str] = set()
        self._stall_from_ns = self._stall_until_ns = 0
        self._stalled_again = False
        """The latest stall began just as another had ended, while the library was catching up."""

    def is_open(self, signature: Signature) -> bool:
        return signature in self._waits

    def recent_stall_ns(self) -> int:
        """Return the length of a stall that lasts or has only just ended, or 0."""
        is_recent = self._world.now < self._stall_until_ns + THREADS_NS
        return self._stall_until_ns - self._stall_from_ns if is_recent else 0

    def check(self) -> None:
        for wait in self._waits.values():
            self._check(wait)

    def _check(self, wait: Wait) -> None:
        now = self._world.now
        ends_ns = max(wait.ends_ns, wait.stalled_until_ns)
        has_no_excuse = wait.step is Step.UNSENT and self._calm_since(wait.call.began_ns)
        step_ns = max(ends_ns, wait.since_ns, wait.looked_up_ns) + (0 if has_no_excuse else wait.allowed_ns)
        due_ns = min(step_ns + THREADS_NS, max(ends_ns, wait.looked_up_ns) + BOUND_NS)
        if now > due_ns:
            self._fail(
                "a wait ends on time",
                f"{wait.call} is {(now - wait.ends_ns) / S:.3f} s late. At {wait.since_ns / S:.3f} it "
                f"{wait.step.value}, and it was due at {due_ns / S:.3f}",
            )

    def _begin_step(self, wait: Wait, step: Step) -> None:
        self._check(wait)
        wait.step = step
        wait.since_ns = self._world.now
        # The library may ask about a refusal on any of its connections.
        wires = (wait.wire,) if step is Step.SENT else (wait.wire, *self._wires)
        wait.round_trip_ns = max(wire.round_trip_ns for wire in wires)

    # --- what the application does

    def began(self, call: Call) -> None:
        if call.wait_ns is not None:
            assert not self.is_open(call.signature), call
            ends_ns = call.began_ns + call.wait_ns * 1002 // 1000
            self._waits[call.signature] = Wait(call, ends_ns, not call.wait_ns, since_ns=call.began_ns)

    def ended(self, call: Call) -> None:
        """The call has a ticket or an error. Repeating this is harmless."""
        wait = self._waits.get(call.signature)
        if wait is None or wait.call is not call:
            return
        self._check(wait)
        del self._waits[call.signature]
        if wait.step in (Step.SENT, Step.BEHIND, Step.LOST):
            self.releasing(call.keys)
        late_ns = self._world.now - max(wait.ends_ns, wait.stalled_until_ns)
        if late_ns > COUNTED_NS:
            self._reached["late calls"] += 1
            self._world.say(call.app.name, "late", f"{call}: {late_ns // MS} ms, it {wait.step.value}")

    def releasing(self, keys: Iterable[bytes]) -> None:
        """The library has to release these keys, or to cancel a request for them."""
        self._released_until_ns.update(dict.fromkeys(keys, self._world.now + BOUND_NS))

    def stalled(self, until_ns: int, *, only_the_loop: bool) -> None:
        """The process or its event loop cannot run from now on. A blocked loop excuses no blocking call."""
        now = self._world.now
        if not self.recent_stall_ns():
            self._stall_from_ns, self._stalled_again = now, False
        elif now >= self._stall_until_ns:
            self._stalled_again = True
        self._stall_until_ns = max(self._stall_until_ns, until_ns)
        for wait in self._waits.values():
            if not (only_the_loop and wait.call.blocking) and until_ns > wait.stalled_until_ns:
                self._check(wait)
                if wait.wire is None:  # The library may not have read the clock for its deadline yet.
                    wait.ends_ns += until_ns - max(now, wait.stalled_until_ns)
                wait.stalled_until_ns = until_ns
        for key, open_until_ns in self._released_until_ns.items():
            if open_until_ns > now:
                self._released_until_ns[key] = max(open_until_ns, until_ns + BOUND_NS)

    # --- what the sockets show

    def dialled(self, address: str) -> None:
        if address not in self._dialled:
            self.check()
            self._dialled.add(address)
            for wait in self._waits.values():
                if wait.is_try and wait.wire is None:
                    wait.looked_up_ns = self._world.now

    def opened(self, wire: Wire) -> None:
        self._wires[wire] = None

    def closed(self, wire: Wire) -> None:
        self._wires.pop(wire, None)
        for wait in self._waits.values():
            # A thread may have read the reply on a direct connection just as the loop gave that connection up.
            if wait.wire is wire and wait.step in (Step.SENT, Step.BEHIND, Step.GRANTED):
                self._lose(wait)

    def acquire_sent(self, wire: Wire, owner: int, signature: Signature, *, is_try: bool) -> None:
        self.sent_ns[owner] = self._world.now
        if (wait := self._waits.get(signature)) is None:
            return
        # No program can prevent a stall between its look at the connection and its write. A call that has waited
        # through a freeze may also use a session whose first line did.
        if wire.is_stale and not (wait.stalled_until_ns or self._stalled_again):
            self._fail("no acquire on a session in doubt", f"{wait.call}, on {wire.label}")
        wait.owner = owner
        wait.wire = wire
        self._begin_step(wait, Step.SENT)
        wait.is_try = is_try

    def cancel_sent(self, wire: Wire, owner: int, key: bytes) -> None:
        if owner not in self.sent_ns:  # The session closed while the request was in its output buffer.
            self.sent_ns[owner] = self._world.now
            unsent = (each for each in self._waits.values() if each.step is Step.UNSENT)
            if wait := next((each for each in unsent if key in each.call.keys), None):
                wait.owner, wait.wire = owner, wire
        for wait in self._waits.values():
            if wait.owner == owner and wait.step is not Step.LOST:
                self._lose(wait)

    def _lose(self, wait: Wait) -> None:
        self._begin_step(wait, Step.LOST)
        self.releasing(wait.call.keys)

    def reply_read(self, wire: Wire, opcode: int, ident: int) -> None:
        for wait in self._waits.values():
            if wait.step is Step.LOST:
                if ident == wait.owner and opcode in CONFIRMATIONS:
                    self._begin_step(wait, Step.LOST)  # The next request gets a grace period of its own.
            elif wait.step in (Step.SENT, Step.BEHIND) and wait.wire is wire:
                if ident == wait.owner:
                    self._begin_step(wait, self._step_after_reply(wait, opcode))
                elif self._may_be_over(wait):
                    self._begin_step(wait, Step.BEHIND)

    def _may_be_over(self, wait: Wait) -> bool:
        """Return whether the wait is over on the fastest clock."""
        return self._world.now >= wait.call.began_ns + wait.call.wait_ns * 998 // 1000

    def _step_after_reply(self, wait: Wait, opcode: int) -> Step:
        if opcode in frames.GRANT_HEADERS:
            return Step.GRANTED
        if opcode == frames.NOT_LEADING:
            return Step.UNSENT
        released_ns = max(self._released_until_ns.get(key, 0) for key in wait.call.keys)
        if opcode == frames.BUSY or released_ns > self.sent_ns[wait.owner]:
            return Step.RECHECKING
        if not wait.is_try and self._world.now < wait.ends_ns - THREADS_NS:
            return Step.UNSENT  # The call may ask again for the rest of its wait.
        return Step.REFUSED
