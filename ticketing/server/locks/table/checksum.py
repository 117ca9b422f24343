"""Computes a lock table's checksum in slices while entries continue to be applied."""

from hashlib import blake2b

import msgspec

from ticketing.server.locks.table.snapshot import SnapshotReader

_encode = msgspec.msgpack.Encoder().encode


class TableChecksum:
    """A 64-bit digest of a snapshot's replicated state, equal on all nodes at the same log index.

    Timestamps are local and are left out. Call `step` until it finishes, or call `close`.
    """

    __slots__ = ("_digest", "_reader")

    def __init__(self, reader: SnapshotReader) -> None:
        self._reader = reader
        self._digest = blake2b(digest_size=8)
        header = self._reader.header()
        self._digest.update(_encode((header.next_token, header.ring, list(header.admin_ids))))

    def step(self, limit: int) -> int | None:
        """Hash up to `limit` more keys. Return the checksum when none is left, otherwise None."""
        records = self._reader.next_records(limit)
        if not records:
            return int.from_bytes(self._digest.digest(), "big")
        for key, token, renewal, owner, name, lease, granted_wall_ms, _stamp_ns in records:
            self._digest.update(_encode(((key, token, renewal, owner, name), lease, granted_wall_ms)))
        return None

    def close(self) -> None:
        """Abandon the computation and free its memory."""
        self._reader.close()
