"""Collect the lasting faults of links, clocks and disks that the verdict depends on.

1. `observe` times how long this node's link to each peer, its clock comparison with each peer, and its time source have
   been failing. What has failed for `LASTING_NS` goes into the node's own report.
2. The node adds that report to its clock probes. A healthy node has no report, and adds nothing.
3. `receive` stores the reports of the other members, and `current` joins all reports with the faults of the disks.
"""

from collections.abc import Iterable
from dataclasses import dataclass

from ticketing.common.units import MS, SECOND
from ticketing.protocol.reports.models import Cause
from ticketing.server.node.bootstrap.disk_faults import DiskFaults
from ticketing.server.node.clock.gate import ClockGate
from ticketing.server.node.clock.messages import FaultReport
from ticketing.server.node.membership.verdict import Fault, FaultKind, fault
from ticketing.server.node.state.local import LocalProcess
from ticketing.server.node.state.members import Members
from ticketing.server.raft.types import Configuration, Member

LASTING_NS = 3 * SECOND
"""A link or a clock counts as faulty after this long, so that a restart or a slow probe raises no alarm."""
ABSENT_NS = 2 * SECOND
"""After a silence this long here, another member may report the peer, and may go on doing so for as long again."""
STEP_MAX_NS = 200 * MS
"""A longer time between two observations is this node's own stall, which proves nothing about its peers."""


@dataclass
class _Peer:
    """What this node has observed of one peer."""

    last_absent_ns: int
    """When the peer was last unknown, or had been silent for `ABSENT_NS`."""
    silent_for_ns: int = 0
    """How long the peer has not responded to a clock probe."""
    clock_apart_for_ns: int = 0
    """How long the peer's clock has not been known to agree with this node's."""


class VoterFaults:
    """Makes this node's report of faults, and keeps the reports of the other members."""

    def __init__(self, local: LocalProcess, clock: ClockGate, disks: DiskFaults) -> None:
        self._local = local
        self._clock = clock
        self._disks = disks
        self.own: FaultReport | None = None
        """What this node reports, if anything."""
        self._reports: dict[int, FaultReport] = {}
        """Each other member's latest report, by incarnation."""
        self._peers: dict[str, _Peer] = {}
        """By node name, so that a fault between two hosts outlasts a restart on either. The names are sorted."""
        self._responded_ns: dict[str, int] = {}
        """When each node last responded, if that is less than `ABSENT_NS` ago. It need not be a member yet."""
        self._time_source_failing_for_ns = 0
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
        self._responded_ns[name] = now_ns
        if name in self._peers:
            self._peers[name].silent_for_ns = 0

    def receive(self, incarnation: int, report: FaultReport | None) -> bool:
        """Replace a peer's report. Return whether it has stopped saying that its clock disagrees with ours."""
        before, me = self._reports.get(incarnation), self._local.spec.name
        if report is None:
            self._reports.pop(incarnation, None)
        else:
            self._reports[incarnation] = report
        was_apart = before is not None and me in before.clocks_apart
        is_apart = report is not None and me in report.clocks_apart
        return was_apart and not is_apart

    def has_just_returned(self, name: str, now_ns: int) -> bool:
        """Return whether a reported fault of this peer may be only its recent absence."""
        return name in self._peers and now_ns - self._peers[name].last_absent_ns < ABSENT_NS

    def observe(self, now_ns: int, wall_ns: int) -> bool:
        """Update this node's report, and return whether it has changed. Call this at every housekeeping."""
        passed_ns = min(now_ns - self._observed_ns, STEP_MAX_NS)
        self._observed_ns = now_ns
        self._follow_membership(now_ns)
        self._observe_links(now_ns, passed_ns)
        self._observe_clocks(now_ns, wall_ns, passed_ns)
        self._observe_time_source(passed_ns)
        before, self.own = self.own, self._lasting_faults()
        return self.own != before

    def _follow_membership(self, now_ns: int) -> None:
        """Begin to observe each new peer, and forget the peers and the reports of former members."""
        records = self._local.member_records
        members = {record.incarnation for record in records}
        self._reports = {sender: report for sender, report in self._reports.items() if sender in members}
        # During a move, the other host of this node is a peer too.
        names = {record.place for record in records if record.incarnation != self._local.incarnation}
        self._peers = {name: self._peers.get(name) or _Peer(last_absent_ns=now_ns) for name in sorted(names)}

    def _observe_links(self, now_ns: int, passed_ns: int) -> None:
        """Lengthen each peer's silence. Only `responded` ends it."""
        self._responded_ns = {name: ns for name, ns in self._responded_ns.items() if now_ns - ns < ABSENT_NS}
        on_trial = self.on_trial
        for name, peer in self._peers.items():
            if on_trial and name not in self._responded_ns:
                peer.silent_for_ns = LASTING_NS  # The link counts as cut at once.
            else:
                peer.silent_for_ns += passed_ns
            if peer.silent_for_ns >= ABSENT_NS:
                peer.last_absent_ns = now_ns

    def _observe_clocks(self, now_ns: int, wall_ns: int, passed_ns: int) -> None:
        records = self._local.member_records
        agreeing = {each.place for each in records if self._clock.agrees(each.incarnation, now_ns, wall_ns)}
        for name, peer in self._peers.items():
            if name in agreeing:
                peer.clock_apart_for_ns = 0
            else:
                peer.clock_apart_for_ns += passed_ns

    def _observe_time_source(self, passed_ns: int) -> None:
        """A node without peers reports nothing, so its time source does not count."""
        if self._peers and self._clock.source_synchronised is False:
            self._time_source_failing_for_ns += passed_ns
        else:
            self._time_source_failing_for_ns = 0

    def _lasting_faults(self) -> FaultReport | None:
        """Return the report of what has failed for `LASTING_NS`, or None if nothing has."""
        unreached: list[str] = []
        clocks_apart: list[str] = []
        for name, peer in self._peers.items():
            # A cut link also prevents the comparison of the clocks, so the report names only the link.
            if peer.silent_for_ns >= LASTING_NS:
                unreached.append(name)
            elif peer.clock_apart_for_ns >= LASTING_NS:
                clocks_apart.append(name)
        time_source_fails = self._time_source_failing_for_ns >= LASTING_NS
        if not (unreached or clocks_apart or time_source_fails):
            return None
        return FaultReport(tuple(unreached), tuple(clocks_apart), time_source_fails)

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
