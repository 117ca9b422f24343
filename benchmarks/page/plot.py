"""Log-log line plots as SVG."""

from __future__ import annotations

import io
from collections.abc import Sequence
from typing import NamedTuple

import matplotlib
from matplotlib.figure import Figure
from matplotlib.ticker import EngFormatter, LogLocator


class Line(NamedTuple):
    """One series, with its points from left to right. Reference servers are dashed."""

    name: str
    points: Sequence[tuple[float, float]]
    dashed: bool = False


def plot(title: str, x_name: str, y_name: str, lines: Sequence[Line]) -> str:
    """Return an SVG image. All coordinates must be positive."""
    figure = Figure(figsize=(10, 5), layout="constrained")
    axes = figure.add_subplot(title=title, xlabel=x_name, ylabel=y_name, xscale="log", yscale="log")
    for number, line in enumerate(lines):
        xs, ys = zip(*line.points, strict=True)
        axes.plot(xs, ys, "o--" if line.dashed else "o-", label=line.name, gid=f"series-{number}")
    for axis in (axes.xaxis, axes.yaxis):
        axis.set_major_locator(LogLocator(subs=(1, 2, 5)))
        axis.set_major_formatter(EngFormatter(sep=""))
    axes.minorticks_off()
    axes.grid(alpha=0.3)
    if lines:
        figure.legend(loc="outside right center", frameon=False, handlelength=3)
    svg = io.StringIO()
    # A fixed salt and no date make the file depend only on the data.
    with matplotlib.rc_context({"svg.hashsalt": "ticketing", "svg.fonttype": "none"}):
        figure.savefig(svg, format="svg", metadata={"Date": None})
    return svg.getvalue()
