"""Format values as table cells. An unknown value is a hyphen."""

import os
import time

from ticketing.operate.console.output import printable


def cell(value: object, template: str = "{}") -> str:
    """Format a value with a `str.format` template."""
    return "-" if value is None else template.format(value)


def text(value: object) -> str:
    """Format untrusted text, escaping control characters."""
    return printable(str(value)) if value not in (None, "") else "-"


def short_path(path: object) -> str:
    """Shorten a path below the working directory to its relative form."""
    return str(path).removeprefix(os.path.join(os.path.realpath("."), ""))  # noqa: PTH118 - adds the slash


def seconds(milliseconds: object) -> str:
    """Format a duration for plain text. Pages use the dashboard's `duration`."""
    if not isinstance(milliseconds, int | float):
        return "-"
    value = milliseconds / 1000
    if value >= 3600:
        return f"{value / 3600:.1f} h"
    return f"{value:.1f} s" if value < 100 else f"{value:.0f} s"


def utc(wall_ms: float) -> str:
    """Format a Unix time in milliseconds."""
    return time.strftime("%Y-%m-%d %H:%M:%S", time.gmtime(wall_ms / 1000))


def measurement(value: float | None, error: float | None, unit: str = "ms") -> str:
    """Format a signed measurement with its error bound."""
    if value is None:
        return "-"
    return f"{value:+.1f} {unit}" + ("" if error is None else f" ± {error:.1f}")


def failures_left(redundancy: int | None) -> str:
    """Say how many more nodes may fail."""
    return "no majority" if (redundancy or 0) < 0 else f"failures tolerated {cell(redundancy)}"
