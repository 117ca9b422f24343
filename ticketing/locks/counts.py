"""Counts that take no memory while they are zero."""

from __future__ import annotations

from typing import TypeVar

_Key = TypeVar("_Key")


def add_count(counts: dict[_Key, int], key: _Key, change: int) -> None:
    """Change a count, and drop it if it becomes zero."""
    if count := counts.pop(key, 0) + change:
        counts[key] = count
