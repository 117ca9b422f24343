"""Reads a consistent snapshot of a lock table in slices while entries continue to be applied.

The header captures the small state at once, and the records follow in token order. A record that changes before it
has been read is copied first, so only those records need extra memory.
"""

from heapq import heappop, heappush

import msgspec

from ticketing.server.locks.table.index import HeldKeys, TokenCursor
from ticketing.server.locks.table.record import GroupRecord, LockRecord
from ticketing.server.locks.table.snapshot_header import SnapshotHeader

HeldRecord = tuple[bytes, int, int, int, str, int, int, int]
"""Key, fencing token, renewal, owner, label, lease (s), grant time (Unix ms), timestamp (sender's elapsed ns)."""

_encoder = msgspec.msgpack.Encoder()


def record_of(held: LockRecord) -> HeldRecord:
    """Return a record in its wire form. A group's key field has a line each for its keys, limit, slot and any mask."""
    key = held.key
    if isinstance(held, GroupRecord):
        key = b"%b\n%d\n%d" % (b" ".join(held.keys), held.limit, held.slot)
        if held.mask:
            key += b"\n%x" % held.mask
    return (
        key,
        held.token,
        held.renewal,
        held.owner,
        held.label,
        held.lease,
        held.granted_wall_ms,
        held.stamp_ns,
    )


class SnapshotReader(TokenCursor):
    """The table as it was when the reader was created. Read it to the end or close it. Several can be open."""

    __slots__ = ("_done_token", "_end_token", "_header", "_saved", "_saved_tokens")

    def __init__(self, index: HeldKeys, table: object, header: SnapshotHeader) -> None:
        super().__init__(index, table)
        self._header = header
        self._end_token = header.next_token
        self._done_token = 0  # records up to this token have been read
        # Invariant: the dict and the heap hold the same tokens, all between _done_token and _end_token.
        self._saved: dict[int, HeldRecord] = {}
        self._saved_tokens: list[int] = []

    def header(self) -> SnapshotHeader:
        """Return the header. The sender samples its clock after this call."""
        return self._header

    def next_slice(self, max_records: int) -> bytes:
        """Return up to `max_records` encoded records for `SnapshotLoader.feed`, or empty bytes at the end."""
        records = self.next_records(max_records)
        return _encoder.encode(records) if records else b""

    def next_records(self, max_records: int) -> list[HeldRecord]:
        """Return up to `max_records` records, or an empty list at the end."""
        assert max_records > 0
        records: list[HeldRecord] = []
        saved, saved_tokens = self._saved, self._saved_tokens
        live, end = self.at, self.index.tokens
        while len(records) < max_records:
            more_live = live is not end and live.token < self._end_token
            if saved_tokens and (not more_live or saved_tokens[0] <= live.token):
                token = heappop(saved_tokens)
                records.append(saved.pop(token))
                if more_live and live.token == token:
                    live = live.newer
            elif more_live:
                records.append(record_of(live))
                live = live.newer
            else:
                break
        self.at = live
        if not records:
            self.close()
            return records
        self._done_token = records[-1][1]
        return records

    def on_remove(self, held: LockRecord) -> None:
        """Copy the record if it has not been read yet."""
        self.on_extend(held)
        super().on_remove(held)

    def on_extend(self, held: LockRecord) -> None:
        """Copy the record if it has not been read yet."""
        token = held.token
        if self._done_token < token < self._end_token and token not in self._saved:
            self._saved[token] = record_of(held)
            heappush(self._saved_tokens, token)

    def close(self) -> None:
        """Free the copies. `next_slice` returns nothing after this."""
        super().close()
        self._saved.clear()
        self._saved_tokens.clear()
        self._end_token = 0
