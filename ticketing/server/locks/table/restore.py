"""Builds a lock table from a snapshot's header and slices."""

from collections.abc import Iterator
from heapq import heappop, heappush

import msgspec

from ticketing.common.units import RATE_PER_MILLE
from ticketing.protocol.fields import LEASE_MAX, SHARED, TOKEN_LIMIT, is_valid_group, parse_mask
from ticketing.server.locks.table.cancelled_owners import CancelledOwners
from ticketing.server.locks.table.record import DETACHED, GroupRecord, LockRecord, WeightedRecord, permit_key
from ticketing.server.locks.table.semaphore import lowest_slot
from ticketing.server.locks.table.snapshot import HeldRecord
from ticketing.server.locks.table.snapshot_header import POOL_FORMAT, SNAPSHOT_FORMATS, SnapshotHeader
from ticketing.server.locks.table.table import ADMIN_IDS_MAX, LockTable

_decoder = msgspec.msgpack.Decoder(list[HeldRecord])


class BadSnapshot(Exception):  # noqa: N818
    """A snapshot is malformed or has an unknown format. Nothing was installed."""


class SnapshotLoader:
    """Builds the table of one snapshot. Any method can raise `BadSnapshot`, after which the loader is unusable.

    `receipt_ns` is this node's elapsed time when the header arrived. `sender_clock_ns` is the sender's, sampled
    before it sent the first byte. Each timestamp becomes the receipt time minus 0.998 of its age. Clock rates
    differ by less than 0.2 %, so no lease starts earlier than it really did.
    """

    __slots__ = (
        "_count",
        "_extended",
        "_last_token",
        "_merging",
        "_outgrown",
        "_receipt_ns",
        "_sender_clock_ns",
        "_table",
    )

    def __init__(self, header: SnapshotHeader, receipt_ns: int, sender_clock_ns: int) -> None:
        if header.format not in SNAPSHOT_FORMATS:
            raise BadSnapshot(
                f"lock snapshot of format {header.format}, this program reads up to {SNAPSHOT_FORMATS[-1]}"
            )
        if not 0 < header.next_token < TOKEN_LIMIT or len(header.admin_ids) > ADMIN_IDS_MAX:
            raise BadSnapshot(
                f"invalid header: next token {header.next_token}, {len(header.admin_ids)} admin ids"
            )
        table = LockTable(header.next_token)
        try:
            table.cancelled = CancelledOwners.from_bytes(header.ring)
        except ValueError as error:
            raise BadSnapshot(str(error)) from error
        table.admin_ids = dict.fromkeys(header.admin_ids)
        self._table = table
        self._count = header.count
        self._outgrown = header.format == POOL_FORMAT
        self._receipt_ns = receipt_ns
        self._sender_clock_ns = sender_clock_ns
        self._last_token = 0
        # One heap per lease length. Records arrive in token order, which is also timestamp order except for
        # extended ones, so those are merged in at the end.
        self._extended: dict[int, list[tuple[int, int, LockRecord]]] = {}
        self._merging: Iterator[None] | None = None

    def abandon(self) -> LockTable:
        """Return the partial table, for the caller to dismantle."""
        return self._table

    def feed(self, data: memoryview | bytes) -> None:
        """Add the next slice."""
        assert self._merging is None
        try:
            records = _decoder.decode(data)
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            raise BadSnapshot(f"lock snapshot slice of {len(data)} bytes cannot be read: {error}") from error
        if len(self._table.held) + len(records) > self._count:
            raise BadSnapshot(f"more held keys than the {self._count} in the header")
        for record in records:
            self._take(record)

    def _take(self, record: HeldRecord) -> None:
        key, token, renewal, owner, name, lease, granted_wall_ms, stamp_ns = record
        table = self._table
        if (
            not self._last_token < token < table.next_token
            or key in table.held
            or key in table.held.semaphores
        ):
            raise BadSnapshot(f"duplicate or out-of-order record: {key!r} with fencing token {token}")
        if not (0 < lease <= LEASE_MAX and owner > 0 and renewal >= 0):
            raise BadSnapshot(f"invalid record {key!r}: lease {lease}, owner {owner}, renewal {renewal}")
        age_ns = max(0, self._sender_clock_ns - stamp_ns)
        own_stamp_ns = self._receipt_ns - age_ns * RATE_PER_MILLE // 1000
        kind: type[LockRecord] = LockRecord
        if b"\n" in key:
            kind = WeightedRecord if key.count(b"\n") == 3 else GroupRecord
        held = kind(key, token, renewal, owner, table.share_name(name), lease, granted_wall_ms, own_stamp_ns)
        self._last_token = token
        if isinstance(held, GroupRecord):
            self._add_group(held)
        else:
            table.held.add(held)
        if renewal:
            # Valid links are needed in case the loader is abandoned before the merge.
            held.due_prev = held.due_next = DETACHED
            heappush(self._extended.setdefault(lease, []), (own_stamp_ns, token, held))
        else:
            table.queue_due(held)

    def _add_group(self, held: GroupRecord) -> None:
        """Unpack the key field that `record_of` wrote, and insert the record."""
        index = self._table.held
        try:
            lines = held.key.split(b"\n")
            if isinstance(held, WeightedRecord):
                held.mask = parse_mask(lines.pop())
                held.weight = held.mask.bit_count()
            keys, limit, slot = lines
            held.keys, held.limit, held.slot = tuple(keys.split(b" ")), int(limit), int(slot)
        except ValueError as error:
            raise BadSnapshot(f"invalid key set or permit {held.key!r}") from error
        held.key = permit_key(held.keys[0], held.slot) if held.limit else held.keys[0]
        in_pool = self._outgrown and held.limit not in (0, SHARED) and index.takes_permits(held.keys[0])
        if (
            not _is_well_formed(held)
            or index.taken_slots(held.keys[0]) & (held.mask or 1 << held.slot)
            or not (in_pool or index.can_grant(held.keys, held.limit, held.weight))
        ):
            raise BadSnapshot(f"invalid or overlapping key set or permit {held.key!r}")
        index.add_group(held)

    def finish_slice(self, limit: int = 500) -> LockTable | None:
        """Merge about `limit` records. Return the table when it is complete, otherwise None."""
        if self._merging is None:
            if len(self._table.held) != self._count:
                raise BadSnapshot(f"{len(self._table.held)} held keys, the header said {self._count}")
            self._merging = self._merge_extended(limit)
        for _ in self._merging:
            return None
        return self._table

    def finish(self) -> LockTable:
        """Complete the table in one call."""
        while (table := self.finish_slice()) is None:
            pass
        return table

    def _merge_extended(self, limit: int) -> Iterator[None]:
        work = 0
        for lease, extended in self._extended.items():
            end = self._table.due[lease]
            at = end.due_next
            while extended:
                stamp_ns, _, held = heappop(extended)
                while at is not end and at.stamp_ns <= stamp_ns:
                    at = at.due_next
                    work += 1
                    if work >= limit:
                        yield
                        work = 0
                self._table.queue_due(held, before=at)
                work += 1
                if work >= limit:
                    yield
                    work = 0


def _is_well_formed(held: GroupRecord) -> bool:
    if not is_valid_group(held.keys, held.limit, held.weight) or not 0 <= held.slot < max(1, held.limit):
        return False
    if isinstance(held, WeightedRecord):
        return (
            held.weight > 1 and lowest_slot(held.mask) == held.slot and held.mask.bit_length() <= held.limit
        )
    return True
