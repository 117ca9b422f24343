"""Arithmetic on sets of periods. A period includes both of its ends, which are Unix milliseconds."""

from collections.abc import Iterable

from ticketing.server.node.management.history import TIME_LIMIT_MS

type Period = tuple[int, int]


def union(periods: Iterable[Period]) -> list[Period]:
    """Return the same times as separate periods, oldest first. A period that ends before it begins is empty."""
    joined: list[Period] = []
    for from_ms, to_ms in sorted(each for each in periods if each[0] <= each[1]):
        if joined and from_ms <= joined[-1][1] + 1:
            joined[-1] = joined[-1][0], max(joined[-1][1], to_ms)
        else:
            joined.append((from_ms, to_ms))
    return joined


def complement(periods: Iterable[Period]) -> list[Period]:
    """Return all other times."""
    joined = union(periods)
    starts, ends = [0, *(to_ms + 1 for _, to_ms in joined)], [from_ms - 1 for from_ms, _ in joined]
    return union(zip(starts, [*ends, TIME_LIMIT_MS], strict=True))


def without(periods: Iterable[Period], removed: Iterable[Period]) -> list[Period]:
    """Return the times of `periods` that are not in `removed`."""
    return complement([*complement(periods), *removed])
