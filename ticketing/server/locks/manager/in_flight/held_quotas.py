"""Enforces the `max_held` quota of named tokens. See design/quotas.md."""

from ticketing.server.locks.counts import add_count
from ticketing.server.locks.manager.records import ActiveKey, Waiter
from ticketing.server.locks.table.index import HeldKeys
from ticketing.server.locks.table.record import LockRecord


class HeldQuotas:
    """Tracks how many keys and permits each token name will hold once the commands in flight are applied."""

    def __init__(self, held: HeldKeys) -> None:
        self.charges: dict[ActiveKey, dict[str, int]] = {}
        """How each command in flight changes the counts. Commands that change none have no entry."""
        self._held = held.by_token_name
        self._in_flight: dict[str, int] = {}

    def allows(self, waiter: Waiter, ending: LockRecord | None = None) -> bool:
        """Return whether the waiter's grant fits its quota, if the same command ends the grant `ending`."""
        rights = waiter.session.rights
        if rights.max_held is None:
            return True
        count = self._held.get(rights.name, 0) + self._in_flight.get(rights.name, 0)
        return count + _changes(waiter, ending).get(rights.name, 0) <= rights.max_held

    def charge(
        self, state: ActiveKey, waiter: Waiter | None, ending: LockRecord | None, *, may_fail: bool = False
    ) -> None:
        """Count a command that was just proposed. One that may fail frees no quota yet."""
        for name, change in _changes(waiter, ending).items():
            if name and (change > 0 or not may_fail):
                self.charges.setdefault(state, {})[name] = change
                add_count(self._in_flight, name, change)

    def applied(self, state: ActiveKey) -> None:
        """Stop counting a command, because the table now shows its effect."""
        for name, change in self.charges.pop(state, {}).items():
            add_count(self._in_flight, name, -change)


def _changes(waiter: Waiter | None, ending: LockRecord | None) -> dict[str, int]:
    changes: dict[str, int] = {}
    if waiter is not None:
        changes[waiter.session.rights.name] = waiter.key_count * waiter.weight
    if ending is not None:
        add_count(changes, ending.token_name, -len(ending.stored_keys) * ending.weight)
    return changes
