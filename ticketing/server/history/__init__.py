"""The history of grants on disk. See design/history.md."""
