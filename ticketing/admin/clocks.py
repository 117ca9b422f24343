"""The findings about clocks, and the report of `ticketing clock`.

They are notices, because one wrong clock stops no grants. The verdict says when it lowers the redundancy.
"""

from __future__ import annotations

from collections.abc import Container, Iterator, Sequence

import msgspec

from ticketing.admin.client import Reply, statuses_of
from ticketing.admin.finding import Finding
from ticketing.advice import cmd
from ticketing.reports.diagnosis import serving_leader
from ticketing.reports.models import ClockStatus, NodeStatus

_WRONG = {"outside": "is too far from the leader's", "rate": "runs at a different rate from the leader's"}
_PROBLEMS = _WRONG | {"unclear": "may be too far from the leader's"}


class NodeClock(ClockStatus, frozen=True):
    """One node in `clock -o json`."""

    place: str = ""
    reachable: bool = False
    error: str | None = None
    wall_ms: float | None = None


class ClockReport(msgspec.Struct, frozen=True):
    """The output of `clock -o json`. The leader's measurements decide whether locks are granted."""

    leader: str | None
    gate: str | None
    delta_ms: float | None
    nodes: list[NodeClock]
    faults: list[str]


def clock_findings(reference: NodeStatus, statuses: Sequence[NodeStatus]) -> Iterator[Finding]:
    """Yield the clocks that `reference`, normally the leader, proves wrong, and the chrony checks that fail."""
    peers, problems = reference.clock.peers, _peer_problems(reference)
    wrong = [peer.place for peer in peers if peer.verdict in _WRONG]
    for name in wrong:
        # A clock that differs from all the others is the wrong one.
        suspect = reference.place if len(wrong) == len(peers) > 1 else name
        remedy = f"fix time synchronization on {suspect}, and check the result with " + cmd.CLOCK
        yield Finding("clock_wrong", problems[name], "notice", (suspect,), remedy)
    for status in filter(_fails_chrony_check, statuses):
        problem = f"{status.place} cannot lead, because its clock check fails ({status.clock.source})"
        advice = "fix chrony on its host, or correct the [clock] table of node.toml"
        yield Finding("time_source_failing", problem, "notice", (status.place,), advice)
    for status in statuses:
        if status.clock.source_ok and status.clock.source_lost:
            yield _lost_source(status)


def _lost_source(status: NodeStatus) -> Finding:
    name, used = status.place, status.clock.source_error_ratio or 0
    problem = f"{name} has lost its time source, and has used {used:.0%} of the allowed clock error"
    if not status.standalone:
        problem += "; at 100%, or if chronyd restarts now, it cannot grant locks"
    remedy = "restore the source without restarting chronyd; see docs/operations/runbooks.md#ticketingtimesourcelost"
    return Finding("time_source_lost", problem, "notice", (name,), remedy)


def _fails_chrony_check(status: NodeStatus) -> bool:
    """Only chrony closes the gate of a node that agrees with a majority. This holds for nodes of every version."""
    clock, voters = status.clock, {voter.place for voter in status.raft.voters}
    agreeing = {status.place, *(peer.place for peer in clock.peers if peer.verdict == "inside")}
    has_majority = 2 * len(agreeing & voters) > len(voters) and not status.raft.joint
    return bool(clock.source) and clock.gate == "closed" and has_majority


def _peer_problems(leader: NodeStatus) -> dict[str, str]:
    """Describe each clock that the leader cannot show to be within the limit."""
    return {
        peer.place: f"the clock of {peer.place} {_PROBLEMS.get(peer.verdict, 'has no recent measurement')}"
        + ("" if peer.difference_ms is None else f" ({peer.difference_ms:+.1f} ms)")
        for peer in leader.clock.peers
        if peer.verdict and peer.verdict != "inside"
    }


def clock_report(replies: Sequence[Reply], *, without: Container[str] = ()) -> ClockReport:
    """Collect the clock measurements from the result of `fetch_statuses`. No clock in `without` is a fault."""
    leader = serving_leader(statuses_of(replies)) or NodeStatus()
    nodes = [
        NodeClock(place=reply.name, error=str(reply.error))
        if (status := reply.status) is None
        else NodeClock(
            place=reply.name, reachable=True, wall_ms=status.wall_ms, **msgspec.structs.asdict(status.clock)
        )
        for reply in replies
    ]
    faults = [problem for name, problem in _peer_problems(leader).items() if name not in without]
    faults += [f"{node.place} does not answer ({node.error})" for node in nodes if not node.reachable]
    if leader.serving and leader.clock.gate != "open":
        faults.insert(
            0, f"the clock gate is {leader.clock.gate}: no lock is granted until a majority of clocks agree"
        )
    delta_ms = next((node.delta_ms for node in nodes if node.delta_ms), None)
    return ClockReport(leader.place or None, leader.clock.gate, delta_ms, nodes, faults)
