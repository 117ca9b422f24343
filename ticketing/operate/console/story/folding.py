"""Shorten the story: one line for nodes that did the same, and one for a series of repeats."""

from collections.abc import Iterable, Sequence

from ticketing.operate.console.story import wording
from ticketing.operate.console.story.line import Line, named
from ticketing.operate.console.story.wording import length_of_time

TOGETHER_MS = 3_000
SERIES_GAP_MS = 120_000
"""A longer pause ends a series."""
SINGLY_MAX = 3
"""This many repeats are still listed one by one, because their order and their keys matter."""


def shorten(lines: Iterable[Line]) -> list[Line]:
    """Merge and fold lines, which must be oldest first. A series stands at its end, so a running one stays in sight."""
    merged = _merged(lines)
    running: dict[str, list[int]] = {}
    series: list[list[int]] = []
    for at, line in enumerate(merged):
        members = running.get(series_of(line))
        if members is None or line.time_ms - merged[members[-1]].time_ms > SERIES_GAP_MS:
            series.append(members := [])
            running[series_of(line)] = members
        members.append(at)
    shown: dict[int, Line] = {}
    for members in series:
        if len(members) > (1 if merged[members[0]].topic == "overload" else SINGLY_MAX):
            shown[members[-1]] = _summary([merged[at] for at in members])
        else:
            shown |= {at: merged[at] for at in members}
    return [shown[at] for at in sorted(shown)]


def series_of(line: Line) -> str:
    """Return what a line has in common with its repeats."""
    return line.series or line.text


def _merged(lines: Iterable[Line]) -> list[Line]:
    merged: list[Line] = []
    for line in lines:
        last = merged[-1] if merged else None
        if (
            last
            and line.nodes
            and line.topic != "overload"
            and last.words == line.words
            and line.time_ms - last.time_ms < TOGETHER_MS
        ):
            merged[-1] = last._replace(nodes=tuple(dict.fromkeys(last.nodes + line.nodes)))
        else:
            merged.append(line)
    return merged


def _summary(lines: Sequence[Line]) -> Line:
    last, reports = lines[-1], [line.source for line in lines]
    # A count of refusals covers the second before its report.
    span_ms = last.time_ms - lines[0].time_ms + 1_000 * (last.source.event.what == "counts")
    when = f" in the past {length_of_time(span_ms)}" if span_ms >= 1_000 else ""
    match last.source.event.what:
        case "counts":
            words, hint = wording.refusals(reports, when)
        case "expired" | "revoked":
            words, hint = wording.ends_of_grants(reports, when)
        case "loop":
            longest_ms = max(each.event.longest_ms for each in reports)
            longest = f", for up to {length_of_time(longest_ms)}" if longest_ms else ""
            words = f"{named([each.node for each in reports])} stalled {len(lines):,} times{when}{longest}."
            hint = last.hint
        case _:
            words, hint = f"{last.text.removesuffix('.')} ({len(lines):,} times{when}).", last.hint
    return last._replace(words=words, nodes=(), hint=hint)
