"""Counts that take no memory while they are zero."""


def add_count[Key](counts: dict[Key, int], key: Key, change: int) -> None:
    """Change a count, and drop it if it becomes zero."""
    if count := counts.pop(key, 0) + change:
        counts[key] = count
