"""The operator's view of the controls, and the leader's changes to them."""

from collections.abc import Callable

from ticketing.common.units import MS, NEVER_NS
from ticketing.protocol.releases import FINISHED
from ticketing.protocol.reports.audit import Code
from ticketing.protocol.reports.controls import (
    Action,
    Change,
    Changed,
    ControlList,
    DisabledSlot,
    LowCaller,
    PoolInfo,
)
from ticketing.protocol.reports.models import AuditAction, ControlSummary, PauseInfo
from ticketing.server.locks.controls import Controls, Decision, Pool
from ticketing.server.node.clock.gate import read_together
from ticketing.server.node.errors import CannotError
from ticketing.server.node.leader.state import ServingLeader
from ticketing.server.node.leader.transitions import Leadership
from ticketing.server.node.management.control_edits import edited, without_ended
from ticketing.server.node.management.control_store import ControlStore
from ticketing.server.node.management.preconditions import require_leader, require_member
from ticketing.server.node.shell import Shell
from ticketing.server.node.state.local import LocalProcess

PAUSES_IN_STATUS = 10
WHO_BYTES_MAX = 200
_CODES = {
    Action.SET: Code.POOL_SET,
    Action.REMOVE: Code.POOL_REMOVED,
    Action.DISABLE: Code.SLOT_DISABLED,
    Action.ENABLE: Code.SLOT_ENABLED,
    Action.PAUSE: Code.PAUSE_BEGAN,
    Action.RESUME: Code.PAUSE_LIFTED,
}


class ControlCommands:
    """Serves `/v1/controls`, and ends the pauses whose time is over."""

    def __init__(
        self,
        local: LocalProcess,
        shell: Shell,
        leadership: Leadership,
        store: ControlStore,
        begin: Callable[[], int],
    ) -> None:
        self._local, self._shell = local, shell
        self._leadership = leadership
        self._store = store
        self._begin_iteration = begin
        self._seen: Controls | None = None
        """The controls that the next three values describe. The status and each tick read those."""
        self._pauses: tuple[PauseInfo, ...] = ()
        self._summary = ControlSummary()
        self._next_end_ms = NEVER_NS

    def _current(self) -> Controls:
        controls = self._local.controls.controls
        if controls is not self._seen:
            pauses = [
                PauseInfo(key, prefix, pause.who, pause.reason, pause.since_ms, pause.until_ms)
                for prefix, by_key in ((False, controls.keys), (True, controls.prefixes))
                for key, pause in by_key.items()
            ]
            self._seen, self._pauses = controls, tuple(sorted(pauses, key=lambda pause: pause.since_ms))
            self._next_end_ms = min((pause.until_ms for pause in pauses if pause.until_ms), default=NEVER_NS)
            disabled = sum(len(pool.disabled) for pool in controls.pools.values())
            self._summary = ControlSummary(
                len(controls.pools), disabled, len(pauses), self._pauses[:PAUSES_IN_STATUS]
            )
        return controls

    def _leader(self) -> ServingLeader:
        """A leader that waits for old leases counts, so that a pause can precede a domain's first grant."""
        return self._leadership.leader or require_leader(self._local, self._leadership)

    def summary(self) -> ControlSummary:
        """Describe the controls that this node has."""
        self._current()
        return self._summary

    def listing(self) -> ControlList:
        """Describe all controls. Raises `CannotError` unless this node leads."""
        leader, pools = self._leader(), self._current().pools
        return ControlList(
            tuple(self._describe(leader, name, pools[name]) for name in sorted(pools)), self._pauses
        )

    def _describe(self, leader: ServingLeader, name: str, pool: Pool) -> PoolInfo:
        key = name.encode()
        taken = require_member(self._local).state.table.held.taken_slots(key)
        unknown = not leader.serving
        disabled = tuple(
            DisabledSlot(slot, why.who, why.reason, why.since_ms, unknown or bool(taken >> slot & 1), unknown)
            for slot, why in sorted(pool.disabled.items())
        )
        waiting = leader.lock_manager.waiting_for(key)
        return PoolInfo(
            name, pool.limit, taken.bit_count(), waiting, pool.who, pool.reason, pool.since_ms, disabled
        )

    def change(self, change: Change, who: str, done: Callable[[Changed | None], None]) -> None:
        """Make a change, or raise `CannotError`. `done` gets None if the outcome is unknown."""
        self._begin_iteration()
        leader, before = self._leader(), self._current()
        if self._local.cluster_version < FINISHED:
            message = "pools and pauses need a finished upgrade; run `ticketing finish-upgrade`"
            raise CannotError("no_control", message, reason="unfinished_upgrade")
        manager, key = leader.lock_manager, change.key.encode()
        if change.action is Action.SET and manager.groups.is_lock(key):
            message = f"'{change.key}' is in use as a lock, so it cannot become a pool; choose another name"
            raise CannotError("no_control", message, reason="in_use_as_lock")
        now_ns, wall_ns = read_together(self._shell.elapsed_ns, self._shell.wall_ns)
        if change.for_s and not leader.clocks_agree(now_ns, wall_ns):
            message = (
                "the nodes' clocks do not agree, so a pause with an end time could end too early;"
                " pause without --for, and run `ticketing status` to find the wrong clock"
            )
            raise CannotError("no_control", message, reason="clocks_apart")
        who = who.encode()[:WHO_BYTES_MAX].decode(errors="ignore")
        after = edited(before, change, Decision(who=who, reason=change.reason, since_ms=wall_ns // MS))
        # Once the name is a pool, the table no longer tells which limits its holders have stated.
        low_callers = tuple(
            LowCaller(caller.name, caller.token_name or None, caller.limit)
            for caller in (manager.stated_limits(key, now_ns) if change.action is Action.SET else ())
            if caller.limit < (change.limit or 0)
        )

        def finished(confirmed: bool) -> None:
            done(self._outcome(leader, change, after != before, low_callers) if confirmed else None)

        self._store.change(leader, after, finished)
        if after != before:
            self._log(_CODES[change.action], change, who, before, after)

    def _outcome(
        self, leader: ServingLeader, change: Change, changed: bool, low: tuple[LowCaller, ...]
    ) -> Changed:
        pool = self._current().pools.get(change.key)
        if change.action in (Action.PAUSE, Action.RESUME):
            related = (pause for pause in self._pauses if pause.overlaps(change.key, prefix=change.prefix))
            return Changed(changed, pauses=tuple(related))
        return Changed(changed, None if pool is None else self._describe(leader, change.key, pool), low)

    def _log(self, code: Code, change: Change, who: str, before: Controls, after: Controls) -> None:
        """The event also has the former state, because `locks stats` may no longer find the earlier events."""
        values: dict[str, object]
        if change.action in (Action.PAUSE, Action.RESUME):
            pause = (after.prefixes if change.prefix else after.keys).get(change.key)
            earlier = (before.prefixes if change.prefix else before.keys).get(change.key)
            values = {
                "prefix": change.prefix,
                "until_ms": pause and pause.until_ms,
                "previous_since_ms": earlier and earlier.since_ms,
            }
        else:
            former, pool = before.pools.get(change.key), after.pools.get(change.key)
            holder = None
            if change.action is Action.DISABLE and change.slot is not None:
                holder = self._holder_of(change.key.encode(), change.slot)
            values = {
                "limit": pool and pool.limit,
                "slot": change.slot,
                "in_service": pool and pool.in_service,
                "previous_limit": former and former.limit,
                "previous_in_service": former and former.in_service,
                "previous_since_ms": former and former.changed_ms,
                "held_by_token": holder,
            }
        facts = {name: value for name, value in values.items() if value is not None}
        self._shell.log(
            "audit",
            "controls changed",
            key=change.key,
            **facts,
            who=who,
            why=change.reason,
            action=AuditAction(code),
        )

    def _holder_of(self, name: bytes, slot: int) -> str | None:
        """Return the fencing token of the grant that has a slot."""
        semaphore = require_member(self._local).state.table.held.semaphores.get(name)
        permits = semaphore.permits.values() if semaphore else ()
        return next((str(held.token) for held in permits if slot in held.slots), None)

    def tick(self) -> None:
        """End the pauses whose time is over. A leader whose clock disagrees with the others ends none."""
        self._store.tick()
        leader, controls = self._leadership.serving, self._current()
        if leader is None or self._next_end_ms == NEVER_NS:
            return
        now_ns, wall_ns = read_together(self._shell.elapsed_ns, self._shell.wall_ns)
        now_ms = wall_ns // MS
        if (
            now_ms >= self._next_end_ms
            and leader.clocks_agree(now_ns, wall_ns)
            and self._store.may_write(leader)
        ):
            ended = [pause for pause in self._pauses if 0 < pause.until_ms <= now_ms]
            self._store.write(after := without_ended(controls, now_ms))
            for pause in ended:
                change = Change(Action.RESUME, pause.key, pause.reason, pause.prefix)
                self._log(Code.PAUSE_ENDED, change, pause.who, controls, after)
