"""Find the reports around a report, and tell their types apart."""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator

from ticketing.operate.api_client.events import Report
from ticketing.protocol.reports.audit import Code
from ticketing.protocol.reports.models import StreamEvent

# How far a rule looks for a related report, from the shortest to the longest.
SAME_POLL_MS = 500
"""A node reports what one poll has found, such as a leader and its domain, within this time."""
GRACE_MS = 3_000
"""A node that starts or wakes lacks a majority, a leader and a clock check for a moment. Only a longer lack is told."""
NEAR_MS = 10_000
"""Reports this close can have one cause. A node needs up to 4 s to notice that a peer is silent."""
FORM_MS = 60_000
"""A survivor of the old domain can delay `ticketing form` by half a minute."""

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

    def lasts(self, report: Report, *, until: Test) -> bool:
        """Return whether the state that a node reports outlasts `GRACE_MS`, and is not just a part of its stop."""
        return not self.after(report, until, report.node, GRACE_MS) and not self.is_part_of_a_stop(report)

    def is_part_of_a_stop(self, report: Report) -> bool:
        """Return whether a report is from a process that an operator is stopping."""
        stop = self.near(report, is_command("POST /v1/leave"), report.node, GRACE_MS)
        return stop is not None and not any(self.between(stop.time_ms, report.time_ms, is_start, report.node))

    def in_minority(self, node: str, around: Report) -> bool:
        """Return whether a node reports a lasting lack of a majority near this report."""
        lacks = self.between(around.time_ms - NEAR_MS, around.time_ms + NEAR_MS, lacks_majority, node)
        return any(self.lasts(each, until=has_majority) for each in lacks)


def is_command(route: str) -> Test:
    """Test for an operator's command that a node accepted."""
    return lambda event: event.action.code == Code.COMMAND and event.facts.get("command") == route


def is_about(what: str, node: str) -> Test:
    """Test for a report about a peer, such as `lost`."""
    return lambda event: (event.what, event.place) == (what, node)


def is_start(event: StreamEvent) -> bool:
    """Return whether this is the first report of a process."""
    return event.action.code == Code.RESUMED or (event.number == 1 and event.role == "waiting")


def is_entry(event: StreamEvent) -> bool:
    """Return whether a process has become a member of a domain that already existed."""
    return event.action.code in (Code.RESUMED, Code.JOINED)


def is_handover(event: StreamEvent) -> bool:
    """Return whether a leader gives up the leadership by its own decision."""
    return event.action.code in (Code.HANDOVER, Code.HANDOVER_FOR_CHANGE)


def is_domain(event: StreamEvent) -> bool:
    """Return whether a node names the domain that it has entered."""
    return event.what == "domain"


def is_stall(event: StreamEvent) -> bool:
    """Return whether a node's event loop stalled for long."""
    return event.what == "loop" and event.longest_ms >= STALL_MS


def lacks_majority(event: StreamEvent) -> bool:
    """Return whether a node says that it cannot reach a majority."""
    return event.what == "redundancy" and (event.redundancy or 0) < 0


def has_majority(event: StreamEvent) -> bool:
    """Return whether a node says that it can."""
    return event.what == "redundancy" and not lacks_majority(event)
