"""The rules for a process that joins without saved state, by itself or as an operator's replacement."""

from ticketing.operate.api_client.events import Report
from ticketing.operate.console.story import wording
from ticketing.operate.console.story.index import NEAR_MS, Index
from ticketing.operate.console.story.line import Line, line_about, line_for
from ticketing.operate.console.text import Tone


class Joins:
    """Follows each join from its announcement, if it has one, until the process has caught up."""

    def __init__(self, index: Index) -> None:
        self._index = index
        self._replacing: set[str] = set()
        self._joined_ms: dict[str, float] = {}

    def announced(self, report: Report) -> Line:
        """Tell that an operator has begun a replacement."""
        node = report.event.action.node
        self._replacing.add(node)
        return line_for(
            report, Tone.NAME, "member", f"The replacement of {node} began{wording.requested(report)}."
        )

    def waiting(self, report: Report) -> Line | None:
        """Tell why a process cannot join, if that lasts."""
        event = report.event
        if event.stage != "waiting":
            return None
        if not self._index.lasts(
            report, until=lambda later: later.what == "change" and later.stage != "waiting"
        ):
            return None
        return line_for(
            report, Tone.WARN, "member", f"{event.place} cannot join yet: {event.text}.", tentative=True
        )

    def joined(self, report: Report, *, ran_before: bool) -> Line:
        """Tell that a process has become a learner."""
        node = report.node
        self._joined_ms[node] = report.time_ms
        start = "restarted" if ran_before and node not in self._replacing else "started"
        return line_about(report, node, Tone.GOOD, f"{start} without saved state, and joined the cluster.")

    def caught_up(self, report: Report) -> Line | None:
        """Tell the end of a replacement, or of a join that took long."""
        node = report.event.action.node
        if node in self._replacing:
            self._replacing.remove(node)
            return line_for(report, Tone.GOOD, "member", f"The new {node} has replaced the old one.")
        if report.time_ms - self._joined_ms.pop(node, report.time_ms) > NEAR_MS:
            return line_about(report, node, Tone.GOOD, "finished copying the locks from the leader.")
        return None
