"""Find the reports around a report, and tell their types apart."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator

from ticketing.admin.events import Report
from ticketing.reports.models import StreamEvent

NEAR_MS = 10_000
"""Reports this close can have one cause. A node needs up to 4 s to notice that a peer is silent."""
STALL_MS = 400
"""The default election timeout. Shorter stalls are common on a shared host, and distract from an incident's cause."""

Test = Callable[[StreamEvent], bool]


class Index:
    """Finds the reports around a time."""

    def __init__(self, ordered: list[Report]) -> None:
        self._reports = ordered
        self._times = [report.time_ms for report in ordered]

    def between(self, first_ms: float, last_ms: float, test: Test, node: str = "") -> Iterator[Report]:
        """Yield the reports of a period that pass a test, from one node or from all."""
        for at in range(bisect_left(self._times, first_ms), bisect_right(self._times, last_ms)):
            report = self._reports[at]
            if node in ("", report.node) and test(report.event):
                yield report

    def near(self, report: Report, test: Test, node: str = "", within_ms: float = NEAR_MS) -> Report | None:
        """Return the closest such report."""
        found = self.between(report.time_ms - within_ms, report.time_ms + within_ms, test, node)
        return min(found, key=lambda other: abs(other.time_ms - report.time_ms), default=None)

    def before(self, report: Report, test: Test, node: str = "", within_ms: float = NEAR_MS) -> Report | None:
        """Return the first such report in the time up to this one."""
        return next(self.between(report.time_ms - within_ms, report.time_ms, test, node), None)

    def after(self, report: Report, test: Test, node: str = "", within_ms: float = NEAR_MS) -> Report | None:
        """Return the first such report from this one on."""
        return next(self.between(report.time_ms, report.time_ms + within_ms, test, node), None)


def is_command(route: str) -> Test:
    """Test for an operator's command that a node accepted."""
    return lambda event: event.event == "admin command" and event.facts.get("command") == route


def is_about(what: str, node: str) -> Test:
    """Test for a report about a peer, such as `lost`."""
    return lambda event: (event.what, event.place) == (what, node)


def is_start(event: StreamEvent) -> bool:
    """Return whether this is the first report of a process."""
    return event.event == "resumed" or (event.number == 1 and event.role == "waiting")


def is_entry(event: StreamEvent) -> bool:
    """Return whether a process has become a member of a domain that already existed."""
    return event.event in ("resumed", "taken in as a learner")


def is_domain(event: StreamEvent) -> bool:
    """Return whether a node names the domain that it has entered."""
    return event.what == "domain"


def is_stall(event: StreamEvent) -> bool:
    """Return whether a node's event loop stalled for long. Nodes up to 1.3 do not say for how long."""
    return event.what == "loop" and not 0 < event.longest_ms < STALL_MS


def lacks_majority(event: StreamEvent) -> bool:
    """Return whether a node says that it cannot reach a majority."""
    return event.what == "redundancy" and (event.redundancy or 0) < 0


def has_majority(event: StreamEvent) -> bool:
    """Return whether a node says that it can."""
    return event.what == "redundancy" and not lacks_majority(event)
