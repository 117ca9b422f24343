"""The replicated lock table.

Every node applies the same commands in the same order, so all tables are equal except for their local timestamps.
Outcomes depend only on the commands and the replicated state, never on clocks, limits, configuration or sessions.
"""

import sys
from collections import deque
from collections.abc import Container
from itertools import islice
from typing import Final, NamedTuple

from ticketing.common.units import NEVER_NS, SECOND
from ticketing.protocol.fields import LEASE_MAX, TOKEN_LIMIT, is_valid_group
from ticketing.server.locks.change import ANY_RENEWAL, ChangeOwner
from ticketing.server.locks.commands import (
    Cancel,
    Extend,
    Grant,
    GrantAnyLimit,
    GrantPooled,
    LockCommand,
    RaiseTokens,
    Revoke,
)
from ticketing.server.locks.table import listing
from ticketing.server.locks.table.cancelled_owners import CancelledOwners
from ticketing.server.locks.table.checksum import TableChecksum
from ticketing.server.locks.table.index import HeldKeys
from ticketing.server.locks.table.listing import KeyPage
from ticketing.server.locks.table.record import (
    DETACHED,
    Ended,
    GroupRecord,
    LockRecord,
    WeightedRecord,
    new_sentinel,
    permit_key,
)
from ticketing.server.locks.table.semaphore import lowest_free, lowest_slot
from ticketing.server.locks.table.snapshot import SnapshotReader
from ticketing.server.locks.table.snapshot_header import (
    POOL_FORMAT,
    SNAPSHOT_FORMAT,
    WEIGHTED_FORMAT,
    SnapshotHeader,
)

NO_EFFECT: Final = -1
"""The outcome of a command whose condition failed."""

ADMIN_IDS_MAX = 1_024
ENDED_MAX = 16_384
NAMES_SHARED_MAX = 4_096
CHECKSUM_SLICE = 1_000


class Revocation(NamedTuple):
    """An applied revocation, for the audit log."""

    command: Revoke
    owner: int
    name: str
    """`owner` and `name` describe the revoked holder."""
    next_token: int
    """The new holder's fencing token, or 0 if the key became free."""
    token_name: str
    """The name of the revoked holder's client token, or ""."""


_LAST_TOKEN: Final = TOKEN_LIMIT - 1
"""mypyc keeps this number in a machine word, but would box both sides of a comparison with the limit itself."""
_NO_KEYS: frozenset[bytes] = frozenset()


class LockTable:
    """The replicated lock state of one domain, plus this node's expiry order. Only `apply` changes it.

    `next_token` is the fencing token of the next grant.
    """

    def __init__(self, next_token: int) -> None:
        self.held = HeldKeys()
        self.due = [new_sentinel() for _ in range(LEASE_MAX + 1)]
        """The sentinel of one expiry list per lease length. Invariant: timestamps never decrease along a list."""
        assert 0 < next_token < TOKEN_LIMIT, next_token
        self.next_token = next_token
        self.longest_lease = 0
        """The longest lease granted, extended or restored since the node last reset this. It is not replicated."""
        self.cancelled = CancelledOwners()
        self.admin_ids: dict[str, None] = {}
        """The ids of the last 1,024 admin commands, oldest first."""
        self.revocations: list[Revocation] = []
        """Revocations that the node has not audited yet. The node clears the list."""
        self.ended: deque[Ended] = deque(maxlen=ENDED_MAX)
        """Ended grants that the node has not taken yet."""
        self.due_floor_ns = NEVER_NS
        """No lease expires before this time. It can lag, because a release does not raise it."""
        # Interned client names: a few names appear in many records.
        self._names: dict[str, str] = {}
        self._wall_ms = 0  # of the newest grant

    # --- apply

    def apply(self, commands: list[LockCommand], stamp_ns: int) -> list[int]:
        """Apply one entry. `stamp_ns` is its receive timestamp on this node, and does not affect the outcomes.

        Returns:
            One outcome per command. Grant, ChangeOwner and Revoke give the new fencing token, or 0 for a release.
            Extend gives 1, the others 0. A failed condition or a repeated revocation id gives NO_EFFECT.

        """
        outcomes = []
        for command in commands:
            if type(command) is ChangeOwner:
                outcomes.append(self._change_owner(command, stamp_ns))
            elif type(command) is Extend:
                outcomes.append(self._extend(command, stamp_ns))
            elif isinstance(command, Grant):
                outcomes.append(self._grant(command, stamp_ns))
            elif isinstance(command, Cancel):
                for owner in command.owners:
                    self.cancelled.add(owner)
                outcomes.append(0)
            elif isinstance(command, RaiseTokens):
                self.next_token = max(self.next_token, command.floor)
                outcomes.append(0)
            else:
                assert isinstance(command, Revoke), f"not a lock command: {command!r}"
                outcomes.append(self._revoke(command, stamp_ns))
        return outcomes

    def _revoke(self, command: Revoke, stamp_ns: int) -> int:
        if not self.remember_admin(command.command_id):
            return NO_EFFECT
        held = self.held.get(command.change.key)
        outcome = self._change_owner(command.change, stamp_ns)
        if outcome != NO_EFFECT and held is not None:
            self.revocations.append(Revocation(command, held.owner, held.name, outcome, held.token_name))
        return outcome

    def remember_admin(self, command_id: str) -> bool:
        """Record an admin command's id. Return False if it is among the last 1,024, so the command must not run."""
        ids = self.admin_ids
        if command_id in ids:
            return False
        ids[command_id] = None
        if len(ids) > ADMIN_IDS_MAX:
            del ids[next(iter(ids))]
        return True

    def _change_owner(self, change: ChangeOwner, stamp_ns: int) -> int:
        key = change.key
        held = self.held.get(key)
        if held is None:
            # The dict is usually empty, which is faster to test than a key.
            if change.expect or (self.held.semaphores and key in self.held.semaphores):
                return NO_EFFECT
        else:
            expired = change.renewal != ANY_RENEWAL  # Only an expiry depends on the number of extensions.
            if change.expect != held.token or (expired and change.renewal != held.renewal):
                return NO_EFFECT
            end = Ended(held, stamp_ns, self.next_token, change.wall_ms, expired, change.by)
            if not held.plain:  # Hot path: a failing `isinstance` goes through the struct's metaclass.
                assert isinstance(held, GroupRecord)
                return self._end_group(held, change, end)
            self.ended.append(end)
            key = held.key  # the index keeps this object, so sharing it saves memory
        if not change.owner:
            if held is not None:
                self.held.remove(held)
                self._unlink_due(held)
            return 0
        token, lease = self.next_token, change.lease
        assert 0 < lease <= LEASE_MAX, change
        assert token <= _LAST_TOKEN, token
        self.next_token = token + 1
        name = self._names.get(change.name)
        if name is None:
            name = self.share_name(change.name)
        if change.wall_ms != self._wall_ms:
            self._wall_ms = change.wall_ms
        # Consecutive grants with the same time share one integer object.
        new = LockRecord(key, token, 0, change.owner, name, lease, self._wall_ms, stamp_ns, change.waited_ms)
        self.held.add(new)
        self.queue_due(new)
        if held is not None:
            self.held.remove(held, True)
            self._unlink_due(held)
        return token

    def _grant(self, grant: Grant, stamp_ns: int) -> int:
        keys, limit, weight = grant.keys, grant.limit, grant.weight
        assert is_valid_group(keys, limit, weight), grant
        if isinstance(grant, GrantPooled):
            disabled = sum([1 << slot for slot in grant.disabled])
            mask = lowest_free(self.held.taken_slots(keys[0]) | disabled, weight)
            if mask >> limit or not self.held.takes_permits(keys[0]):
                return NO_EFFECT
        elif not self.held.can_grant(keys, limit, weight, any_limit=isinstance(grant, GrantAnyLimit)):
            return NO_EFFECT
        else:
            mask = lowest_free(self.held.taken_slots(keys[0]), weight)
        slot = lowest_slot(mask)
        key = permit_key(keys[0], slot) if limit else keys[0]
        new = self._new_group(key, grant, stamp_ns, mask if weight > 1 else 0)
        new.keys, new.limit, new.slot = keys, limit, slot
        self.held.add_group(new)
        return new.token

    def _end_group(self, held: GroupRecord, change: ChangeOwner, end: Ended) -> int:
        # Commands must name the record's own key, which is where the leader serializes them. Only permits hand over.
        if change.key != held.key or (change.owner and not held.limit):
            return NO_EFFECT
        self.ended.append(end)
        self._unlink_due(held)
        if not change.owner:
            self.held.remove_group(held)
            return 0
        new = self._new_group(held.key, change, end.stamp_ns, held.mask)
        new.keys, new.limit, new.slot = held.keys, held.limit, held.slot
        self.held.replace_permit(held, new)
        return new.token

    def _new_group(self, key: bytes, command: Grant | ChangeOwner, stamp_ns: int, mask: int) -> GroupRecord:
        assert 0 < command.lease <= LEASE_MAX, command
        assert self.next_token < TOKEN_LIMIT, self.next_token
        name = self.share_name(command.name)
        token, owner, lease, wall_ms = self.next_token, command.owner, command.lease, command.wall_ms
        new: GroupRecord
        if mask:
            new = weighted = WeightedRecord(key, token, 0, owner, name, lease, wall_ms, stamp_ns)
            weighted.mask, weighted.weight = mask, mask.bit_count()
        else:
            new = GroupRecord(key, token, 0, owner, name, lease, wall_ms, stamp_ns)
        new.waited_ms = command.waited_ms
        self.next_token += 1
        self.queue_due(new)
        return new

    def _extend(self, extend: Extend, stamp_ns: int) -> int:
        held = self.held.get(extend.key)
        if held is None or held.token != extend.expect:
            return NO_EFFECT
        for cursor in self.held.cursors:
            cursor.on_extend(held)
        self._unlink_due(held)
        held.renewal += 1
        held.lease = max(held.lease, extend.lease)
        assert held.lease <= LEASE_MAX, extend
        held.stamp_ns = max(held.stamp_ns, stamp_ns)
        self.queue_due(held)
        return 1

    def share_name(self, name: str) -> str:
        """Intern a client name."""
        names = self._names
        shared = names.get(name)
        if shared is None:
            if len(names) >= NAMES_SHARED_MAX:
                names.clear()
            shared = names[name] = name
        return shared

    # --- expiry order

    def queue_due(self, held: LockRecord, before: LockRecord | None = None) -> None:
        """Insert a record into its expiry list, at the end or ahead of `before`.

        A timestamp earlier than its predecessor's is raised to match, since expiring late is safe.
        """
        if held.lease > self.longest_lease:
            self.longest_lease = held.lease
        end = self.due[held.lease]
        after = end if before is None else before
        last = after.due_prev
        held.due_prev = last
        held.due_next = after
        last.due_next = after.due_prev = held
        if last.stamp_ns >= held.stamp_ns:
            held.stamp_ns = last.stamp_ns
            return
        due_ns = held.stamp_ns + held.lease * SECOND
        if due_ns < self.due_floor_ns:
            self.due_floor_ns = due_ns

    def _unlink_due(self, held: LockRecord) -> None:
        before, after = held.due_prev, held.due_next
        before.due_next = after
        after.due_prev = before
        held.due_prev = held.due_next = DETACHED

    def next_due_ns(self) -> int | None:
        """Return a time before which no lease expires, or None if no key is held.

        The time can be early, in which case `overdue` finds nothing and advances it. An expired lease stays due
        until its expiry is applied, so the caller must pace its scans.
        """
        return self.due_floor_ns if self.held.count else None

    def last_expiry_ns(self) -> int:
        """Return the latest expiry among the keys held now, or 0 if no key is held."""
        return max((end.due_prev.due_ns for end in self.due if end.due_prev is not end), default=0)

    def overdue(self, now_ns: int, limit: int, skip: Container[bytes] = _NO_KEYS) -> list[LockRecord]:
        """Return up to `limit` expired records, oldest first within each lease length.

        Keys in `skip` do not count towards the limit, so every slice makes progress. The work is bounded by
        `limit`, the size of `skip` and the 250 lists.
        """
        found: list[LockRecord] = []
        if now_ns < self.due_floor_ns:
            return found
        floor_ns = NEVER_NS
        for lease, end in enumerate(self.due):
            held = end.due_next
            if held is end:
                continue
            floor_ns = min(floor_ns, held.stamp_ns + lease * SECOND)
            stamped_until_ns = now_ns - lease * SECOND
            while held is not end and held.stamp_ns <= stamped_until_ns and len(found) < limit:
                if held.key not in skip:
                    found.append(held)
                held = held.due_next
        self.due_floor_ns = floor_ns
        return found

    # --- snapshots and lists

    def begin_snapshot(self) -> SnapshotReader:
        """Capture the current state for reading in slices."""
        cancelled, admin_ids = self.cancelled.to_bytes(), tuple(self.admin_ids)
        format_number = WEIGHTED_FORMAT if self.held.weighted else SNAPSHOT_FORMAT
        if self.held.outgrown:
            format_number = POOL_FORMAT
        header = SnapshotHeader(format_number, self.next_token, self.held.count, cancelled, admin_ids)
        return SnapshotReader(self.held, self, header)

    def oldest(self, count: int) -> list[LockRecord]:
        """Return the `count` oldest grants."""
        return list(islice(self.held.values(), count))

    def least_left(self, count: int) -> list[LockRecord]:
        """Return the `count` grants that expire first, including overdue ones."""
        return listing.least_left(self.due, count)

    def page(self, after_key: bytes, prefix: bytes, count: int, matches: listing.KeyFilter = None) -> KeyPage:
        """Start a search for the `count` smallest keys above `after_key` that have `prefix` and pass `matches`."""
        return KeyPage(self.held, self, after_key, prefix, count, matches)

    # --- whole-table operations

    def checksum(self) -> int:
        """Compute the `TableChecksum` in one call. This takes O(n) time."""
        checksum = TableChecksum(self.begin_snapshot())
        while (found := checksum.step(CHECKSUM_SLICE)) is None:
            pass
        return found

    def dismantle(self, limit: int) -> bool:
        """Free up to `limit` records of a discarded table, and return whether it is empty.

        This avoids the pause of freeing a large table at once. No other method may be called afterwards.
        """
        keys = self.held
        keys.cursors.clear()
        for _ in range(limit):
            held = keys.take_any()
            if held is None:
                for end in (keys.tokens, *self.due):
                    end.older = end.newer = end.due_prev = end.due_next = DETACHED
                return True
            self._unlink_due(held)
        return False

    def __del__(self) -> None:
        # Records form reference cycles that the garbage collector cannot see. Code that uses `held` must therefore
        # keep the table alive.
        if not sys.is_finalizing():
            while not self.dismantle(len(self.held) + 1):
                pass
