"""Check the leaders and their grants against the operator's commands. See design/controls.md.

The model has one value for each *subject*: a pause, a pool's limit, or a slot. A command whose outcome is unknown may
or may not have taken effect, so a subject can have several possible values. A check fails if none of them fits.
"""

from bisect import insort
from collections.abc import Iterable
from dataclasses import dataclass

from tests.sim.history.observations import ControlPeriod
from tests.sim.quorum import majority
from tests.sim.world import MS, Violation
from ticketing.common.units import NEVER_NS
from ticketing.protocol.fields import SHARED
from ticketing.protocol.releases import FINISHED
from ticketing.protocol.reports.controls import Action, Change
from ticketing.server.locks.change import ChangeOwner
from ticketing.server.locks.codec import decode_commands
from ticketing.server.locks.commands import Grant, GrantPooled, Revoke
from ticketing.server.locks.controls import Controls
from ticketing.server.node.clock.samples import SAMPLE_VALID_NS
from ticketing.server.raft.entry import Entry
from ticketing.server.raft.types import EntryKind
lazy from tests.sim.process import Process
lazy from tests.sim.scenario import Scenario

SLOTS = range(6)
"""The slots that the operator disables."""
KEY, PREFIX, LIMIT = "key", "prefix", "limit"

type Subject = tuple[str | int, str]
"""`KEY`, `PREFIX`, `LIMIT` or a slot, and then a name."""
type Value = int | None
"""A pause's `until_ms`, a pool's limit, or True for a disabled slot. None means that there is no such control."""
type Position = tuple[int, int, int]
"""A domain's first fencing token, a term and a log index."""


@dataclass(eq=False)
class Command:
    """A change that a leader has accepted."""

    change: Change
    position: Position
    """Of the leader's last entry. The change applies to every later entry."""
    version: tuple[int, int, int]
    values: dict[Subject, Value]
    at_ns: int
    confirmed: bool = False


class ControlChecks:
    """The model of one run, and its checks."""

    def __init__(self, scenario: Scenario) -> None:
        self._scenario = scenario
        self._world, self._history = scenario.world, scenario.history
        self.confirmed = 0
        self._commands: dict[Subject, list[Command]] = {}
        """In the order of their versions."""
        self._seen: dict[Process, tuple[object, ControlPeriod]] = {}
        """For each leader: its term's state, and the controls that it had at the last look."""
        self._looked_ns: dict[Process, int] = {}
        self._domains: set[int] = set()
        self._applied: set[Position] = set()
        self._outdated: set[Position] = set()
        """The entries of a deposed leader that already had its successor's controls."""

    # --- the operator's commands

    def accepted(self, process: Process, change: Change) -> Command:
        """Record a change, just after a leader has accepted it."""
        node = process.node
        position = node.state.domain.first_token, node.raft.term, node.raft.last_index
        values = _values_after(change, process.clock.wall_ns() // MS)
        command = Command(change, position, node.local.controls.version, values, self._world.now)
        for subject in values:
            insort(self._commands.setdefault(subject, []), command, key=lambda each: each.version)
        self.look_at(process)
        return command

    def confirm(self, process: Process, command: Command) -> None:
        """Check a change that the leader has just confirmed."""
        node = process.node
        stored = {
            member
            for member, other in self._scenario.invariants.processes.items()
            if other.shell.disk.newest_controls >= command.version
        }
        if not majority(stored.__contains__, node.raft.configuration):
            raise Violation("a majority stores a confirmed change", f"{process.name}: {command} on {stored}")
        if node.state.applied_index < command.position[2]:
            raise Violation("no grant is in flight behind a confirmed change", f"{process.name}: {command}")
        command.confirmed = True
        self.confirmed += 1

    def _possible(self, subject: Subject, position: Position) -> set[Value]:
        """Return the values that the leader who appends an entry at this position may have."""
        found: set[Value] = set()
        for command in reversed(self._commands.get(subject, ())):
            if command.position < position:
                found.add(value := command.values[subject])
                if subject[0] in (KEY, PREFIX) and value and self._may_be_over(command, value):
                    found.add(None)
                if command.confirmed or command.position[:2] == position[:2]:
                    return found
        return found | {None}

    def _may_be_over(self, command: Command, until_ms: int) -> bool:
        """One clock that runs ahead must end no pause, so a second clock must have been near that time too."""
        swarm, within_ns = self._scenario.swarm, self._world.now - command.at_ns + SAMPLE_VALID_NS
        walls = sorted(max(each.clock.recent_walls(within_ns)) for each in self._scenario.machines.values())
        return walls[-1] >= until_ms * MS and (
            swarm.standalone or walls[-2] >= until_ms * MS - swarm.delta_ns
        )

    # --- leaders

    def look_at(self, process: Process) -> None:
        """Check a leader whose term or controls are new, and record what it has in force."""
        node, now_ns = process.node, self._world.now
        looked_ns, self._looked_ns[process] = self._looked_ns.get(process, 0), now_ns
        lead, period = self._seen.get(process, (None, None))
        controls = node.local.controls.controls
        if period is not None:
            period.to_ns = now_ns
            if lead is node.lead and period.controls is controls:
                return
            del self._seen[process]
        if node.lead is not None:
            period = ControlPeriod(controls, looked_ns, now_ns)
            self._seen[process] = node.lead, period
            self._history.controls.append(period)
            self._check_leader(process, controls)

    def _check_leader(self, process: Process, controls: Controls) -> None:
        node = process.node
        position = node.state.domain.first_token, node.lead.term, NEVER_NS
        if position[0] not in self._domains:
            self._domains.add(position[0])
            self._excuse_lost_disks(process)
        if node.local.controls.version[:2] > position[:2]:
            return
        for subject in self._commands:
            value, possible = _value_in(controls, subject), self._possible(subject, position)
            if value not in possible:
                raise Violation(
                    "a leader has every confirmed change",
                    f"{process.name} in term {position[1]}: {subject} is {value}, not in {possible}",
                )

    def _excuse_lost_disks(self, process: Process) -> None:
        """A new domain may lack a change that is on none of its nodes' disks, including those of absent nodes."""
        disks = [self._scenario.machine_at(spec.client).disk for spec in process.node.local.settings.places]
        newest = max((found.version for disk in disks if (found := disk.controls())), default=(0, 0, 0))
        for commands in self._commands.values():
            for command in commands:
                command.confirmed &= command.version <= newest

    # --- grants

    def proposed(self, process: Process, first_token: int, entry: Entry) -> None:
        """Check an entry that a leader has just appended."""
        position = first_token, entry.term, entry.index
        if process.node.local.controls.version[:2] > position[:2]:
            self._outdated.add(position)
            return
        for grant, names in _grants_in(entry):
            for kind, text in self._commands:
                covers = (kind == KEY and text in names) or (
                    kind == PREFIX and any(name.startswith(text) for name in names)
                )
                if covers and None not in self._possible((kind, text), position):
                    raise Violation(
                        "a paused key is not granted", f"{process.name}: {grant} despite {text!r}"
                    )

    def applied(self, process: Process, entry: Entry) -> None:
        """Check the permits that an entry has granted. Only the table knows their slots."""
        state = process.node.state
        position = state.domain.first_token, entry.term, entry.index
        if entry.kind != EntryKind.COMMANDS or position in self._applied:
            return
        self._applied.add(position)
        for grant, names in _grants_in(entry):
            if isinstance(grant, GrantPooled):
                self._history.pooled.add(grant.owner)
                if process.node.local.cluster_version < FINISHED:
                    raise Violation("pools need a finished upgrade", f"{process.name}: {grant}")
            semaphore = state.table.held.semaphores.get(names[0].encode())
            if semaphore is not None and semaphore.limit != SHARED and position not in self._outdated:
                self._check_permits(process, names[0], grant.owner, semaphore.permits.values(), position)

    def _check_permits(self, process: Process, name: str, owner: int, permits, position: Position) -> None:
        slots = [slot for held in permits if held.owner == owner for slot in held.slots or (held.slot,)]
        for slot in slots:
            if None not in self._possible((slot, name), position):
                raise Violation("a disabled slot is not granted", f"{process.name}: slot {slot} of {name}")
        limits, used = self._possible((LIMIT, name), position), sum(held.weight for held in permits)
        if slots and None not in limits and max(used, max(slots) + 1) > max(limits):
            raise Violation(
                "a pool keeps its limit", f"{process.name}: {slots} of {name}, {used} in use, limit {limits}"
            )


def _values_after(change: Change, now_ms: int) -> dict[Subject, Value]:
    name = change.key
    match change.action:
        case Action.PAUSE:
            until_ms = now_ms + round(change.for_s * 1000) if change.for_s else 0
            return {(PREFIX if change.prefix else KEY, name): until_ms}
        case Action.RESUME:
            return {(PREFIX if change.prefix else KEY, name): None}
        case Action.SET:
            return {(LIMIT, name): change.limit}
        case Action.REMOVE:
            return dict.fromkeys((kind, name) for kind in (LIMIT, *SLOTS))
        case _:
            return {(change.slot, name): change.action is Action.DISABLE or None}


def _value_in(controls: Controls, subject: Subject) -> Value:
    kind, name = subject
    if kind in (KEY, PREFIX):
        pause = (controls.keys if kind == KEY else controls.prefixes).get(name)
        return pause and pause.until_ms
    pool = controls.pools.get(name)
    return pool and (pool.limit if kind == LIMIT else kind in pool.disabled or None)


def _grants_in(entry: Entry) -> Iterable[tuple[ChangeOwner | Grant, list[str]]]:
    """Yield each grant or hand-over with the names that it locks."""
    for decoded in decode_commands(entry.data):
        command = decoded.change if isinstance(decoded, Revoke) else decoded
        if isinstance(command, ChangeOwner | Grant) and command.owner:
            keys = command.keys if isinstance(command, Grant) else (command.key.partition(b" ")[0],)
            yield command, [key.decode(errors="replace") for key in keys]
