"""A single measured value for the performance pages."""

from __future__ import annotations

from typing import NamedTuple


class Figure(NamedTuple):
    """One table row. A goal is either `at_most` or `at_least`."""

    name: str
    value: float
    unit: str = ""
    at_most: float | None = None
    at_least: float | None = None
