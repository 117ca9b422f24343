"""The check that a call is late only by what it has met.

A waiting call is always in one `Step`, which follows from the frames on its process's sockets. A step may take the
time that design/specification.md#bounded-waits gives it. That time starts with the step, but not before the wait or
the process's latest stall has ended. The figures are the specification's, so a wrong constant in the library fails.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from enum import Enum
from typing import TYPE_CHECKING

from tests.sim.world import MS, S, World
from ticketing.protocol import frames

if TYPE_CHECKING:
    from tests.sim.library.calls import Call, Signature
    from tests.sim.library.wire import Wire

THREADS_NS = 100 * MS
"""Each step may take this much longer, for the switches between threads."""
GRACE_NS = 500 * MS
EXPLANATION_NS = 100 * MS
"""A timeout asks the leader who holds the key."""
HANDOVER_NS = 1 * S
SEARCH_NS = 3 * S + 200 * MS
"""A try-acquire's search for the leader, and the longest pause after `V`."""
REPLY_NS = 5 * S
"""The time for the reply to a try-acquire, and for all attempts of a release or cancel."""
AFTER_STALL_NS = 2 * S
"""A release or cancel whose time ran out during a stall gets this much more, for a new connection and one attempt."""
FREEZE_NS = 500 * MS
"""The library takes no shorter stall for a freeze."""
LATE_MAX_NS = 20 * S
"""No series of steps explains more, so a call that repeats them for ever fails too."""
COUNTED_NS = 200 * MS
"""A call that is this late appears in the trace and in the totals."""
GRANTS = (frames.GRANTED_WAITED, frames.PERMIT)
CONFIRMATIONS = (frames.RELEASED, frames.NOT_HELD)


class Step(Enum):
    """What a call is waiting for. Each value continues the sentence "The call ..."."""

    UNSENT = "had no session with a leader"
    SENT = "had no reply"
    BEHIND = "had no reply from a leader that served others"
    LOST = "had to cancel its request"
    REFUSED = "was refused"
    BUSY = "had to check a busy leader"
    OWN_RELEASE = "was refused during a release of its own process"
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
    lost_in_freeze: bool = False
    """The process noticed the loss of the request as soon as a freeze had ended."""
    lost_ns: int | None = None
    """When the request was lost, for as long as the call may be waiting for its cancel."""
    owner: int = 0
    wire: Wire | None = None
    """The connection of the latest request, which has that owner."""

    def cancel_due_ns(self) -> int:
        """Return until when the call may wait for the cancel of a lost request, or 0. A stall prolongs that."""
        if self.lost_ns is None:
            return 0
        due_ns = max(self.ends_ns, self.stalled_until_ns, self.lost_ns) + self.allowed_ns(Step.LOST)
        met_stall = self.lost_in_freeze or self.stalled_until_ns > self.lost_ns
        return max(due_ns, self.stalled_until_ns + AFTER_STALL_NS) if met_stall else due_ns

    def allowed_ns(self, step: Step) -> int:
        grace_ns = GRACE_NS + self.round_trip_ns
        match step:
            case Step.UNSENT:
                return SEARCH_NS if self.is_try else GRACE_NS
            case Step.SENT:
                return REPLY_NS if self.is_try else grace_ns
            case Step.BEHIND:
                return 2 * grace_ns  # The library looks once in each grace period.
            case Step.LOST:
                return HANDOVER_NS if self.is_try else grace_ns
            case Step.REFUSED:
                return EXPLANATION_NS + self.round_trip_ns
            case Step.BUSY:
                return grace_ns
            case Step.OWN_RELEASE:
                return REPLY_NS + SEARCH_NS  # The call waits for that release, and then tries once more.
            case Step.GRANTED:
                return 0


@dataclass
class Release:
    """A release, or the cancel of an unanswered request."""

    call: Call
    due_ns: int = 0
    """When the library gives up."""
    answered_ns: int | None = None
    wires: set[Wire] = field(default_factory=set)
    """The connections that have carried it."""

    @property
    def may_have_copies(self) -> bool:
        """Whether a reply may have left it open on another session, or on another thread."""
        return len(self.wires) > 1 or self.call.retried

    @property
    def open_until_ns(self) -> int:
        if self.answered_ns is None or self.may_have_copies:
            return self.due_ns
        return min(self.due_ns, self.answered_ns + THREADS_NS)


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
        self._releases: dict[int, Release] = {}
        """By fencing token or owner."""
        self.sent_ns: dict[int, int] = {}
        """When each acquire was sent, by owner."""
        self._dialled: set[str] = set()
        self._looked_up_ns = 0
        """When the latest first look-up of a name ended. A try-acquire's search starts again then."""
        self._blocked_until_ns = 0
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
        allowed_ns = 0 if has_no_excuse else wait.allowed_ns(wait.step)
        is_searching = wait.step is Step.UNSENT and wait.is_try
        since_ns = max(wait.since_ns, self._looked_up_ns) if is_searching else wait.since_ns
        due_ns = max(max(ends_ns, since_ns) + allowed_ns, wait.cancel_due_ns())
        due_ns = min(due_ns, ends_ns + LATE_MAX_NS)
        if now > due_ns + THREADS_NS:
            self._fail(
                "a wait ends on time",
                f"{wait.call} is {(now - wait.ends_ns) / S:.3f} s late. At {wait.since_ns / S:.3f} it "
                f"{wait.step.value}, which explains a wait until {due_ns / S:.3f}",
            )

    def _begin_step(self, wait: Wait, step: Step) -> None:
        self._check(wait)
        wait.step = step
        wait.since_ns = self._world.now
        # The library may ask about a refusal on any of its connections.
        wires = (wait.wire,) if step in (Step.SENT, Step.BEHIND) else (wait.wire, *self._wires)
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
        if wait.step in (Step.SENT, Step.BEHIND):
            self.releasing(wait.owner, call)
        late_ns = self._world.now - max(wait.ends_ns, wait.stalled_until_ns)
        if late_ns > COUNTED_NS:
            self._reached["late calls"] += 1
            self._world.say(call.app.name, "late", f"{call}: {late_ns // MS} ms, it {wait.step.value}")

    def releasing(self, ident: int, call: Call) -> None:
        """The library has to release this fencing token, or to cancel this owner."""
        release = self._releases.setdefault(ident, Release(call))
        release.due_ns = self._world.now + REPLY_NS + THREADS_NS

    def stalled(self, until_ns: int, *, only_the_loop: bool) -> None:
        """The process or its event loop cannot run from now on. A blocked loop excuses no blocking call."""
        now = self._world.now
        if only_the_loop:
            self._blocked_until_ns = until_ns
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
        for release in self._releases.values():
            if release.open_until_ns > now:
                release.due_ns = max(release.due_ns, until_ns + AFTER_STALL_NS + THREADS_NS)
                release.answered_ns = None  # The stall may have come before the library handled that reply.

    # --- what the sockets show

    def dialled(self, address: str) -> None:
        if address not in self._dialled:
            self.check()
            self._dialled.add(address)
            self._looked_up_ns = self._world.now

    def opened(self, wire: Wire) -> None:
        self._wires[wire] = None

    def session_opened(self, wire: Wire) -> None:
        """The library reads all its sockets before it acts, so it may ask about a fresh refusal on this session."""
        for wait in self._waits.values():
            is_fresh = self._world.now < max(wait.since_ns, wait.stalled_until_ns) + THREADS_NS
            if is_fresh and wait.step in (Step.REFUSED, Step.BUSY):
                wait.round_trip_ns = max(wait.round_trip_ns, wire.round_trip_ns)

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
        wait.lost_ns = None
        wait.is_try = is_try

    def cancel_sent(self, wire: Wire, owner: int, key: bytes) -> None:
        if owner not in self.sent_ns:  # The session closed while the request was in its output buffer.
            self.sent_ns[owner] = self._world.now
            unsent = (each for each in self._waits.values() if each.step is Step.UNSENT)
            if wait := next((each for each in unsent if key in each.call.keys), None):
                wait.owner, wait.wire, wait.lost_ns = owner, wire, wait.since_ns
        for wait in self._waits.values():
            if wait.owner == owner and wait.step is not Step.LOST:
                self._lose(wait)
        self.release_sent(wire, owner)

    def release_sent(self, wire: Wire, ident: int) -> None:
        """The library has made an attempt at a release or cancel, so no earlier reply has ended that."""
        if release := self._releases.get(ident):
            release.wires.add(wire)
            release.answered_ns = None

    def _lose(self, wait: Wait) -> None:
        self._begin_step(wait, Step.LOST)
        if wait.lost_ns is None:
            wait.lost_ns = self._world.now
            wait.lost_in_freeze = self.recent_stall_ns() >= FREEZE_NS
        self.releasing(wait.owner, wait.call)

    def reply_read(self, wire: Wire, opcode: int, ident: int) -> None:
        now = self._world.now
        # If the loop is blocked, the background thread has read this, and the loop's own attempt stays open.
        if opcode in CONFIRMATIONS and ident in self._releases and now >= self._blocked_until_ns:
            self._releases[ident].answered_ns = now
        for wait in self._waits.values():
            if wait.step is Step.LOST:
                if ident == wait.owner and opcode in CONFIRMATIONS:
                    self._begin_step(wait, Step.UNSENT)
                    # The library ignores the `N` of an attempt that it has given up.
                    if opcode == frames.RELEASED and not self._releases[ident].may_have_copies:
                        wait.lost_ns = None
            elif wait.step in (Step.SENT, Step.BEHIND) and wait.wire is wire:
                if ident == wait.owner:
                    self._begin_step(wait, self._step_after_reply(wait, opcode))
                elif self._may_be_over(wait) and not wait.is_try:
                    self._begin_step(wait, Step.BEHIND)

    def _may_be_over(self, wait: Wait) -> bool:
        """Return whether the wait is over on the fastest clock."""
        return self._world.now >= wait.call.began_ns + wait.call.wait_ns * 998 // 1000

    def _step_after_reply(self, wait: Wait, opcode: int) -> Step:
        if opcode in GRANTS:
            return Step.GRANTED
        if opcode == frames.NOT_LEADING:
            return Step.UNSENT
        if self._own_release_may_explain(wait, opcode):
            return Step.OWN_RELEASE
        if opcode == frames.BUSY and wait.is_try:
            return Step.BUSY
        if not wait.is_try and self._world.now < wait.ends_ns - THREADS_NS:
            return Step.UNSENT  # The call may ask again for the rest of its wait.
        return Step.REFUSED

    def _own_release_may_explain(self, wait: Wait, opcode: int) -> bool:
        since_ns = self.sent_ns[wait.owner]
        if opcode == frames.TIMEOUT:  # A request that has waited in the queue is refused only at the end.
            since_ns = max(
                since_ns, min(self._world.now, wait.call.began_ns + wait.call.wait_ns * 998 // 1000)
            )
        return any(
            release.open_until_ns >= since_ns
            and (opcode == frames.BUSY or not set(release.call.keys).isdisjoint(wait.call.keys))
            for release in self._releases.values()
        )
