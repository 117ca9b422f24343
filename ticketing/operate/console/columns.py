"""Share a line's width among the columns of a table, for the commands' pages and for the dashboard."""

from collections.abc import Hashable, Mapping
from typing import NamedTuple


class Span(NamedTuple):
    """The room that one column needs and can use, in terminal cells."""

    least: int
    most: int
    rank: int = 0
    """The highest rank is dropped first. Rank 0 is never dropped."""
    share: int = 0
    """Spare width goes to the columns in turn, this many cells at a time. With 0, it goes to the narrowest."""


def overflow[Column: Hashable](widths: Mapping[Column, int], width: int, gap: int) -> int:
    """Return by how many cells the columns and the gaps between them exceed `width`. Spare width is negative."""
    return sum(widths.values()) + gap * (len(widths) - 1) - width


def fit_columns[Column: Hashable](spans: Mapping[Column, Span], width: int, gap: int) -> dict[Column, int]:
    """Return the columns to show, in order, with their widths. They overflow if those of rank 0 alone do."""
    widths = {column: span.least for column, span in spans.items()}

    def turn(column: Column) -> int:
        span = spans[column]
        return (widths[column] - span.least) // span.share if span.share else widths[column]

    while overflow(widths, width, gap) > 0:
        minor = max(reversed(widths), key=lambda column: spans[column].rank)
        if not spans[minor].rank:
            break
        del widths[minor]
    for _ in range(-overflow(widths, width, gap)):
        if growing := [column for column in widths if widths[column] < spans[column].most]:
            widths[min(growing, key=turn)] += 1
    return widths
