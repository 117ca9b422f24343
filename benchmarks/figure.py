"""Single measured values, and percentiles."""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from typing import NamedTuple


class Figure(NamedTuple):
    """One table row."""

    name: str
    value: float
    unit: str = ""

    def shown(self) -> str:
        return f"{number(self.value)} {self.unit}".strip()


def number(value: float) -> str:
    """Format a value with at least three significant digits."""
    return f"{value:,.0f}" if abs(value) >= 100 else f"{value:.3g}"


def print_figures(figures: Iterable[Figure]) -> None:
    for figure in figures:
        print(f"{figure.name}: {figure.shown()}", flush=True)


def markdown(header: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    if not rows:
        return "Not measured in this run."
    return "\n".join("| " + " | ".join(line) + " |" for line in (header, ["---"] * len(header), *rows))


def percentile(values: Sequence[float], percent: int) -> float:
    """Return the smallest value that `percent` % of the values do not exceed (the nearest rank)."""
    return sorted(values)[max(1, math.ceil(percent * len(values) / 100)) - 1]
