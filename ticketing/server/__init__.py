"""A node: `raft`, `locks` and `node` without I/O, and beside them the `shell`, the `history` and the `admin` API."""
