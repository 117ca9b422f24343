"""Grants whose end is in flight. See design/scheduling.md#hand-over.

For example, a writer releases a key for which three readers wait. The table shows the writer until that release is
applied, so granting the readers only then would take a second consensus round. This module records that the release
is certain, and the three grants follow it in the same log entry.
"""

from ticketing.server.locks.counts import add_count
from ticketing.server.locks.manager.in_flight.held_quotas import HeldQuotas
from ticketing.server.locks.manager.records import FOLLOWED, FREEING, NOTHING, REVOKE, ActiveKey
from ticketing.server.locks.table.record import LockRecord


class EndingGrants:
    """Lets a grant be proposed behind the end that makes room for it, so that both share a consensus round.

    This is safe because entries are applied in order, and an end is the only command in flight for its record, so
    its condition still holds then. The exception is a revocation, which has no effect if its id is a repeat.
    """

    def __init__(self, quotas: HeldQuotas) -> None:
        self.names: dict[bytes, tuple[bytes, ...]] = {}
        """For each set or permit whose end is in flight, by the record's key: the names whose queues it affects."""
        self.leaving: dict[bytes, int] = {}
        """By name: the total weight of the sets, permits and readers that are certain to end without a hand-over."""
        self.leaving_slots: dict[bytes, int] = {}
        """By pool: the mask of the slots of those grants."""
        self.followed: dict[bytes, ActiveKey] = {}
        """By key: the state of an end in flight, after the key's own state has moved on to the next grant."""
        self._quotas = quotas
        self._certain: dict[bytes, int] = {}  # the weight by the record's key
        self._certain_slots: dict[bytes, int] = {}

    def group_proposed(self, state: ActiveKey, held: LockRecord, pooled: bool) -> None:
        """Record the command that was just proposed to end a set or permit."""
        self.names[held.key] = held.keys
        if _frees(state):
            weight = self._certain[held.key] = held.weight
            for name in held.keys:
                add_count(self.leaving, name, weight)
            if pooled:
                mask = self._certain_slots[held.key] = held.mask or 1 << held.slot
                add_count(self.leaving_slots, held.keys[0], mask)

    def group_applied(self, key: bytes) -> tuple[bytes, ...]:
        """Forget the end of the set or permit that is stored under `key`, and return its names."""
        names = self.names.pop(key)
        if key in self._certain:
            weight = self._certain.pop(key)
            for name in names:
                add_count(self.leaving, name, -weight)
            if key in self._certain_slots:
                add_count(self.leaving_slots, names[0], -self._certain_slots.pop(key))
        return names

    def is_freeing(self, state: ActiveKey, held: LockRecord | None) -> bool:
        """Return whether a key's exclusive holder is certain to end, and nothing else is in flight for the key."""
        if held is None:
            return False
        if held.key == state.key:
            return _frees(state)
        return not state.in_flight and state.key in self.leaving

    def make_way(self, state: ActiveKey) -> None:
        """Move a key's end in flight to a state of its own, because a grant of the key has been proposed behind it."""
        end = self.followed[state.key] = ActiveKey(state.key, free=False)
        end.in_flight, end.request, end.batch = FOLLOWED, state.request, state.batch
        state.in_flight, state.request = NOTHING, None
        if state in self._quotas.charges:
            self._quotas.charges[end] = self._quotas.charges.pop(state)


def _frees(state: ActiveKey) -> bool:
    return state.in_flight == FREEING and (state.request is None or state.request.kind != REVOKE)
