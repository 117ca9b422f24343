"""The rules for nodes that stop, start, fall silent or lose contact with each other."""

from enum import Enum, auto
from typing import NamedTuple

from ticketing.operate.api_client.events import Report
from ticketing.operate.console.story import wording
from ticketing.operate.console.story.index import (
    GRACE_MS,
    NEAR_MS,
    SAME_POLL_MS,
    Index,
    is_about,
    is_command,
    is_domain,
    is_entry,
    is_stall,
    is_start,
)
from ticketing.operate.console.story.leaders import Leaders
from ticketing.operate.console.story.line import Line, line_about, line_for, named
from ticketing.operate.console.story.wording import length_of_time
from ticketing.operate.console.text import Tone
from ticketing.protocol.reports.audit import Code
from ticketing.protocol.reports.models import StreamEvent


class Away(Enum):
    """Why a node is absent."""

    STOPPED = auto()
    SILENT = auto()
    CUT_OFF = auto()
    UNREACHABLE = auto()
    """Only this reader has lost it."""


class _Absence(NamedTuple):
    how: Away
    since_ms: float


class Presence:
    """Tells each absence once, however many nodes report it, and then its end."""

    def __init__(self, index: Index, leaders: Leaders) -> None:
        self._index = index
        self._leaders = leaders
        self._absent: dict[str, _Absence] = {}
        self._back_ms: dict[str, float] = {}
        """When each node's last absence ended."""
        self._broken_links: set[frozenset[str]] = set()
        """Pairs of nodes that have lost each other, while both still reach a majority."""

    def away(self, node: str) -> Away | None:
        """Return why a node is absent, or None if it is not."""
        return self._absent[node].how if node in self._absent else None

    def has_come_back(self, node: str) -> bool:
        """Return whether a node has ever returned from an absence."""
        return node in self._back_ms

    def stopped(self, report: Report, node: str) -> Line | None:
        """Tell of a stop at its first report, which is the leader's approval or the operator's command."""
        if self.away(node) is Away.STOPPED:
            return None
        self._absent[node] = _Absence(Away.STOPPED, report.time_ms)
        self._leaders.was_not_lost(node)
        command = self._index.near(report, is_command("POST /v1/leave"), node, GRACE_MS)
        cause = wording.requested(command) or " on request, with the leader's approval"
        return line_about(report, node, Tone.PLAIN, f"stopped{cause}.")

    def started(self, report: Report) -> Line | None:
        """Tell of a new process, unless it soon joins or forms a domain, which has its own line."""
        node = report.node
        if node in self._absent:
            self._arrive(node, report)
        if report.event.action.code == Code.RESUMED:
            words, plural = "is back, with its saved state.", "are back, with their saved state."
            return line_about(report, node, Tone.GOOD, words, plural=plural)
        if self._index.after(report, lambda event: is_entry(event) or is_domain(event), node):
            return None
        words = "started without saved state, and {} to join the cluster."
        return line_about(
            report, node, Tone.WARN, words.format("waits"), plural=words.format("wait"), tentative=True
        )

    def lost(self, report: Report) -> Line | None:
        """Tell that a witness has lost a node, as a silent node or as a partition."""
        witness, node, time_ms = report.node, report.event.place, report.time_ms
        if any(self.away(each) not in (None, Away.UNREACHABLE) for each in (witness, node)):
            return None
        if self._index.is_part_of_a_stop(report):
            return None
        if self._index.after(report, is_about("returned", node), witness, 2 * SAME_POLL_MS):
            # A witness may notice a quick restart only when the new process is there.
            if time_ms - self._back_ms.get(node, 0) < NEAR_MS:
                return None
            if start := self._index.before(report, is_start, node):
                self._back_ms[node] = time_ms
                return self._silent(report, node, start.time_ms - 1)
        elif self._is_mutual(report):
            return self._partition(report, witness, node)
        self._absent[node] = _Absence(Away.SILENT, time_ms)
        return self._silent(report, node, time_ms)

    def returned(self, report: Report) -> Line | None:
        """Tell that a witness has contact with a node again, unless the node's own start tells more."""
        witness, node = report.node, report.event.place
        if (link := frozenset((witness, node))) in self._broken_links:
            self._broken_links.remove(link)
            return line_for(report, Tone.GOOD, "member", f"{named([witness, node])} are in contact again.")
        if self.away(node) in (None, Away.UNREACHABLE) or self.away(witness) is Away.CUT_OFF:
            return None
        if self._index.after(report, is_start, node, GRACE_MS):
            return None
        absence = self._arrive(node, report)
        after = f"after {length_of_time(report.time_ms - absence.since_ms)}"
        if absence.how is Away.STOPPED:
            words = "came back."
        elif absence.how is Away.CUT_OFF:
            words = f"regained contact with the others {after}."
        elif (stall := self._index.near(report, is_stall, node, GRACE_MS)) and stall.event.longest_ms:
            words = (
                f"answered again, after its process was frozen for {length_of_time(stall.event.longest_ms)}."
            )
        else:
            words = f"answered again {after}."
        return line_about(report, node, Tone.GOOD, words, series=f"{node} returned")

    def unreachable(self, report: Report) -> Line | None:
        """Tell that this reader has lost a node, unless the other nodes soon say why."""
        node = report.node

        def explains(event: StreamEvent) -> bool:
            approves = (event.action.code, event.action.node) == (Code.STOP_APPROVED, node)
            return approves or is_about("lost", node)(event)

        if node in self._absent or self._index.after(report, explains):
            return None
        self._absent[node] = _Absence(Away.UNREACHABLE, report.time_ms)
        return line_for(report, Tone.BAD, "node", f"{report.message}.", tentative=True)

    def reachable(self, report: Report) -> Line | None:
        """Tell the end of what `unreachable` has told."""
        if self.away(report.node) is not Away.UNREACHABLE:
            return None
        del self._absent[report.node]
        return line_for(report, Tone.GOOD, "node", f"{report.message}.")

    def _arrive(self, node: str, report: Report) -> _Absence:
        self._back_ms[node] = report.time_ms
        return self._absent.pop(node)

    def _is_mutual(self, report: Report) -> bool:
        """Return whether the lost node has lost its witness too, at the same time. Both are then running."""
        other = self._index.near(report, is_about("lost", report.node), report.event.place)
        if other is None:
            return False
        first, second = sorted((report, other), key=lambda each: each.time_ms)
        span = (first.time_ms, second.time_ms)
        return not (
            any(self._index.between(*span, is_about("returned", second.node), first.node))
            or any(self._index.between(*span, is_start, second.node))
        )

    def _silent(self, report: Report, node: str, time_ms: float) -> Line:
        led, time_ms = self._leaders.lost(node, time_ms)
        if node in self._absent:
            self._absent[node] = _Absence(Away.SILENT, time_ms)
        if led:
            line = line_for(report, Tone.BAD, "leader", f"{node}, the leader, stopped answering.")
        else:
            line = line_about(report, node, Tone.BAD, "stopped answering.")
        return line._replace(time_ms=time_ms)

    def _partition(self, report: Report, witness: str, other: str) -> Line | None:
        """Blame the node that is in a minority. If neither is, only the link between the two is broken."""
        for node in (other, witness):
            if self._index.in_minority(node, report):
                return self._cut_off(report, node)
        if (link := frozenset((witness, other))) in self._broken_links:
            return None
        self._broken_links.add(link)
        words = f"{named([witness, other])} lost contact with each other."
        return line_for(report, Tone.WARN, "member", words, tentative=True)

    def _cut_off(self, report: Report, node: str) -> Line:
        span = (report.time_ms - NEAR_MS, report.time_ms + NEAR_MS)
        lost = [
            each.event.place for each in self._index.between(*span, lambda event: event.what == "lost", node)
        ]
        led, time_ms = self._leaders.lost(node, report.time_ms)
        self._absent[node] = _Absence(Away.CUT_OFF, time_ms)
        words = f"{node}{', the leader,' * led} is running, but is cut off from {named(lost)}."
        line = line_for(report, Tone.BAD, "leader" if led else "member", words, tentative=True)
        return line._replace(time_ms=time_ms)
