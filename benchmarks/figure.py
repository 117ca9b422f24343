"""A single measured value for the performance pages."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple


class Figure(NamedTuple):
    """One table row. A goal is either `at_most` or `at_least`."""

    name: str
    value: float
    unit: str = ""
    at_most: float | None = None
    at_least: float | None = None

    def goal(self) -> str:
        """Format the goal, or return an empty string if there is none."""
        if self.at_most is not None:
            return f"≤ {self.at_most:g}"
        return "" if self.at_least is None else f"≥ {self.at_least:g}"

    def shown(self) -> str:
        """Format the value with its unit, and say whether it meets the goal."""
        number = f"{self.value:,.0f}" if abs(self.value) >= 100 else f"{self.value:.3g}"
        text = f"{number} {self.unit}".strip()
        if self.at_most is not None:
            met = self.value <= self.at_most
        elif self.at_least is not None:
            met = self.value >= self.at_least
        else:
            return text
        return f"{text}, {'met' if met else '**missed**'}"


def print_figures(figures: Iterable[Figure]) -> None:
    for figure in figures:
        print(f"{figure.name}: {figure.shown()}", flush=True)
