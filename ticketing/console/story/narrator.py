"""Turn the nodes' reports into one line for each thing that happened.

The narrator reads the reports in order, remembers what it has told, and may look a few seconds ahead. It never
claims more than the reports show: a node that others have lost "stopped answering", whatever the cause.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

from ticketing.admin.events import Report
from ticketing.advice import cmd
from ticketing.console.story import wording
from ticketing.console.story.index import (
    NEAR_MS,
    Index,
    Test,
    has_majority,
    is_about,
    is_command,
    is_domain,
    is_entry,
    is_stall,
    is_start,
    lacks_majority,
)
from ticketing.console.story.line import Line, named
from ticketing.console.text import Tone
from ticketing.console.words import length_of_time
from ticketing.reports.models import StreamEvent, to_int

GRACE_MS = 3_000
"""A node that starts or wakes lacks a majority, a leader and a clock check for a moment. Only a longer lack is told."""
SAME_POLL_MS = 500
FORM_MS = 60_000
"""A survivor of the old domain can delay `ticketing form` by half a minute."""

_APPROVAL = "leave to stop given to "
_HANDOVERS = {
    "own clock outside: giving the lead away": "its clock disagrees with the others",
    "transferring leadership": "",
}
_STEPS = re.compile(
    r"lock revoked|node list changed|member removed"
    r"|.* is its voter now|.* is added as a learner .*|.*; transferring leadership to \S+ first"
)
"""Audit reports that only repeat what another line tells."""
_SHOWN_BY_EFFECT = re.compile(r"POST /v1/reload|\w+ /v1/(resize|members/.*|locks/.*)")
"""Accepted commands whose effect has a report that names the operator."""
_CAUGHT_UP = re.compile(r"(\S+): \S+ has caught up and replaces .*")


def narrate(reports: Iterable[Report]) -> list[Line]:
    """Return the lines for reports that are not about the load, oldest first."""
    ordered = sorted(reports, key=lambda report: report.time_ms)
    narrator = _Narrator(Index(ordered))
    lines = [line for report in ordered if (line := narrator.tell(report))]
    return sorted(lines, key=lambda line: line.time_ms)


class _Absence(NamedTuple):
    """Why a node is away, and since when."""

    how: str
    """`stopped`, `silent`, `cut off`, or `unreachable` if only this reader has lost it."""
    since_ms: float


class _Leader(NamedTuple):
    name: str = ""
    term: int = 0


class _Narrator:
    """What has been told so far."""

    def __init__(self, index: Index) -> None:
        self._index = index
        self._absent: dict[str, _Absence] = {}
        self._back_ms: dict[str, float] = {}
        self._broken_links: set[frozenset[str]] = set()
        self._domains: set[str] = set()
        self._leader = _Leader()
        self._deposed: dict[str, float] = {}
        """When a leader was replaced without having handed over."""
        self._faults: set[tuple[str, str]] = set()
        """The node and the subject of each fault that was told, and whose end was not."""
        self._joined_ms: dict[str, float] = {}
        self._replacing: set[str] = set()

    def tell(self, report: Report) -> Line | None:
        """Return the line for the next report, or None if it adds nothing."""
        event = report.event
        rules: dict[str, Callable[[Report], Line | None]] = {
            "lost": self._lost,
            "returned": self._returned,
            "redundancy": self._majority,
            "domain": self._domain,
            "change": self._change,
            "disk": self._disk,
            "history": self._disk,
            "history_lost": self._history_lost,
            "gate": self._clock,
            "step": self._step,
            "loop": self._stall,
            "unreachable": self._unreachable,
            "reachable": self._reachable,
            "leader": self._leadership,
            "audit": self._audit,
            "gap": self._gap,
        }
        rule = self._start if is_start(event) else rules.get(event.what or event.kind)
        return rule(report) if rule else None

    def _lasts(self, report: Report, ends: Test) -> bool:
        """Return whether a node's state outlasts the grace, and is not just a part of its stop."""
        if self._index.after(report, ends, report.node, GRACE_MS):
            return False
        stopping = self._index.near(report, is_command("POST /v1/leave"), report.node, GRACE_MS)
        restarted = stopping and next(
            self._index.between(stopping.time_ms, report.time_ms, is_start, report.node), None
        )
        return stopping is None or restarted is not None

    def _in_minority(self, node: str, around: Report) -> bool:
        first_ms, last_ms = around.time_ms - NEAR_MS, around.time_ms + NEAR_MS
        lacks = self._index.between(first_ms, last_ms, lacks_majority, node)
        return any(self._lasts(each, has_majority) for each in lacks)

    def _turns(self, node: str, subject: str, *, faulty: bool) -> bool:
        """Note a node's state, and return whether it differs from what was told."""
        changed = ((node, subject) in self._faults) != faulty
        (self._faults.add if faulty else self._faults.discard)((node, subject))
        return changed

    # --- stops and starts

    def _stop(self, report: Report, node: str) -> Line | None:
        if (absence := self._absent.get(node)) and absence.how == "stopped":
            return None
        self._absent[node] = _Absence("stopped", report.time_ms)
        self._deposed.pop(node, None)
        command = self._index.near(report, is_command("POST /v1/leave"), node, GRACE_MS)
        cause = wording.requested(command) or " on request, with the leader's approval"
        return _about(report, node, Tone.PLAIN, f"stopped{cause}.")

    def _start(self, report: Report) -> Line | None:
        node = report.node
        if node in self._absent:
            self._arrive(node, report)
        if report.event.event == "resumed":
            words, plural = "is back, with its saved state.", "are back, with their saved state."
            return _about(report, node, Tone.GOOD, words, plural=plural)
        if self._index.after(report, lambda event: is_entry(event) or is_domain(event), node):
            return None
        words = "started without saved state, and {} to join the cluster."
        return _about(
            report, node, Tone.WARN, words.format("waits"), plural=words.format("wait"), tentative=True
        )

    def _joined(self, report: Report) -> Line:
        node = report.node
        self._joined_ms[node] = report.time_ms
        start = "started" if node in self._replacing or node not in self._back_ms else "restarted"
        words = f"{start} without saved state, and joined the cluster."
        return _about(report, node, Tone.GOOD, words)

    def _caught_up(self, report: Report, node: str) -> Line | None:
        if node in self._replacing:
            self._replacing.remove(node)
            return _line(report, Tone.GOOD, "member", f"The new {node} has replaced the old one.")
        if report.time_ms - self._joined_ms.pop(node, report.time_ms) > NEAR_MS:
            return _about(report, node, Tone.GOOD, "finished copying the locks from the leader.")
        return None

    def _change(self, report: Report) -> Line | None:
        event = report.event
        if event.stage != "waiting" or not self._lasts(
            report, lambda later: later.what == "change" and later.stage != "waiting"
        ):
            return None
        return _line(
            report, Tone.WARN, "member", f"{event.place} cannot join yet: {event.text}.", tentative=True
        )

    def _arrive(self, node: str, report: Report) -> _Absence:
        self._back_ms[node] = report.time_ms
        return self._absent.pop(node)

    # --- contact between nodes

    def _lost(self, report: Report) -> Line | None:
        witness, node = report.node, report.event.place
        if any(self._absent[each].how != "unreachable" for each in {witness, node} & self._absent.keys()):
            return None
        if not self._lasts(report, lambda _: False):
            return None
        time_ms = report.time_ms
        if self._index.after(report, is_about("returned", node), witness, 2 * SAME_POLL_MS):
            # A witness may notice a quick restart only when the new process is there.
            if time_ms - self._back_ms.get(node, 0) < NEAR_MS:
                return None
            if start := self._index.before(report, is_start, node):
                self._back_ms[node] = time_ms
                return self._silent(report, node, start.time_ms - 1)
        elif self._is_mutual(report):
            return self._partition(report, witness, node)
        self._absent[node] = _Absence("silent", time_ms)
        return self._silent(report, node, time_ms)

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

    def _role(self, node: str, time_ms: float) -> tuple[str, float]:
        """Return the words that call a node the leader, if it was, and the time of its loss."""
        # The election comes sooner than the report of the loss that caused it.
        if time_ms - self._deposed.get(node, 0) < NEAR_MS:
            return ", the leader,", min(time_ms, self._deposed.pop(node) - 1)
        return ", the leader," * (node == self._leader.name), time_ms

    def _silent(self, report: Report, node: str, time_ms: float) -> Line:
        role, time_ms = self._role(node, time_ms)
        if node in self._absent:
            self._absent[node] = _Absence("silent", time_ms)
        if role:
            line = _line(report, Tone.BAD, "leader", f"{node}{role} stopped answering.")
        else:
            line = _about(report, node, Tone.BAD, "stopped answering.")
        return line._replace(time_ms=time_ms)

    def _partition(self, report: Report, witness: str, other: str) -> Line | None:
        """Describe two nodes that have lost each other, and so are both running."""
        for node in (other, witness):
            if self._in_minority(node, report):
                span = (report.time_ms - NEAR_MS, report.time_ms + NEAR_MS)
                lost = self._index.between(*span, lambda event: event.what == "lost", node)
                role, time_ms = self._role(node, report.time_ms)
                self._absent[node] = _Absence("cut off", time_ms)
                words = f"{node}{role} is running, but is cut off from {named([each.event.place for each in lost])}."
                return _line(
                    report, Tone.BAD, "leader" if role else "member", words, tentative=True
                )._replace(time_ms=time_ms)
        if (link := frozenset((witness, other))) in self._broken_links:
            return None
        self._broken_links.add(link)
        words = f"{named([witness, other])} lost contact with each other."
        return _line(report, Tone.WARN, "member", words, tentative=True)

    def _returned(self, report: Report) -> Line | None:
        witness, node = report.node, report.event.place
        if (link := frozenset((witness, node))) in self._broken_links:
            self._broken_links.remove(link)
            return _line(report, Tone.GOOD, "member", f"{named([witness, node])} are in contact again.")
        absence = self._absent.get(node)
        if absence is None or absence.how == "unreachable":
            return None
        if witness in self._absent and self._absent[witness].how == "cut off":
            return None
        if self._index.after(report, is_start, node, GRACE_MS):
            return None
        self._arrive(node, report)
        after = f"after {length_of_time(report.time_ms - absence.since_ms)}"
        if absence.how == "stopped":
            words = "came back."
        elif absence.how == "cut off":
            words = f"regained contact with the others {after}."
        elif (stall := self._index.near(report, is_stall, node, GRACE_MS)) and stall.event.longest_ms:
            words = (
                f"answered again, after its process was frozen for {length_of_time(stall.event.longest_ms)}."
            )
        else:
            words = f"answered again {after}."
        return _about(report, node, Tone.GOOD, words, series=f"{node} returned")

    def _majority(self, report: Report) -> Line | None:
        node = report.node
        if not lacks_majority(report.event):
            if not self._turns(node, "majority", faulty=False) or self._index.near(report, is_domain, node):
                return None
            return _about(report, node, Tone.GOOD, "can reach a majority again.")
        if node in self._absent and self._absent[node].how == "cut off":
            return None
        # Its peers will soon report it as lost, and that line says more.
        lost = self._index.after(report, is_about("lost", node), "", GRACE_MS)
        if lost or not self._lasts(report, has_majority) or not self._turns(node, "majority", faulty=True):
            return None
        words = "cannot reach a majority, and without one no locks are granted."
        return _about(report, node, Tone.BAD, words, tentative=True)

    def _unreachable(self, report: Report) -> Line | None:
        node = report.node
        if node in self._absent or self._index.after(
            report,
            lambda event: (event.what, event.place) == ("lost", node) or event.event == _APPROVAL + node,
        ):
            return None
        self._absent[node] = _Absence("unreachable", report.time_ms)
        return _line(report, Tone.BAD, "node", f"{report.message}.", tentative=True)

    def _reachable(self, report: Report) -> Line | None:
        if report.node not in self._absent or self._absent[report.node].how != "unreachable":
            return None
        del self._absent[report.node]
        return _line(report, Tone.GOOD, "node", f"{report.message}.")

    def _gap(self, report: Report) -> Line:
        words = f"Some events of {report.node} are missing, because this command read too slowly."
        return _line(report, Tone.WARN, "node", words)

    # --- domains and leaders

    def _domain(self, report: Report, leader: str = "") -> Line | None:
        event, earlier = report.event, bool(self._domains)
        if event.domain in self._domains:
            return None
        self._domains.add(event.domain)
        if self._index.before(report, is_entry, report.node):
            return None
        self._leader, self._deposed = _Leader(), {}
        self._faults -= {fault for fault in self._faults if fault[1] in ("majority", "leader")}
        led = f", with {leader} as the leader" if leader else ""
        if event.recovered:
            words = f"The cluster recovered from an outage by itself{led}; the earlier locks are gone."
        elif earlier:
            cause = wording.requested(self._index.before(report, is_command("POST /v1/form"), "", FORM_MS))
            words = f"The cluster started over{cause}{led}; the earlier locks are gone."
        else:
            return _line(report, Tone.GOOD, "member", f"The cluster started{led}.")
        return _line(report, Tone.WARN, "member", words)

    def _leadership(self, report: Report) -> Line | None:
        event, node = report.event, report.node
        name, term = event.leader.place, to_int(event.term) or 0
        if not name:
            return self._leaderless(report)
        if name != node:
            self._deposed.pop(node, None)  # It knows its successor, so it was not lost.
        # Terms start over with each domain, and a node reports its domain just after its leader.
        domain = self._index.after(report, is_domain, node, SAME_POLL_MS)
        if domain and (formed := self._domain(domain, name)):
            self._leader = _Leader(name, term)
            return formed._replace(source=report, time_ms=report.time_ms)
        former = self._leader
        if term <= former.term:
            return None
        self._leader = _Leader(name, term)
        self._faults -= {fault for fault in self._faults if fault[1] == "leader"}
        if not former.name and name != node and self._index.before(report, is_entry, node):
            return None  # The election is older than the reports.
        command = self._index.near(report, is_command("POST /v1/transfer"), former.name, GRACE_MS)
        if former.name != name and not command and not self._index.before(report, _is_handover, former.name):
            self._deposed[former.name] = report.time_ms
        words = (
            f"{name} is the leader {'again' if former.name == name else 'now'}{wording.requested(command)}."
        )
        # The loss that caused an election should be printed before it.
        return _line(report, Tone.NAME, "leader", words, series=f"{name} leads", tentative=not command)

    def _leaderless(self, report: Report) -> Line | None:
        node = report.node
        if report.event.role == "waiting" or node in self._absent or (node, "majority") in self._faults:
            return None
        if self._in_minority(node, report) or not self._lasts(report, lambda event: bool(event.leader.place)):
            return None
        if not self._turns(node, "leader", faulty=True):
            return None
        return _about(report, node, Tone.BAD, "found no leader.", "leader", tentative=True)

    # --- hosts

    def _clock(self, report: Report) -> Line | None:
        event, node = report.event, report.node
        if event.gate == "open":
            passes = self._turns(node, "clock", faulty=False)
            return (
                _about(report, node, Tone.GOOD, "passed the clock check again.", "gate") if passes else None
            )
        if not self._lasts(report, lambda later: later.gate == "open"):
            return None
        measured = wording.clock_fault(event)
        # A node cannot compare its clock with peers that it has lost.
        if not measured and ((node, "majority") in self._faults or self._in_minority(node, report)):
            return None
        if not self._turns(node, "clock", faulty=True):
            return None
        cause = measured or "it cannot confirm that its clock agrees with the others"
        if event.source and not measured:
            cause += f" (chrony: {event.source})"
        words = f"{node} fails the clock check, and could not grant locks as the leader: {cause}."
        hint = cmd.CLOCK + " compares the clocks."
        return _line(report, Tone.BAD, "gate", words, series=f"{node} clock", tentative=True, hint=hint)

    def _step(self, report: Report) -> Line:
        step_ms = report.event.step_ms
        direction = "ahead" if step_ms > 0 else "back"
        words = f"The clock of {report.node} jumped {length_of_time(abs(step_ms))} {direction}."
        return _line(report, Tone.WARN, "gate", words, series=f"{report.node} step")

    def _disk(self, report: Report) -> Line | None:
        node, subject, fault = report.node, report.event.what, report.event.fault
        if not self._turns(node, subject, faulty=bool(fault)):
            return None
        task = "write its state directory" if subject == "disk" else "record the history of locks"
        if not fault:
            rest = ", but still cannot record the history" * ((node, "history") in self._faults)
            return _line(report, Tone.GOOD, "member", f"{node} can {task} again{rest}.")
        tone = Tone.BAD if subject == "disk" else Tone.WARN
        return _line(report, tone, "member", f"{node} cannot {task}: {wording.short_paths(fault)}.")

    def _history_lost(self, report: Report) -> Line:
        return _line(
            report,
            Tone.WARN,
            "member",
            f"{report.node} lost its history of locks. {wording.short_paths(report.event.text)}",
        )

    def _stall(self, report: Report) -> Line | None:
        node, stall_ms = report.node, report.event.longest_ms
        if not is_stall(report.event) or self._index.near(report, is_about("returned", node), "", GRACE_MS):
            return None
        if self._index.before(report, is_start, node, GRACE_MS):
            return None  # A process loads its modules and its state in its first seconds.
        words = f"stalled for {length_of_time(stall_ms) if stall_ms else 'a moment'}."
        return _about(report, node, Tone.WARN, words, "overload", series="stall", hint=wording.STALL_HINT)

    # --- audit reports

    def _audit(self, report: Report) -> Line | None:
        event, node = report.event, report.node
        name, facts = event.event, event.facts
        if name.startswith("admin command"):
            return self._command(report)
        if name.startswith(_APPROVAL):
            return self._stop(report, name.removeprefix(_APPROVAL))
        if name == "taken in as a learner":
            return self._joined(report)
        if found := _CAUGHT_UP.fullmatch(name):
            return self._caught_up(report, found[1])
        if name == "replacement announced":
            self._replacing.add(str(facts.get("of")))
            return _line(
                report,
                Tone.NAME,
                "member",
                f"The replacement of {facts.get('of')} began{wording.requested(report)}.",
            )
        if name == "reloaded":
            cause = wording.requested(
                self._index.after(report, is_command("POST /v1/reload"), node, SAME_POLL_MS)
            )
            return _about(report, node, Tone.PLAIN, f"reloaded the settings{cause}.", "audit")
        if name in _HANDOVERS:
            cause = _HANDOVERS[name] or str(facts.get("message")).partition(".")[0].replace("This node", "it")
            return _line(report, Tone.WARN, "leader", f"{node} hands over the leadership, because {cause}.")
        if _STEPS.fullmatch(name):
            return None
        return _line(report, Tone.NAME, "member", wording.audit_sentence(report))

    def _command(self, report: Report) -> Line | None:
        facts = report.event.facts
        route = str(facts.get("command"))
        if report.event.event != "admin command":
            # A command tries the nodes until it finds the leader.
            if str(facts.get("reason")).startswith("send the request to the leader"):
                return None
            return _line(report, Tone.WARN, "audit", wording.command_sentence(report))
        if route == "POST /v1/leave":
            return self._stop(report, report.node)
        if _SHOWN_BY_EFFECT.fullmatch(route):
            return None
        if route == "POST /v1/form" and self._index.after(report, is_domain, "", FORM_MS):
            return None
        if route == "POST /v1/transfer" and self._index.near(
            report, lambda event: event.leader.place not in ("", report.node), "", GRACE_MS
        ):
            return None
        return _line(report, Tone.NAME, "audit", wording.command_sentence(report), tentative=True)


def _is_handover(event: StreamEvent) -> bool:
    return "transferring leadership" in event.event or event.event in _HANDOVERS


def _line(report: Report, tone: Tone, topic: str, words: str, **more: Any) -> Line:
    return Line(report, report.time_ms, tone, topic, words, **more)


def _about(report: Report, node: str, tone: Tone, words: str, topic: str = "member", **more: Any) -> Line:
    """Return a line that begins with a node's name, so that it can merge with the same line about another node."""
    return _line(report, tone, topic, words, nodes=(node,), **more)
