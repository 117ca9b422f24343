"""The header of a lock table snapshot. It has its own module because mypyc cannot compile msgspec structs."""

from __future__ import annotations

import msgspec

SNAPSHOT_FORMAT = 1
SNAPSHOT_FORMATS = (SNAPSHOT_FORMAT, 2, 3)
"""By the feature level of the held records. A node writes the oldest that fits, so that older nodes can rejoin."""


class SnapshotHeader(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """The state that precedes the slices. Field order is a released format."""

    format: int
    next_token: int
    count: int
    """The total number of records in the slices."""
    ring: bytes
    """The cancelled owners, oldest first, 8 big-endian bytes each."""
    admin_ids: tuple[str, ...]
    """Oldest first."""
