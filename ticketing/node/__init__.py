"""The logic of one node, without I/O. See docs/internals/architecture.md."""
