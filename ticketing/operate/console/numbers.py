"""Format durations, counts, bars and sparklines. An unknown value is a hyphen, never a zero."""

import time
from collections.abc import Sequence

from ticketing.common.advice import Duration, Phrase, Prose
from ticketing.operate.console.text import UNKNOWN, Glyphs


def duration(ms: float | None) -> str:
    """Format a duration in at most six cells: `850ms`, `4.2s`, `3m12s`, `2h05m`, `400d`."""
    if ms is None:
        return UNKNOWN
    if ms < 0:
        return "-" + duration(-ms) if ms <= -1 else "0ms"
    if ms < 1_000:
        return f"{int(ms)}ms"
    seconds = ms / 1_000
    if seconds < 10:
        return f"{int(seconds * 10) / 10:.1f}s"
    whole = int(seconds)
    if whole < 60:
        return f"{whole}s"
    if whole < 3_600:
        return f"{whole // 60}m{whole % 60:02d}s"
    if whole < 86_400:
        return f"{whole // 3_600}h{whole % 3_600 // 60:02d}m"
    days = whole // 86_400
    return f"{days}d{whole % 86_400 // 3_600:02d}h" if days < 100 else f"{days}d"


def with_durations(text: Prose) -> Phrase:
    """Return a message for a terminal, with each of its durations in the form of `duration`."""
    return Phrase(*(duration(part.ms) if isinstance(part, Duration) else part for part in Phrase(text).parts))


def count(value: float | None) -> str:
    """Format a count as `999,999` or `1.2M`."""
    if value is None:
        return UNKNOWN
    if abs(value) < 1_000_000:
        return f"{value:,.0f}"
    for limit, letter in ((10**9, "M"), (10**12, "G")):
        if abs(value) < limit:
            return f"{value / (limit / 1_000):.1f}{letter}"
    return f"{value / 10**12:.1f}T"


def rate(value: float | None) -> str:
    """Format events per second."""
    if value is None:
        return UNKNOWN
    return f"{value:.1f}" if 0 < value < 10 else count(round(value))


def percent(value: float | None) -> str:
    """Format a fraction as a percentage."""
    return UNKNOWN if value is None else f"{value * 100:.0f}%"


def difference(ms: float | None, error_ms: float | None, glyphs: Glyphs) -> str:
    """Format a clock difference and its error in milliseconds: `+1.2±0.3`."""
    if ms is None:
        return UNKNOWN
    if error_ms is None:
        return f"{ms:+.1f}"
    return f"{ms:+.1f}{glyphs.plus_minus}{error_ms:.1f}"


def bar(fraction: float | None, width: int, glyphs: Glyphs) -> str:
    """Draw a progress bar. It is empty only at zero and full only at one."""
    if width <= 0:
        return ""
    if fraction is None:
        return " " * width
    steps = len(glyphs.bars)
    maximum = width * steps
    filled = round(min(1.0, max(0.0, fraction)) * maximum)
    if fraction > 0 and filled == 0:
        filled = 1
    if fraction < 1 and filled == maximum:
        filled = maximum - 1
    whole, rest = divmod(filled, steps)
    text = glyphs.bars[-1] * whole
    if rest:
        text += glyphs.bars[rest - 1]
    return text + glyphs.empty * (width - len(text))


def sparkline(values: Sequence[float | None], width: int, glyphs: Glyphs) -> str:
    """Draw the last `width` values, scaled to their maximum, with the newest on the right and gaps for None."""
    if width <= 0:
        return ""
    shown = list(values[-width:])
    maximum = max((value for value in shown if value is not None), default=0.0)
    top = len(glyphs.sparks) - 1
    drawn = []
    for value in shown:
        if value is None:
            drawn.append(" ")
        elif value <= 0 or maximum <= 0:
            drawn.append(glyphs.sparks[0])
        else:
            drawn.append(glyphs.sparks[max(1, round(value / maximum * top))])
    return "".join(drawn).rjust(width)


def utc(wall_ms: float, pattern: str = "%H:%M:%S") -> str:
    """Format a wall-clock time in UTC, so that it can be compared with the logs of any host."""
    return time.strftime(pattern, time.gmtime(wall_ms / 1_000))
