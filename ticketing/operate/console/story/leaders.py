"""The rules for new domains and new leaders."""

from typing import NamedTuple

from ticketing.operate.api_client.events import Report
from ticketing.operate.console.story import wording
from ticketing.operate.console.story.faults import Faults
from ticketing.operate.console.story.index import (
    FORM_MS,
    GRACE_MS,
    NEAR_MS,
    SAME_POLL_MS,
    Index,
    is_command,
    is_domain,
    is_entry,
    is_handover,
)
from ticketing.operate.console.story.line import Line, line_for
from ticketing.operate.console.text import Tone
from ticketing.protocol.reports.models import to_int


class _Leader(NamedTuple):
    name: str = ""
    term: int = 0


class Leaders:
    """Tells each domain and each term once, although every node reports them."""

    def __init__(self, index: Index, faults: Faults) -> None:
        self._index = index
        self._faults = faults
        self._domains: set[str] = set()
        self._leader = _Leader()
        self._deposed_ms: dict[str, float] = {}
        """When a leader was replaced without having handed over. The report of its loss may yet come."""

    def domain(self, report: Report, leader: str = "") -> Line | None:
        """Tell of a new domain, unless the node has only joined one that is older than the reports."""
        event, earlier = report.event, bool(self._domains)
        if event.domain in self._domains:
            return None
        self._domains.add(event.domain)
        if self._index.before(report, is_entry, report.node):
            return None
        self._leader, self._deposed_ms = _Leader(), {}
        self._faults.forget("majority", "leader")
        led = f", with {leader} as the leader" if leader else ""
        if event.recovered:
            words = f"The cluster recovered from an outage by itself{led}; the earlier locks are gone."
        elif earlier:
            cause = wording.requested(self._index.before(report, is_command("POST /v1/form"), "", FORM_MS))
            words = f"The cluster started over{cause}{led}; the earlier locks are gone."
        else:
            return line_for(report, Tone.GOOD, "member", f"The cluster started{led}.")
        return line_for(report, Tone.WARN, "member", words)

    def elected(self, report: Report) -> Line | None:
        """Tell of the leader that a report names, if its term is new."""
        event, node = report.event, report.node
        name, term = event.leader.place, to_int(event.term) or 0
        if name != node:
            self.was_not_lost(node)  # It knows its successor.
        # Terms start over with each domain, and a node reports its domain just after its leader.
        domain = self._index.after(report, is_domain, node, SAME_POLL_MS)
        if domain and (formed := self.domain(domain, name)):
            self._leader = _Leader(name, term)
            return formed._replace(source=report, time_ms=report.time_ms)
        former = self._leader
        if term <= former.term:
            return None
        self._leader = _Leader(name, term)
        self._faults.forget("leader")
        if not former.name and name != node and self._index.before(report, is_entry, node):
            return None  # The election is older than the reports.
        command = self._index.near(report, is_command("POST /v1/transfer"), former.name, GRACE_MS)
        if former.name != name and not command and not self._index.before(report, is_handover, former.name):
            self._deposed_ms[former.name] = report.time_ms
        words = (
            f"{name} is the leader {'again' if former.name == name else 'now'}{wording.requested(command)}."
        )
        # The loss that caused an election should be printed before it.
        return line_for(report, Tone.NAME, "leader", words, series=f"{name} leads", tentative=not command)

    def lost(self, node: str, reported_ms: float) -> tuple[bool, float]:
        """Return whether a lost node was the leader, and the time to give its loss.

        An election is reported sooner than the loss that caused it, so that loss is dated just before the election.
        """
        if reported_ms - self._deposed_ms.get(node, 0) < NEAR_MS:
            return True, min(reported_ms, self._deposed_ms.pop(node) - 1)
        return node == self._leader.name, reported_ms

    def was_not_lost(self, node: str) -> None:
        """Note that the loss of this node did not cause the last election."""
        self._deposed_ms.pop(node, None)
