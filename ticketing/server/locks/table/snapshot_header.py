"""The header of a lock table snapshot. It has its own module because mypyc cannot compile msgspec structs."""

import msgspec

SNAPSHOT_FORMAT = 1
WEIGHTED_FORMAT = 4
"""Written only while a weighted grant is held. The record of such a grant also has a mask of slots."""
POOL_FORMAT = 5
"""Written only while a pool has outgrown the limit of one of its holders, which is damage in any other format."""
SNAPSHOT_FORMATS = (SNAPSHOT_FORMAT, 2, 3, WEIGHTED_FORMAT, POOL_FORMAT)
"""The first three have the same layout. Formats 2 and 3 are only read, because a saved state may have them."""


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
