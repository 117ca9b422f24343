"""An operator who changes pools and pauses at any moment, and the faults that are aimed at those changes."""

from collections.abc import Callable, Sequence

from tests.sim.invariants.controls import SLOTS, ControlChecks
from tests.sim.shell import SimLink
from tests.sim.world import MS, S, Violation
from ticketing.protocol.reports.controls import Action, Change
from ticketing.server.node.errors import CannotError
lazy from tests.sim.process import Process
lazy from tests.sim.scenario import Scenario

POOL = "pool"
PAUSED = (
    *((key, False) for key in (POOL, "seat-0", "seat-1", "seat-3", "key-0", "key-1")),
    *((prefix, True) for prefix in ("seat-", "se", "key-", "key-1")),
)
"""The clients' keys and prefixes, each with whether it is a prefix."""
SPARE_POOL = "spare"
SPARE_PAUSED = (("spare-1", False), ("spare-", True))
"""No client uses the spare names, so their controls can stay while a run requires progress."""
CONFIRMED_WITHIN_NS = 30 * S
REPEAT_NS = 500 * MS


class ControlOperator:
    """Sends each command to a node that takes itself for the leader, which may be a deposed one."""

    def __init__(self, scenario: Scenario, checks: ControlChecks) -> None:
        self._scenario, self._checks = scenario, checks
        self._world, self._rng = scenario.world, scenario.world.rng
        self.only_spares = False
        self.every_ns = self._rng.choice((60, 200, 400)) * MS
        """The mean time between two commands."""
        self.aimed = self._rng.choice((0.0, 0.2, 0.5))
        """The share of the commands that get a fault of their own."""
        self._pause_share = self._rng.choice((0.1, 0.4, 0.8))
        self._world.after(MS, self._act)

    def _act(self) -> None:
        self._world.after(1 + int(self._rng.expovariate(1) * self.every_ns), self._act)
        leaders = [process for process in self._scenario.running() if process.node.lead is not None]
        if leaders:
            leader = self._rng.choice(leaders)
            aims = not self._scenario.healing and self._world.chance(self.aimed)
            self._send(leader, self._draw(leader), self._aim_at(leader) if aims else lambda: None)

    def _draw(self, leader: Process) -> Change:
        rng, controls = self._rng, leader.node.local.controls.controls
        spare = self.only_spares or self._world.chance(0.1)
        if self._world.chance(self._pause_share):
            subjects = SPARE_PAUSED if spare else PAUSED
            paused = [
                (key, prefix) for key, prefix in subjects if key in (controls.keys, controls.prefixes)[prefix]
            ]
            if self._world.chance(0.3 * len(paused) + 0.05):
                key, prefix = rng.choice(paused or subjects)
                return Change(Action.RESUME, key, prefix=prefix)
            key, prefix = rng.choice(subjects)
            return Change(
                Action.PAUSE, key, "an incident", prefix, for_s=rng.choice((None, None, 0.2, 1, 60))
            )
        name = SPARE_POOL if spare else POOL
        pool = controls.pools.get(name)
        action = rng.choices((Action.SET, Action.DISABLE, Action.ENABLE, Action.REMOVE), (4, 3, 3, 1))[0]
        if pool is None or action is Action.SET:
            return Change(Action.SET, name, limit=rng.choice((1, 2, 3, 4, 4, 6, 6, 8)))
        if action is Action.REMOVE:
            return Change(action, name)
        slots = list(pool.disabled) if action is Action.ENABLE else SLOTS[: pool.limit]
        return Change(action, name, "a broken fan", slot=rng.choice(slots or SLOTS))

    def _send(self, process: Process, change: Change, on_confirmed: Callable[[], None]) -> None:
        def act() -> None:
            def finished(outcome: object) -> None:
                self._world.say("operator", "confirmed" if outcome else "outcome unknown", str(change))
                if outcome is not None:
                    self._checks.confirm(process, command)
                    on_confirmed()

            # The admin API closes before a process saves its state.
            if process.shell.stopped or lifted != self.only_spares:
                return
            try:
                process.node.controls.change(change, "somebody", finished)
            except CannotError as error:
                self._world.say("operator", "change refused", f"at {process.name}: {change}: {error}")
                return
            self._world.say("operator", "change", f"at {process.name}: {change}")
            command = self._checks.accepted(process, change)

        lifted = self.only_spares  # A command that has waited in a paused process must not undo `lift`.
        process.call(act)

    # --- aimed faults

    def _aim_at(self, leader: Process) -> Callable[[], None]:
        """Keep the next change from one follower, and return what makes that follower the leader afterwards."""
        scenario, rng = self._scenario, self._rng
        followers = [process for process in scenario.running() if process is not leader]
        if not followers:
            return lambda: None
        stale, for_ns = rng.choice(followers), rng.choice((30, 100, 300)) * MS
        fills = self._world.chance(0.5)
        self._world.say("network", "links are full" if fills else "links break", f"to {stale.name}")
        for end in scenario.network.ends_of(stale):
            if isinstance(end.io, SimLink) and end.io.inbound and end.other and end.other.io:
                if fills:
                    end.other.io.full_until_ns = self._world.now + for_ns
                else:
                    scenario.network.break_connection(end, silently=False)

        def transfer() -> None:
            if not scenario.healing:
                name = stale.node.local.spec.name
                scenario.operator.command(leader, "transfer", lambda operations: operations.transfer(name))

        return lambda: self._world.after(for_ns, transfer)

    # --- commands that must succeed

    def require(self, changes: Sequence[Change]) -> None:
        """Repeat the changes at a healed cluster until it has confirmed each."""
        world, unconfirmed = self._world, dict.fromkeys(changes)
        until_ns = (
            world.now + CONFIRMED_WITHIN_NS + len(self._scenario.machines) * self._scenario.swarm.snapshot_ns
        )
        while unconfirmed and world.now < until_ns:
            if (leader := self._scenario.leader()) is not None:
                for change in list(unconfirmed):
                    self._send(leader, change, lambda change=change: unconfirmed.pop(change, None))
            self._scenario.until(lambda: not unconfirmed, REPEAT_NS)
        if unconfirmed:
            raise Violation("a healed cluster takes changes", f"{list(unconfirmed)}")

    def lift(self) -> None:
        """Lift every control that a client could meet, and leave the spare ones."""
        self.only_spares, self.every_ns = True, S
        resumes = [Change(Action.RESUME, key, prefix=prefix) for key, prefix in PAUSED]
        self.require([*resumes, Change(Action.REMOVE, POOL)])
