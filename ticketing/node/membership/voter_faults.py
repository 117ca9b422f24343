"""Collect the lasting faults of links, clocks and disks that the verdict depends on.

Each member watches its own links and clock comparisons, and adds what is wrong to its clock probes. A healthy member
adds nothing.
"""

from __future__ import annotations

from collections.abc import Iterable

from ticketing.node.bootstrap.disk_faults import DiskFaults
from ticketing.node.clock.gate import ClockGate
from ticketing.node.clock.messages import FaultReport
from ticketing.node.membership.verdict import Fault, FaultKind, fault
from ticketing.node.state.local import LocalProcess
from ticketing.node.state.members import Members
from ticketing.raft.types import Configuration, Member
from ticketing.reports.models import Cause
from ticketing.units import MS, SECOND

LASTING_NS = 3 * SECOND
"""A link or a clock counts as faulty after this long, so that a restart or a slow probe raises no alarm."""
ABSENT_NS = 2 * SECOND
"""After a silence this long here, another member may report the peer, and may go on doing so for as long again."""
STEP_MAX_NS = 200 * MS
"""A longer time between two observations is this node's own stall, which proves nothing about its peers."""


class VoterFaults:
    """Peers are known by node name, so that a fault between two hosts outlasts a restart on either."""

    def __init__(self, local: LocalProcess, clock: ClockGate, disks: DiskFaults) -> None:
        self._local = local
        self._clock = clock
        self._disks = disks
        self.own: FaultReport | None = None
        """What this node reports, if anything."""
        self._reports: dict[int, FaultReport] = {}
        """Each other member's latest report, by incarnation."""
        self._failing_ns: dict[tuple[FaultKind, str], int] = {}
        """For how long each check has failed. That of a link fails from one response to the next."""
        self._absent_ns: dict[str, int] = {}
        """When each peer was last absent or unknown."""
        self._responded_ns: dict[str, int] = {}
        """When each peer last responded, if that is less than `ABSENT_NS` ago."""
        self._observed_ns = 0

    @property
    def on_trial(self) -> bool:
        """Whether this is the learner of a move or a resize, whose promotion depends on its report.

        It reports each link as cut until it works, so the leader need not wait `LASTING_NS` for a healthy one.
        """
        member = self._local.member
        if member is None or member.raft.me not in member.raft.configuration.learners:
            return False
        own = [each for each in self._local.member_records if each.place == self._local.spec.name]
        return any(each.member == member.raft.me and (each.command_id or len(own) == 1) for each in own)

    def responded(self, name: str, now_ns: int) -> None:
        """Note a response to a clock probe, which proves that a link works in both directions."""
        self._failing_ns.pop((FaultKind.LINK, name), None)
        self._responded_ns[name] = now_ns

    def receive(self, incarnation: int, report: FaultReport | None) -> bool:
        """Replace a peer's report. Return whether it has stopped saying that its clock disagrees with ours."""
        before, me = self._reports.get(incarnation), self._local.spec.name
        if report is None:
            self._reports.pop(incarnation, None)
        else:
            self._reports[incarnation] = report
        return before is not None and me in before.clocks_apart and not (report and me in report.clocks_apart)

    def has_just_returned(self, name: str, now_ns: int) -> bool:
        """Return whether a reported fault of this peer may be only its recent absence."""
        return name in self._absent_ns and now_ns - self._absent_ns[name] < ABSENT_NS

    def observe(self, now_ns: int, wall_ns: int) -> bool:
        """Update this node's report, and return whether it has changed. Call this at every housekeeping."""
        records, me = self._local.member_records, self._local.spec.name
        passed_ns, self._observed_ns = min(now_ns - self._observed_ns, STEP_MAX_NS), now_ns
        members = {record.incarnation for record in records}
        self._reports = {peer: report for peer, report in self._reports.items() if peer in members}
        self._responded_ns = {name: ns for name, ns in self._responded_ns.items() if now_ns - ns < ABSENT_NS}
        # During a move, the other host of this node is a peer too.
        others = sorted({each.place for each in records if each.incarnation != self._local.incarnation})
        agreeing = {
            record.place for record in records if self._clock.agrees(record.incarnation, now_ns, wall_ns)
        }
        failing = [(FaultKind.LINK, name) for name in others]
        failing += [(FaultKind.CLOCK, name) for name in others if name not in agreeing]
        if others and self._clock.source_synchronised is False:
            failing.append((FaultKind.TIME_SOURCE, me))
        self._failing_ns = {check: self._failing_ns.get(check, 0) + passed_ns for check in failing}
        if self.on_trial:
            unproven = (name for name in others if name not in self._responded_ns)
            self._failing_ns |= {(FaultKind.LINK, name): LASTING_NS for name in unproven}
        present = {
            name for name in self._absent_ns if self._failing_ns.get((FaultKind.LINK, name), 0) < ABSENT_NS
        }
        self._absent_ns = {name: self._absent_ns[name] if name in present else now_ns for name in others}
        before = self.own
        self.own = self._report([each for each in failing if self._failing_ns[each] >= LASTING_NS])
        return self.own != before

    @staticmethod
    def _report(lasting: list[tuple[FaultKind, str]]) -> FaultReport | None:
        if not lasting:
            return None
        unreached = tuple(name for kind, name in lasting if kind is FaultKind.LINK)
        apart = tuple(name for kind, name in lasting if kind is FaultKind.CLOCK and name not in unreached)
        return FaultReport(unreached, apart, any(kind is FaultKind.TIME_SOURCE for kind, _ in lasting))

    def current(self, now_ns: int, *, with_learners: bool = False) -> frozenset[Fault]:
        """Return the faults of all voters, or of all members, as far as this member knows them."""
        assert self._local.member is not None
        raft, records = self._local.member.raft, self._local.member_records
        newest = raft.configuration
        outgoing = newest.outgoing or raft.committed_configuration.outgoing
        counted = Configuration(newest.members() if with_learners else newest.voters, outgoing)
        failed = self._disks.of_voters(counted, raft.me, now_ns)
        faults = {fault(FaultKind.DISK, voter) for voter in failed}
        names = {each.member: each.place for each in records if counted.is_voter(each.member)}
        for voter in names:
            report = self.own if voter == raft.me else self._reports.get(voter.incarnation)
            if report is not None:
                faults |= _reported_faults(voter, report, names)
        return frozenset(faults)


def describe_causes(causes: Iterable[Fault], members: Members) -> tuple[Cause, ...]:
    """Return faults as the admin API shows them."""
    return tuple(Cause(each.kind.value, tuple(sorted(map(members.name_of, each.voters)))) for each in causes)


def _reported_faults(reporter: Member, report: FaultReport, names: dict[Member, str]) -> set[Fault]:
    faults = {fault(FaultKind.TIME_SOURCE, reporter)} if report.time_source_fails else set()
    for kind, reported in ((FaultKind.LINK, report.unreached), (FaultKind.CLOCK, report.clocks_apart)):
        faults |= {
            fault(kind, reporter, other) for other in names if other != reporter and names[other] in reported
        }
    return faults
