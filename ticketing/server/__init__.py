"""A node: `raft`, `locks` and `node` without I/O, and beside them the `shell`, the `history` and the `admin` API."""

from ticketing.common.build_stamp import refuse_other_sources

# All compiled modules are in this package, so this check runs before any of them, and never in the client library.
refuse_other_sources()
