"""The history of grants on disk. See docs/internals/history.md."""
