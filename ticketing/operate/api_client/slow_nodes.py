"""Name a leader that reaches a majority much more slowly than another voter would, and a follower that keeps stalling.

Both are only notices, and no node acts on them, because an operator may have placed the leader near the clients. The
alert TicketingLeaderSlow compares the same times, but does not ask whether the faster voter is fit to lead.
"""

from collections.abc import Iterator, Sequence

from ticketing.common.advice import cmd
from ticketing.operate.api_client.details import BUSY_WARNING
from ticketing.operate.api_client.finding import Finding
from ticketing.protocol.reports.models import NodeStatus
from ticketing.protocol.reports.response_time import is_much_slower

CERTIFICATE_LASTING_MS = 60_000
"""The nodes take a certificate with this much time left for as good as any."""
WITNESS_SHARE = 0.7
"""More than this share of the voters must have measured a node: three of three, or four of five.

Two nodes cannot tell which end of their link is slow. Among three of five, the smaller site could pass for a majority.
"""


def slow_leader_findings(leader: NodeStatus, statuses: Sequence[NodeStatus]) -> Iterator[Finding]:
    """Yield the notice, unless the leader is merely busy, because its load would move with the leadership."""
    if (leader.process.loop_busy_peak or 0) > BUSY_WARNING:
        return
    times_ms = _majority_times_ms(leader, statuses)
    if leader.place not in times_ms:
        return
    # Fitness counts before distance, as at a planned stop. A less fit voter would hand the leadership back.
    as_fit = {status.place for status in (leader, *statuses) if _faults(status) <= _faults(leader)}
    fastest = min((name for name in times_ms if name in as_fit), key=lambda name: times_ms[name])
    leader_ms, fastest_ms = times_ms[leader.place], times_ms[fastest]
    if is_much_slower(leader_ms, fastest_ms):
        problem = (
            f"the leader, {leader.place}, is slow: in the last minute it answered the other nodes"
            f" in {leader_ms:.0f} ms, and {fastest} in {fastest_ms:.1f} ms"
        )
        remedy = (
            "move the leadership with "
            + cmd.NODE_TRANSFER_LEADER(to=fastest)
            + "; if the next leader is named too, raise every node's CPU limit"
        )
        yield Finding("slow_leader", problem, "notice", (leader.place,), remedy)


def slow_follower_findings(leader: NodeStatus, statuses: Sequence[NodeStatus]) -> Iterator[Finding]:
    """Yield a notice for each follower that keeps stalling, unless a rush keeps the nodes busy.

    A distant follower is not named. It measures the same delay as the others, but a stalled process measures nothing.
    """
    if (leader.process.loop_busy_peak or 0) > BUSY_WARNING:
        return
    times_ms = _majority_times_ms(leader, statuses)
    for status in statuses:
        own_ms = [ms for voter in status.raft.voters if (ms := voter.response_ms) is not None]
        if status.place == leader.place or status.place not in times_ms or len(own_ms) < 2:
            continue
        time_ms, fastest_ms = times_ms[status.place], min(times_ms.values())
        if is_much_slower(time_ms, max(fastest_ms, _median(own_ms))):
            problem = (
                f"the follower {status.place} keeps stalling: in the last minute it answered the other nodes"
                f" in {time_ms:.0f} ms, and the fastest node in {fastest_ms:.1f} ms"
            )
            remedy = "check its CPU limit and its host's load, because locks wait for it while other nodes are down"
            yield Finding("slow_follower", problem, "notice", (status.place,), remedy)


def _faults(status: NodeStatus) -> tuple[bool, ...]:
    """Return a sort key that puts the fittest voter first, in the order of the nodes' own `Fitness.rank`."""
    ends_ms = status.process.certificate_ends_ms
    expiring = ends_ms is not None and ends_ms - (status.wall_ms or 0) < CERTIFICATE_LASTING_MS
    clock_fails = status.clock.gate == "closed"
    return status.stopping, clock_fails, expiring, status.tokens.outdated, bool(status.disk_fault)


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
            times_ms[voter.place] = _median(measured)
    return times_ms


def _median(values: Sequence[float]) -> float:
    """Return the median. `statistics` is too slow to import for every `status`."""
    ordered, middle = sorted(values), len(values) // 2
    return (ordered[middle] + ordered[~middle]) / 2
