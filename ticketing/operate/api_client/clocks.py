"""The findings about clocks.

They are notices, because one wrong clock stops no grants. The verdict says when it lowers the redundancy.
"""

from collections.abc import Iterator, Sequence

from ticketing.common.advice import cmd
from ticketing.operate.api_client.finding import Finding
from ticketing.protocol.reports.diagnosis import fails_chrony_check
from ticketing.protocol.reports.models import NodeStatus

_FIX_CHRONY = "fix chrony on its host, or correct the [clock] table of node.toml"


def clock_findings(leader: NodeStatus, statuses: Sequence[NodeStatus]) -> Iterator[Finding]:
    """Yield the clocks that the leader, or else the first node, proves wrong, and the troubles with chrony."""
    reference = leader if leader.serving or not statuses else statuses[0]
    wrong = [peer for peer in reference.clock.peers if peer.wrong]
    for peer in wrong:
        # A clock that differs from all the others is the wrong one.
        suspect = reference.place if len(wrong) == len(reference.clock.peers) > 1 else peer.place
        problem = peer.problem("the leader's" if leader.serving else f"that of {reference.place}")
        remedy = f"fix time synchronization on {suspect}, and check the result with " + cmd.CLOCK
        yield Finding("clock_wrong", problem, "notice", (suspect,), remedy)
    for status in statuses:
        if fails_chrony_check(status):
            problem = f"{status.place} cannot lead, because its clock check fails ({status.clock.source})"
            yield Finding("time_source_failing", problem, "notice", (status.place,), _FIX_CHRONY)
        elif status.clock.source_ok and status.clock.source_lost:
            yield _lost_source(status)
        elif status.standalone and status.clock.source_ok is False:
            # It has no gate, so `time_source_failing` would fail checks and restarts of a node that works.
            problem = (
                f"{status.place} has no usable time source ({status.clock.source}), but grants locks anyway"
            )
            yield Finding("time_source_lost", problem, "notice", (status.place,), _FIX_CHRONY)


def _lost_source(status: NodeStatus) -> Finding:
    name, used = status.place, status.clock.source_error_ratio or 0
    problem = f"{name} has lost its time source, and has used {used:.0%} of the allowed clock error"
    if not status.standalone:
        problem += "; at 100%, or if chronyd restarts now, it cannot grant locks"
    remedy = "restore the source without restarting chronyd; see docs/operations/runbooks.md#ticketingtimesourcelost"
    return Finding("time_source_lost", problem, "notice", (name,), remedy)
