"""Draw one key's waits and use over time, for `locks stats` and the dashboard."""

import math
from collections.abc import Callable, Iterator, Sequence
from itertools import batched
from statistics import fmean

from ticketing.operate.api_client.usage.figures import COLUMNS, Timeline
from ticketing.operate.console.numbers import count, duration, utc
from ticketing.operate.console.text import UNKNOWN, Cell, Glyphs, Line, Tone

_LABEL_WIDTH = 8
_SCALE_WIDTH = 10
_DAY_MS = 86_400_000


def picture(timeline: Timeline, limit: int | None, width: int, height: int, glyphs: Glyphs) -> list[Line]:
    """Return two charts of `height` lines, a line for the calls that gave up if any did, and the time axis."""
    room = width - _LABEL_WIDTH - _SCALE_WIDTH
    joined = next((each for each in (1, 2, 3, 4, 5) if COLUMNS // each <= room), 6)

    def columns(values: Sequence[float | None], join: Callable[[list[float]], float]) -> list[float | None]:
        known = ([each for each in some if each is not None] for some in batched(values, joined, strict=True))
        return [join(some) if some else None for some in known]

    waits, in_use = columns(timeline.wait_max_ms, max), columns(timeline.mean_in_use, fmean)
    longest_ms = max((each for each in waits if each is not None), default=None)
    # Readers, and permits under an earlier limit, can exceed the limit.
    most = max(limit or 1, math.ceil(max(timeline.mean_in_use) - 0.05))
    lines = [
        *_chart("wait", waits, longest_ms or 0, duration(longest_ms), height, Tone.WARN, glyphs),
        *_chart("in use", in_use, most, count(most), height, Tone.BAR, glyphs),
    ]
    if any(timeline.gave_up):
        gave_up = [each or None for each in columns(timeline.gave_up, sum)]
        calls = max(each or 0 for each in gave_up)
        lines += _chart("gave up", gave_up, calls, count(calls), 1, Tone.BAD, glyphs)
    return [*lines, _axis(timeline, len(waits), joined)]


def _chart(
    label: str,
    values: Sequence[float | None],
    top: float,
    scale: str,
    height: int,
    tone: Tone,
    glyphs: Glyphs,
) -> Iterator[Line]:
    """Draw None as a blank, zero as the lowest bar, and any other value higher."""
    steps = len(glyphs.sparks)
    levels = [
        0 if value is None else 1 if value <= 0 else max(2, round(value / top * steps * height))
        for value in values
    ]
    for row in reversed(range(height)):
        bars = "".join((" " + glyphs.sparks)[min(steps, max(0, level - row * steps))] for level in levels)
        is_top = row == height - 1
        yield [
            Cell((label if is_top else "").ljust(_LABEL_WIDTH), Tone.DIM),
            Cell(bars, tone),
            Cell((" unknown" if scale == UNKNOWN else f" {scale}") if is_top else "", Tone.DIM),
        ]


def _axis(timeline: Timeline, width: int, joined: int) -> Line:
    window = timeline.window
    pattern = "%m-%d %H:%M" if window.length_ms >= _DAY_MS else "%H:%M:%S"
    first, last = utc(window.from_ms, pattern), utc(window.to_ms, pattern)
    room = width - len(first) - len(last)
    middle = f"{duration(timeline.step_ms * joined)} a column"
    text = first + (middle if len(middle) + 2 <= room else " ").center(room) + last
    return [Cell(f"{' ' * _LABEL_WIDTH}{text} UTC", Tone.DIM)]
