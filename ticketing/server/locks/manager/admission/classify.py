"""The checks that every acquire passes, and the choice of the case that decides it."""

from ticketing.server.locks.manager.admission.controlled import ControlledAdmission
from ticketing.server.locks.manager.admission.group import GroupAdmission
from ticketing.server.locks.manager.admission.plain import ContendedAdmission, FreeKeyAdmission
from ticketing.server.locks.manager.admission.postponed import Postponed
from ticketing.server.locks.manager.admission.refusals import Refusals
from ticketing.server.locks.manager.granting.cancellations import Cancellations
from ticketing.server.locks.manager.in_flight.group_grants import GroupGrants
from ticketing.server.locks.manager.leader_changes.pauses import Pauses
from ticketing.server.locks.manager.queues.active_keys import ActiveKeys
from ticketing.server.locks.manager.queues.renewals import Renewals
from ticketing.server.locks.manager.records import RESERVED, Group, Waiter
from ticketing.server.locks.table.table import LockTable


class Admission:
    """Reads the state of an acquire's key, and refuses the request or passes it on. It queues and proposes nothing."""

    def __init__(
        self,
        table: LockTable,
        keys: ActiveKeys,
        groups: GroupGrants,
        pauses: Pauses,
        renewals: Renewals,
        cancellations: Cancellations,
        postponed: Postponed,
        refusals: Refusals,
        controlled: ControlledAdmission,
        free: FreeKeyAdmission,
        contended: ContendedAdmission,
        grouped: GroupAdmission,
    ) -> None:
        self._held = table.held
        self._cancelled = table.cancelled.owners
        self._keys = keys
        self._groups = groups
        self._pauses = pauses
        self._paused_keys = pauses.keys
        self._renewals = renewals
        self._renewing = renewals.by_key
        self._controls = keys.controls
        self._controlled = controlled
        self._cancelling = cancellations.in_flight
        self._cancelled_by_token = cancellations.by_token_name
        self._reserved = postponed.reserved
        self._refusals = refusals
        self._free = free
        self._contended = contended
        self._grouped = grouped

    def admit(self, waiter: Waiter, key: bytes, now_ns: int, age_ns: int = 0) -> None:
        """Handle an acquire whose fields are in range. `age_ns` is the time that it has already waited elsewhere."""
        owner_id, rights, by_token = waiter.owner_id, waiter.session.rights, self._cancelled_by_token
        # Most of the dicts here are usually empty, which is faster to test than a key.
        # A cancel in flight counts as applied, because `T` is a true reply in both cases.
        if (
            (self._cancelled and owner_id in self._cancelled)
            or (self._cancelling and owner_id in self._cancelling)
            or (by_token and rights.name in by_token and owner_id in by_token[rights.name].owners)
        ):
            self._refusals.cancelled(waiter, key)
            return
        held_back = False
        if self._renewing:
            if age_ns:
                self._renewals.renewed(waiter, key)
            held_back = key in self._renewing
        controls = self._controls
        if waiter.group is not None:
            controlled = controls.any or waiter.group.needs_pool
        else:
            # Hot path: most plain locks meet no control, however many there are.
            controlled = controls.any and (key in controls.pools or controls.pause_of(key) is not None)
        if controlled and self._controlled.refuses(waiter, key, age_ns):
            return
        if self._reserved and self._refusals.keep_order(waiter, key, age_ns):
            return
        if rights.max_held is not None and self._refusals.enforce_max_held(waiter, key, age_ns):
            return
        if age_ns:
            names = waiter.group.keys if waiter.group else (key,)
            self._pauses.returned(names, waiter, now_ns - age_ns, now_ns)
        if waiter.holds and not (waiter.wait_ms or waiter.group) and self._may_pass(key):
            # Unlike a plain try-acquire, a set of one key joins the queue to try.
            waiter.group = Group((key,), 0)
        if waiter.group is not None:
            self._grouped.admit(waiter, waiter.group, now_ns, age_ns)
            return
        keys, groups = self._keys, self._groups
        held = self._held.get(key)
        semaphores, pending, paused = self._held.semaphores, groups.pending, self._paused_keys
        shared = held is None and (
            (len(semaphores) > 0 and key in semaphores) or (len(pending) > 0 and key in pending)
        )
        contended = held is not None or shared or key in keys.states or (len(paused) > 0 and key in paused)
        contended = contended or controlled or held_back
        if contended and held is None and (limit := groups.conflict(key, None)) is not None:
            self._refusals.conflict(waiter, key, limit, age_ns)
            return
        # Sharing the holder's key object saves memory when many keys have one waiter each.
        key = held.key if held is not None and held.key == key else key
        state = keys.activate(key, held is None) if contended else keys.add(key, True)
        # Revoking a free key activates it even beyond the limit, so an existing state does not imply admission.
        new_key = not contended or not (
            held or shared or state.first or state.try_waiter or state.grantee or state.in_flight == RESERVED
        )
        if new_key and groups.keys_left() < 0:
            self._refusals.over_key_limit(waiter, key, age_ns)
            keys.drop_if_idle(state)
        elif contended:
            self._contended.admit(waiter, state, held, now_ns, age_ns)
        else:
            self._free.admit(waiter, state, now_ns, age_ns)

    def _may_pass(self, key: bytes) -> bool:
        """Return whether a key without a holder is reserved for a waiter that a nested request might pass."""
        state = self._keys.states.get(key)
        return bool(state and state.first and not self._groups.occupancy(state)[0])
