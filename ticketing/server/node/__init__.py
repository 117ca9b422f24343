"""The logic of one node, without I/O. See design/architecture.md."""
