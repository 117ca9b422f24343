"""The table of operations."""

from itertools import product

from benchmarks.figure import markdown, ratio, values, with_range
from benchmarks.operations.plan import BESIDE_PAUSES, CALLERS, COMMAND, OPERATIONS, PART, PLAIN, WORKERS
from benchmarks.results import Results

COLUMNS = tuple(product(CALLERS, (False, True)))


def table(results: Results) -> str:
    """Give a plain lock's CPU time, and the ratio of each other operation to it within a round."""
    groups = results.grouped(PART, "interface", "operation", "callers", "large")

    def cell(interface: str, title: str, column: tuple[int, bool]) -> str:
        if not (runs := groups.get((interface, title, *column))):
            return ""
        if title == PLAIN:
            return with_range(values(runs, "cpu_us")) + " µs"
        return ratio(runs, groups[interface, PLAIN, *column], "cpu_us")

    titles = dict.fromkeys([*OPERATIONS, BESIDE_PAUSES, *(title for _, title, *_ in groups)])
    rows = [
        [interface, title, *cells]
        for interface, title in product([*WORKERS, COMMAND], titles)
        if any(cells := [cell(interface, title, column) for column in COLUMNS])
    ]
    header = [
        f"{callers} caller{'s' * (callers > 1)}, {'large' if large else 'small'}"
        for callers, large in COLUMNS
    ]
    return markdown(["Interface", "Operation", *header], rows)
