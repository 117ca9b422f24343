"""The story of a cluster, which grows as reports arrive."""

import heapq
from collections import deque
from collections.abc import Iterable

from ticketing.operate.api_client.events import Report
from ticketing.operate.console.story.folding import series_of, shorten
from ticketing.operate.console.story.index import GRACE_MS
from ticketing.operate.console.story.line import Line
from ticketing.operate.console.story.narrator import narrate
from ticketing.operate.console.story.wording import is_load, load_line

REPORTS_MAX = 2_048
"""The reports about the load and the others each have this bound, so refusals never displace an election."""
SETTLE_S = 1.0
"""A printed line cannot change, so it waits for the other nodes' reports of the same thing."""
REPEATS_S = 10.0
"""How often a running series is printed."""


def tell(reports: Iterable[Report]) -> list[Line]:
    """Return the lines for stored reports, oldest first and not yet shortened."""
    return Story(reports, bound=None).lines(0)


class Story:
    """The newest reports, and their lines. Times in seconds are the reader's, because a node's clock may be wrong."""

    def __init__(self, stored: Iterable[Report] = (), bound: int | None = REPORTS_MAX) -> None:
        self._reports: deque[Report] = deque(maxlen=bound)
        self._load: deque[Line] = deque(maxlen=bound)
        self._arrived_s: dict[Report, float] = {}
        self._narrated: list[Line] | None = None
        for report in stored:
            self._store(report)

    def add(self, report: Report, now_s: float) -> None:
        """Take a report that has just arrived."""
        self._store(report)
        self._arrived_s[report] = now_s
        if len(self._arrived_s) > 2 * REPORTS_MAX:
            del self._arrived_s[next(iter(self._arrived_s))]

    def _store(self, report: Report) -> None:
        if is_load(report.event):
            self._load.append(load_line(report))
        else:
            self._reports.append(report)
            self._narrated = None

    def lines(self, now_s: float) -> list[Line]:
        """Return the lines, oldest first, without the new ones that may yet be withdrawn."""
        if self._narrated is None:
            self._narrated = narrate(self._reports)
        certain = [
            line for line in self._narrated if not (line.tentative and self._is_new(line.source, now_s))
        ]
        load = sorted(self._load, key=lambda line: line.time_ms)
        return list(heapq.merge(certain, load, key=lambda line: line.time_ms))

    def take_new(self, now_s: float) -> list[Line]:
        """Return the lines of added reports that have settled. Each is returned once."""
        arrived_s = self._arrived_s
        if not arrived_s:
            return []
        new = [line for line in self.lines(now_s) if now_s - arrived_s.get(line.source, now_s) >= SETTLE_S]
        done = {line.source for line in new}
        self._arrived_s = {
            report: at_s
            for report, at_s in arrived_s.items()
            if report not in done and self._is_new(report, now_s)
        }
        return new

    def _is_new(self, report: Report, now_s: float) -> bool:
        return report in self._arrived_s and now_s - self._arrived_s[report] < GRACE_MS / 1000


class Pacer:
    """Prints the first line of a series about the load at once, and then one summary every `REPEATS_S`."""

    def __init__(self) -> None:
        self._held: dict[str, tuple[float, list[Line]]] = {}

    def pace(self, new: Iterable[Line], now_s: float) -> list[Line]:
        """Return the lines to print now."""
        ready, held = [], self._held
        for line in new:
            if line.topic in ("overload", "lock") and series_of(line) in held:
                held[series_of(line)][1].append(line)
            else:
                ready.append(line)
        for series, (due_s, lines) in list(held.items()):
            if now_s >= due_s:
                del held[series]
                ready += lines
        for line in ready:
            held[series_of(line)] = now_s + REPEATS_S, []
        return shorten(sorted(ready, key=lambda line: line.time_ms))
