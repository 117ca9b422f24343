"""Name a leader that reaches a majority much more slowly than another voter would.

It is only a notice, and no node acts on it, because an operator may have placed the leader near the clients. The alert
TicketingLeaderSlow applies the same rule.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from statistics import median

from ticketing.admin.details import BUSY_WARNING
from ticketing.admin.finding import Finding
from ticketing.advice import cmd
from ticketing.reports.models import NodeStatus

SLOW_MS = 10
SLOW_RATIO = 3
"""A slow leader needs more than `SLOW_MS`, and more than this multiple of the fastest voter's time."""
WITNESS_SHARE = 0.7
"""More than this share of the voters must have measured a node: three of three, or four of five.

Two nodes cannot tell which end of their link is slow. Among three of five, the smaller site could pass for a majority.
"""


def slow_leader_findings(leader: NodeStatus, statuses: Sequence[NodeStatus]) -> Iterator[Finding]:
    """Yield the notice, unless the leader is merely busy, because its load would move with the leadership."""
    load = leader.process.loop_busy_peak or leader.process.loop_busy or 0  # Up to 1.8, there is no peak.
    if load > BUSY_WARNING:
        return
    times_ms = _majority_times_ms(leader, statuses)
    if leader.place not in times_ms:
        return
    fastest = min(times_ms, key=lambda name: times_ms[name])
    leader_ms, fastest_ms = times_ms[leader.place], times_ms[fastest]
    if leader_ms > SLOW_MS and leader_ms > SLOW_RATIO * fastest_ms:
        problem = (
            f"the leader, {leader.place}, is slow: in the last minute it answered the other nodes"
            f" in {leader_ms:.0f} ms, and {fastest} in {fastest_ms:.1f} ms"
        )
        remedy = "move the leadership with " + cmd.NODE_TRANSFER_LEADER(to=fastest)
        yield Finding("slow_leader", problem, "notice", (leader.place,), remedy)


def _majority_times_ms(leader: NodeStatus, statuses: Sequence[NodeStatus]) -> dict[str, float]:
    """Return the time in which each voter answers a majority, which is what a commit waits for.

    A node answers itself in 0 ms, so that time is the median. With 0, 1 and 100 ms it is 1 ms: one slow follower delays
    no commit. The other nodes' measurements count, because a throttled process does not notice its own pauses.
    """
    times_ms = {}
    for voter in leader.raft.voters:
        reported = (status.raft.member(voter.place).response_ms for status in statuses)
        measured = [ms for ms in reported if ms is not None]
        if len(measured) > WITNESS_SHARE * len(leader.raft.voters):
            times_ms[voter.place] = median(measured)
    return times_ms
