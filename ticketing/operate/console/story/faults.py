"""The rules for a node's faults that have a start and an end: majority, leader, clock, disk and history."""

from ticketing.common.advice import cmd
from ticketing.operate.api_client.events import Report
from ticketing.operate.console.story import wording
from ticketing.operate.console.story.index import GRACE_MS, Index, has_majority, is_about, is_domain
from ticketing.operate.console.story.line import Line, line_about, line_for
from ticketing.operate.console.text import Tone


class Faults:
    """Tells a fault once, and tells its end only if it has told the fault."""

    def __init__(self, index: Index) -> None:
        self._index = index
        self._open: set[tuple[str, str]] = set()
        """The node and the subject of each fault that was told, and whose end was not."""

    def forget(self, *subjects: str) -> None:
        """End these faults on all nodes without a line, because a new leader or a new domain implies their end."""
        self._open = {fault for fault in self._open if fault[1] not in subjects}

    def majority(self, report: Report, *, cut_off: bool) -> Line | None:
        """Tell that a node has lost or regained a majority. `cut_off` says that another line has told the loss."""
        node = report.node
        if has_majority(report.event):
            if not self._changes(node, "majority", faulty=False) or self._index.near(report, is_domain, node):
                return None
            return line_about(report, node, Tone.GOOD, "can reach a majority again.")
        # If its peers soon report it as lost, that line says more.
        if cut_off or self._index.after(report, is_about("lost", node), "", GRACE_MS):
            return None
        if not self._index.lasts(report, until=has_majority) or not self._changes(
            node, "majority", faulty=True
        ):
            return None
        words = "cannot reach a majority, and without one no locks are granted."
        return line_about(report, node, Tone.BAD, words, tentative=True)

    def no_leader(self, report: Report) -> Line | None:
        """Tell that a member finds no leader, unless the lack of a majority explains it."""
        if report.event.role == "waiting" or self._lacks_majority(report):
            return None
        if not self._index.lasts(report, until=lambda later: bool(later.leader.place)):
            return None
        if not self._changes(report.node, "leader", faulty=True):
            return None
        return line_about(report, report.node, Tone.BAD, "found no leader.", "leader", tentative=True)

    def clock(self, report: Report) -> Line | None:
        """Tell that a node fails the clock check, or passes it again."""
        event, node = report.event, report.node
        if event.gate == "open":
            if not self._changes(node, "clock", faulty=False):
                return None
            return line_about(report, node, Tone.GOOD, "passed the clock check again.", "gate")
        if not self._index.lasts(report, until=lambda later: later.gate == "open"):
            return None
        apart = ", ".join(peer.problem("its own") for peer in event.clocks if peer.doubtful)
        measured = event.source if event.source_ok is False else apart
        # A node cannot compare its clock with peers that it has lost.
        if (not measured and self._lacks_majority(report)) or not self._changes(node, "clock", faulty=True):
            return None
        cause = measured or "it cannot confirm that its clock agrees with the others"
        words = f"{node} fails the clock check, and could not grant locks as the leader: {cause}."
        hint = cmd.CLOCK + " compares the clocks."
        return line_for(report, Tone.BAD, "gate", words, series=f"{node} clock", tentative=True, hint=hint)

    def disk(self, report: Report) -> Line | None:
        """Tell that a node cannot write its state directory or its history, or can again."""
        node, subject, fault = report.node, report.event.what, report.event.fault
        if not self._changes(node, subject, faulty=bool(fault)):
            return None
        task = "write its state directory" if subject == "disk" else "record the history of locks"
        if not fault:
            rest = ", but still cannot record the history" * ((node, "history") in self._open)
            return line_for(report, Tone.GOOD, "member", f"{node} can {task} again{rest}.")
        tone = Tone.BAD if subject == "disk" else Tone.WARN
        return line_for(report, tone, "member", f"{node} cannot {task}: {wording.short_paths(fault)}.")

    def _lacks_majority(self, report: Report) -> bool:
        return (report.node, "majority") in self._open or self._index.in_minority(report.node, report)

    def _changes(self, node: str, subject: str, *, faulty: bool) -> bool:
        """Note a node's state, and return whether it differs from what was told."""
        changed = ((node, subject) in self._open) != faulty
        (self._open.add if faulty else self._open.discard)((node, subject))
        return changed
