"""Check what the holders believe against true time and the leader's table."""

from tests.sim.world import MS, S, Violation
from ticketing import Ticket
lazy from tests.sim.library.application import Application
lazy from tests.sim.library.calls import Call
lazy from tests.sim.library.scenario import LibraryScenario

STOPS_WITHIN_NS = 300 * MS
"""How long work may go on after its lease is lost, if it has asked to be cancelled then."""
UNOWNED_NS = 1500 * MS
"""How long a calm cluster may show a grant that is in nobody's block."""
GENTLY_UNOWNED_NS = 7 * S
"""The same in a gentle run, where a library needs 4 s to notice a dropped connection."""
AFTER_STALL_NS = 5 * S


class Holders:
    """The open blocks of all applications. The history checker later compares them with each other."""

    def __init__(self, scenario: LibraryScenario) -> None:
        self._scenario = scenario
        self._world = scenario.world
        self._history = scenario.history
        self.highest_token = 0
        self._blocks: dict[Call, None] = {}
        self._first_seen_ns: dict[int, int] = {}
        """When the leader's table first showed each fencing token."""
        self._owned_ns: dict[int, int] = {}
        """When each fencing token was last in a block."""
        self._runs: list[Call] = []
        self._unfounded = ""

    def entered(self, call: Call, ticket: Ticket) -> None:
        call.ticket = ticket
        call.token = ticket.token
        call.slots = ticket.slots
        call.from_ns = self._world.now
        call.stalled = call.began_ns < call.app.stalled_until_ns
        self._blocks[call] = None
        self._scenario.reached["grants"] += 1
        self._scenario.reached["weighted grants"] += call.weight > 1
        if call.token <= call.highest_token:
            self._scenario.fail("tokens rise", f"{call} began after {call.highest_token} was seen")
        self.highest_token = max(self.highest_token, call.token)
        for block in self._blocks:  # An overlap begins now or never, so the history misses none.
            self._observe(block)

    def leaving(self, call: Call) -> None:
        call.lost = not self._observe(call)
        self._blocks.pop(call, None)
        self._scenario.reached["lost leases"] += call.lost
        if call.lost and not call.app.closing and self._scenario.keeps_lease(call):
            self._scenario.fail("a healthy holder keeps its lease", str(call))

    def ran_once(self, call: Call, hold_ns: int) -> None:
        """Calls of `once` that begin within half of the hold must not both run."""
        if not (self._history.revoked or self._history.apart):
            for other in self._runs:
                if abs(other.began_ns - call.began_ns) < hold_ns * 499 // 1000:
                    self._scenario.fail("once runs once", f"{other} and {call}")
        self._runs.append(call)

    def forget(self, killed: Application) -> None:
        self._blocks = {call: None for call in self._blocks if call.app is not killed}

    def check(self) -> None:
        for call in self._blocks:
            if not self._observe(call) and call.stops_on_loss:
                lost_ns = max(call.from_ns, call.until_ns, call.app.stalled_until_ns)
                if self._world.now > lost_ns + STOPS_WITHIN_NS:
                    self._scenario.fail("work stops when its lease is lost", str(call))
        self._check_unowned_grants()

    def check_beliefs(self) -> None:
        """Call this after the history's check, because two holders are the worse result of a wrong belief."""
        if self._unfounded:
            raise Violation("a valid ticket has a grant", self._unfounded)

    def _observe(self, call: Call) -> bool:
        """Record and return whether the ticket says that its lease is valid."""
        self._owned_ns[call.token] = self._world.now
        if not call.ticket.conservative_remaining():
            return False
        call.until_ns = self._world.now + 1
        if not self._unfounded and call.token not in self._history.revoked and self._has_ended(call):
            self._unfounded = str(call)
        return True

    def _has_ended(self, call: Call) -> bool:
        """Return whether the leader has applied the grant, and no longer has it."""
        leader = self._scenario.leader()
        state = leader and leader.node.state
        if state is None or state.domain.label != call.ticket.domain or call.token >= state.table.next_token:
            return False
        return state.table.held.find(call.keys[0], call.token) is None

    def _check_unowned_grants(self) -> None:
        scenario, now = self._scenario, self._world.now
        leader = scenario.leader()
        if leader is None or leader.node.state is None:
            return
        alert = [app for app in scenario.running_apps() if app.stalled_until_ns < now - AFTER_STALL_NS]
        own_keys = tuple(app.own_prefix.encode() for app in alert if scenario.gentle and not scenario.healing)
        for key, grant in leader.node.state.table.held.items():
            if not key.startswith(b"app/") or b"~once" in key:  # A marker outlasts its call.
                continue
            seen_ns = self._first_seen_ns.setdefault(grant.token, now)
            unowned_ns = now - self._owned_ns.get(grant.token, seen_ns)
            in_calm = unowned_ns > UNOWNED_NS and self._was_asked_in_calm(grant.owner)
            if in_calm or (unowned_ns > GENTLY_UNOWNED_NS and key.startswith(own_keys)):
                scenario.fail("no key stays held", f"{key!r}, token {grant.token}, since {seen_ns / S:.3f}")

    def _was_asked_in_calm(self, owner: int) -> bool:
        """An earlier request can outlive its process or its connection, and still be granted."""
        return any(self._scenario.calm_since(app.waits.sent_ns.get(owner, 0)) for app in self._scenario.apps)
