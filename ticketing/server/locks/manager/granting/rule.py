"""The one rule that grants locks, key sets, permits and shared locks. See design/scheduling.md."""

from typing import Final

from ticketing.server.locks.manager.controls import ControlIndex
from ticketing.server.locks.manager.granting.lost_clients import LAST_CHANCE_VISITS, LostClients
from ticketing.server.locks.manager.granting.nested_requests import Passing
from ticketing.server.locks.manager.granting.next_waiter import UNDECIDED, QueueFronts
from ticketing.server.locks.manager.in_flight.group_grants import GroupGrants
from ticketing.server.locks.manager.leader_changes.pauses import Pauses
from ticketing.server.locks.manager.queues.renewals import Renewals
from ticketing.server.locks.manager.records import ActiveKey, Waiter
from ticketing.server.locks.table.record import LockRecord

# Results of `GrantRule.decide`.
GRANT: Final = 0
WAIT: Final = 1
"""Whatever blocks the request settles its own key when it ends, which leads to a new decision."""
LATER: Final = 2
"""This slice has done enough work, so the caller must defer the decision."""


class GrantRule:
    """Decides who is granted a key. It proposes nothing."""

    def __init__(
        self,
        controls: ControlIndex,
        pauses: Pauses,
        renewals: Renewals,
        fronts: QueueFronts,
        groups: GroupGrants,
        passing: Passing,
        lost: LostClients,
    ) -> None:
        self._controls = controls
        self._paused = pauses.keys
        self._renewals = renewals
        self._fronts = fronts
        self._groups = groups
        self._passing = passing
        self._lost = lost

    def decide(self, waiter: Waiter, now_ns: int, ending: LockRecord | None = None) -> int:
        """Apply the grant rule to a live waiter. `ending` is a grant that the same command would end.

        A request is granted when, on each of its keys:
        1. the weights of the request and the holders fit their limits, or the pool's limit and enabled slots;
        2. the key is not paused, and does not doubt that the request's client is alive; and
        3. no lapsed call is ahead, and the request is first, or the first waiter is waiting for the request's caller.
        """
        added = waiter.weight if ending is None else waiter.weight - ending.weight
        entries = [(entry, entry.state) for entry in waiter.entries if entry.state is not None]
        for _, state in entries:
            if state in self._lost.in_doubt and self._lost.holds_back(waiter, state, now_ns):
                return WAIT
        for _, state in entries:
            if not self._groups.has_room(waiter, state, added) or self.is_held_back(waiter, state.key):
                return WAIT
        passed = []
        for entry, state in entries:
            first = self._fronts.first(state, now_ns, ending)
            if first is UNDECIDED:
                return LATER
            if self._renewals.by_key and self._renewals.holds_back(waiter, state.key):
                return WAIT  # Looking for the first waiter has just found one that lapses.
            if first is not entry:
                if first is None or not self._passing.may_pass(waiter, first, state, now_ns):
                    return WAIT
                passed.append(first)
        for first in passed:
            self._passing.count_round(first)
        return GRANT

    def is_held_back(self, waiter: Waiter, key: bytes) -> bool:
        """Return whether a request must wait although its key may have room, and it may be first."""
        return (
            key in self._paused
            or (self._controls.any_pause and self._controls.pause_of(key) is not None)
            or (bool(self._renewals.by_key) and self._renewals.holds_back(waiter, key))
        )

    def sharers_ahead(self, waiter: Waiter) -> list[Waiter]:
        """Return the readers or permits ahead of a waiter, in order, if its key has room for them and for it."""
        assert waiter.state is not None
        used, smallest = self._groups.occupancy(waiter.state)
        used, smallest = used + waiter.weight, min(smallest, waiter.limit)
        found: list[Waiter] = []
        other = waiter.ahead
        while other is not None:
            found.append(other)
            used, smallest = used + other.weight, min(smallest, other.limit)
            if used > smallest or len(found) > LAST_CHANCE_VISITS:
                return []
            other = other.ahead
        return found[::-1]

    def claim_last_chance(self, waiter: Waiter, now_ns: int) -> bool:
        """Return whether to grant a request whose wait is ending, and that only its client's silence holds back."""
        if not self._lost.is_doubted(waiter):
            return False
        entries = [(entry, entry.state) for entry in waiter.entries if entry.state is not None]
        for entry, state in entries:
            if not self._groups.has_room(waiter, state, waiter.weight) or self.is_held_back(
                waiter, state.key
            ):
                return False
            if not self._lost.has_last_chance(
                entry, state, now_ns, sharing=self._groups.occupancy(state)[0] > 0
            ):
                return False
        if not self._fronts.check_live(waiter, waiter.due_ns - 1):
            return False
        for entry, state in entries:
            self._lost.use_last_chance(entry, state, now_ns)
        return True

    def choose(self, state: ActiveKey, now_ns: int) -> Waiter | None:
        """Return the waiter of this key that the rule grants now; or None, or UNDECIDED."""
        used, smallest = self._groups.occupancy(state)
        # A waiter that can never fit is refused even while the key is full.
        matters = used < smallest or (state.first is not None and self._controls.never_fits(state.first))
        first = self._fronts.first(state, now_ns) if matters else None
        if first is None or first is UNDECIDED:
            return first
        if self._controls.never_fits(first):
            # Its pool has changed since it queued, and it would block everybody. Its removal settles the key again.
            self._fronts.refuse_unfit(first)
            return None
        self._passing.forget_searches()
        decision = self.decide(first, now_ns)
        if decision != WAIT:
            return first if decision == GRANT else UNDECIDED
        for waiter in self._passing.candidates(first, state, now_ns):
            decision = self.decide(waiter, now_ns) if self._fronts.check_live(waiter, now_ns) else WAIT
            if decision != WAIT:
                return waiter if decision == GRANT else UNDECIDED
        return None
