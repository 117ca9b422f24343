"""Turn the nodes' reports into one line for each thing that happened.

An operator restarts node b. These are some of the reports, and what the narrator makes of them:

    Time   From  Report                  Line
    0.0 s  a     approved the stop of b  "b stopped, as root@ops asked (upgrade)."
    0.1 s  b     accepted /v1/leave      None. The line above looked ahead to it, for the operator's name.
    0.5 s  a     lost b                  None. `Presence` remembers that b has stopped.
    5.0 s  b     resumed                 "b is back, with its saved state."
    5.1 s  b     lacks a majority        None. A look ahead shows that this ends within `GRACE_MS`.
    5.2 s  a     b returned              None. `Presence` no longer has b as absent.
    7.0 s  b     has a majority          None. `Faults` has told of no lack, so it tells of no end.

Each report goes to one rule, which returns a line or None. A rule has two sources:

- Its topic's memory of what has been told, which prevents repeats. The topics are `Presence`, `Joins`, `Leaders` and
  `Faults`.
- The `Index` of all reports, in which it finds a cause or an end a few seconds away. A live reader may not have the
  later reports yet, so such a rule marks its line `tentative`, and `Story` holds the line back for that long.

Rules read kinds, codes and fields, and never a node's sentences. They claim no more than the reports show: a node
that others have lost "stopped answering", whatever the cause.
"""

from collections.abc import Iterable

from ticketing.operate.api_client.event_text import CONTROL_CODES
from ticketing.operate.api_client.events import Report
from ticketing.operate.console.story import commands, hosts, wording
from ticketing.operate.console.story.faults import Faults
from ticketing.operate.console.story.index import Index, is_start
from ticketing.operate.console.story.joins import Joins
from ticketing.operate.console.story.leaders import Leaders
from ticketing.operate.console.story.line import Line, line_for
from ticketing.operate.console.story.presence import Away, Presence
from ticketing.operate.console.text import Tone
from ticketing.protocol.reports.audit import Code

_TOLD_BY_ANOTHER_LINE = (
    Code.LOCK_REVOKED,
    Code.NODE_LIST_CHANGED,
    Code.MEMBER_REMOVED,
    Code.LEARNER_ADDED,
    Code.REPLACED,
    Code.HANDOVER_FOR_CHANGE,
)


def narrate(reports: Iterable[Report]) -> list[Line]:
    """Return the lines for reports that are not about the load, oldest first."""
    ordered = sorted(reports, key=lambda report: report.time_ms)
    narrator = _Narrator(Index(ordered))
    lines = [line for report in ordered if (line := narrator.tell(report))]
    return sorted(lines, key=lambda line: line.time_ms)


class _Narrator:
    """Chooses the rule for each report."""

    def __init__(self, index: Index) -> None:
        self._index = index
        self._faults = Faults(index)
        self._leaders = Leaders(index, self._faults)
        self._presence = Presence(index, self._leaders)
        self._joins = Joins(index)

    def tell(self, report: Report) -> Line | None:
        """Return the line for the next report, or None if it adds nothing."""
        event, presence, faults = report.event, self._presence, self._faults
        if is_start(event):
            return presence.started(report)
        if event.kind == "audit":
            return self._audit(report)
        if event.kind == "leader" and not event.leader.place:
            return None if presence.away(report.node) else faults.no_leader(report)
        if event.what == "redundancy":
            return faults.majority(report, cut_off=presence.away(report.node) is Away.CUT_OFF)
        rule = {
            "lost": presence.lost,
            "returned": presence.returned,
            "unreachable": presence.unreachable,
            "reachable": presence.reachable,
            "leader": self._leaders.elected,
            "domain": self._leaders.domain,
            "change": self._joins.waiting,
            "gate": faults.clock,
            "disk": faults.disk,
            "history": faults.disk,
            "history_lost": hosts.history_lost,
            "step": hosts.clock_step,
            "loop": lambda stall: hosts.stall(stall, self._index),
            "gap": _gap,
        }.get(event.what or event.kind)
        return rule(report) if rule else None

    def _audit(self, report: Report) -> Line | None:
        action = report.event.action
        match action.code:
            case Code.STOP_APPROVED:
                return self._presence.stopped(report, action.node)
            case Code.COMMAND if report.event.facts.get("command") == "POST /v1/leave":
                return self._presence.stopped(report, report.node)
            case Code.COMMAND:
                return commands.accepted(report, self._index)
            case Code.COMMAND_REFUSED:
                return commands.refused(report)
            case Code.RELOADED:
                return commands.reloaded(report, self._index)
            case Code.REPLACEMENT_ANNOUNCED:
                return self._joins.announced(report)
            case Code.JOINED:
                return self._joins.joined(report, ran_before=self._presence.has_come_back(report.node))
            case Code.CAUGHT_UP:
                return self._joins.caught_up(report)
            case Code.HANDOVER | Code.CERTIFICATE_INVALID:
                return line_for(report, Tone.WARN, "leader", wording.audit_sentence(report))
            case code if code in CONTROL_CODES:
                return line_for(report, Tone.NAME, "audit", wording.audit_sentence(report))
            case code if code in _TOLD_BY_ANOTHER_LINE:
                return None
        return line_for(report, Tone.NAME, "member", wording.audit_sentence(report))


def _gap(report: Report) -> Line:
    words = f"Some events of {report.node} are missing, because this command read too slowly."
    return line_for(report, Tone.WARN, "node", words)
