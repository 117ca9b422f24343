"""Draws sales against arriving buyers as an SVG file. The same results always give the same text."""

import statistics
from collections.abc import Iterator
from pathlib import Path

from benchmarks.figure import NOT_MEASURED
from benchmarks.results import Results
from benchmarks.rush import plan
from benchmarks.rush.tables import grouped

FILE = Path("docs/images/rush.svg")
TITLE = "Sales a second against arriving buyers, for ticketing, PostgreSQL, Redis and etcd"
WIDTH, HEIGHT = 720, 422
LEFT, RIGHT, TOP, BOTTOM = 60, 690, 50, 290
"""The edges of the plot."""
RATE_MAX, SALES_MAX = plan.CHART[-1].rate, 800
STYLES = (
    ("#0072b2", "none"),
    ("#56b4e9", "16 3"),
    ("#d55e00", "9 4"),
    ("#009e73", "2 4"),
    ("#777777", "9 4 2 4"),
)
"""Each system has a colour and a dash pattern, so that the chart needs no colour vision."""


def link(results: Results, path: str) -> str:
    return f"![{TITLE}]({path})" if grouped(results, plan.PEERS) else NOT_MEASURED


def draw(results: Results) -> str | None:
    if not grouped(results, plan.PEERS):
        return None
    head = (
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{HEIGHT}" viewBox="0 0 {WIDTH} {HEIGHT}"'
        f' font-family="sans-serif" font-size="14" fill="#222"><title>{TITLE}</title>'
        f'<rect width="{WIDTH}" height="{HEIGHT}" fill="#fff"/>'
    )
    return "\n".join([head, *_axes(), *_systems(results), "</svg>\n"])


def _x(rate: float) -> int:
    return round(LEFT + (RIGHT - LEFT) * rate / RATE_MAX)


def _y(sales: float) -> int:
    return round(BOTTOM - (BOTTOM - TOP) * sales / SALES_MAX)


def _text(x: int, y: int, text: str, anchor: str = "start") -> str:
    return f'<text x="{x}" y="{y}" text-anchor="{anchor}">{text}</text>'


def _axes() -> Iterator[str]:
    yield _text(
        20, TOP - 22, "Sales a second (no database: holders sleep for 5 ms, so 4 seats allow at most 800)"
    )
    for sales in range(0, SALES_MAX + 1, 200):
        yield f'<path d="M{LEFT} {_y(sales)}H{RIGHT}" stroke="#ddd"/>'
        yield _text(LEFT - 10, _y(sales) + 5, str(sales), "end")
    for rate in range(0, RATE_MAX + 1, 2_000):
        yield _text(_x(rate), BOTTOM + 20, f"{rate:,}", "middle")
    yield _text((LEFT + RIGHT) // 2, BOTTOM + 42, "Arriving buyers a second", "middle")


def _systems(results: Results) -> Iterator[str]:
    """Yield each system's line through its medians, a bar over each range, and its entry in the legend."""
    runs = grouped(results, plan.PEERS, "system", "rate")
    for number, (system, (colour, dashes)) in enumerate(zip(plan.CHART_SYSTEMS, STYLES, strict=True)):
        points = []
        for load in plan.CHART:
            sales = [run["sales_per_s"] for run in runs[system.name, load.rate]]
            x, y = _x(load.rate), _y(statistics.median(sales))
            points.append(f"{x} {y}")
            yield f'<path d="M{x} {_y(min(sales))}V{_y(max(sales))}" stroke="{colour}"/>'
            yield f'<circle cx="{x}" cy="{y}" r="3.5" fill="{colour}"/>'
        x, y = LEFT + 280 * (number % 2), BOTTOM + 68 + 22 * (number // 2)
        stroke = f'fill="none" stroke="{colour}" stroke-width="2.5" stroke-dasharray="{dashes}"'
        yield f'<path d="M{"L".join(points)}M{x} {y}h35" {stroke}/>'
        yield _text(x + 45, y + 5, system.title)
