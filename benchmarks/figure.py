"""Single measured values, percentiles and ratios."""

import math
import statistics
import textwrap
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Any, NamedTuple

NOT_MEASURED = "Not measured in this run."
Runs = list[dict[str, Any]]
fill = partial(textwrap.fill, width=120, break_on_hyphens=False)


class Figure(NamedTuple):
    """One table row."""

    name: str
    value: float
    unit: str = ""
    trials: Sequence[float] = ()
    """The values whose median this is, if there were several."""

    @classmethod
    def median(cls, name: str, trials: Sequence[float], unit: str) -> Figure:
        return cls(name, statistics.median(trials), unit, trials)

    def shown(self) -> str:
        return f"{with_range(self.trials) if self.trials else number(self.value)} {self.unit}".strip()


def number(value: float) -> str:
    """Format a value with at least three significant digits."""
    return f"{value:,.0f}" if abs(value) >= 100 else f"{value:.3g}"


def with_range(values: Sequence[float], show: Callable[[float], str] = number) -> str:
    """Format the median, then the lowest and the highest value if they differ."""
    low, middle, high = map(show, (min(values), statistics.median(values), max(values)))
    return middle if low == high else f"{middle} ({low} to {high})"


def values(runs: Runs, statistic: str, unit: float = 1) -> list[float]:
    return [run[statistic] / unit for run in runs]


def median(runs: Runs, statistic: str, unit: float = 1) -> float:
    return statistics.median(values(runs, statistic, unit))


def ratio(runs: Runs, baseline: Runs, statistic: str = "rate") -> str:
    """Return the median over the rounds of the ratio within a round, then the lowest and the highest."""
    if runs is baseline:
        return "1"
    divisors = {run["round"]: run[statistic] for run in baseline}
    return with_range([run[statistic] / divisors[run["round"]] for run in runs], "{:.2f}".format)


def print_figures(figures: Iterable[Figure]) -> None:
    for figure in figures:
        print(f"{figure.name}: {figure.shown()}", flush=True)


def markdown(header: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    if not rows:
        return NOT_MEASURED
    return "\n".join("| " + " | ".join(line) + " |" for line in (header, ["---"] * len(header), *rows))


def percentile(values: Sequence[float], percent: int) -> float:
    """Return the smallest value that `percent` % of the values do not exceed (the nearest rank)."""
    return sorted(values)[max(1, math.ceil(percent * len(values) / 100)) - 1]
