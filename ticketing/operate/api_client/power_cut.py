"""Predict from the nodes' statuses whether the cluster would recover by itself from a power cut now.

A node reads its files again after a power cut, so a setting that still waits for a restart already counts here.
design/recovery.md#automatic-recovery has the conditions.
"""

import math
from collections.abc import Iterator, Sequence
from typing import NamedTuple

import msgspec

from ticketing.common.advice import Prose, cmd
from ticketing.operate.api_client.client import Reply, statuses_of
from ticketing.operate.api_client.errors import AGENT_HINT
from ticketing.protocol.reports.diagnosis import serving_leader
from ticketing.protocol.reports.models import NodeStatus

AUTO_RECOVER = "cluster.auto_recover"
SET_AUTO_RECOVER = "set `auto_recover = true` under [cluster] in every node.toml"
RECOVER_WITH = "cluster.recover_with"
DOMAIN_SETTINGS = {"cluster.delta_ms", "cluster.first_token"}
"""Only a new domain can use a change of these."""


class Obstacle(NamedTuple):
    """One reason why recovery would need an operator."""

    reason: str
    remedy: Prose
    certain: bool = True
    """False if it only makes the outcome unknown."""


class MajorityOutlook(msgspec.Struct, frozen=True):
    """Whether a majority of the nodes could recover from a power cut now."""

    possible: bool
    nodes: list[str]
    """Those whose state directories would count."""
    needed: int
    wait_s: int
    obstacles: list[str]
    """Why the others would not, each as `node: reason`."""

    def __str__(self) -> str:
        obstacles = f" ({'; '.join(self.obstacles)})" if self.obstacles else ""
        if not self.possible:
            return f"a majority could not recover by itself{obstacles}"
        return f"any {self.needed} of {', '.join(self.nodes)} would recover after {self.wait_s} s{obstacles}"


def majority_outlook(replies: Sequence[Reply]) -> MajorityOutlook | None:
    """Return the outlook, or None if no node runs with `recover_with = "majority"`."""
    statuses = statuses_of(replies)
    waits = [status.membership.majority.wait_s for status in statuses if status.membership.majority]
    if not waits:
        return None
    reasons = {reply.name: _majority_obstacle(reply.status) for reply in replies}
    nodes, needed = [name for name, reason in reasons.items() if not reason], len(replies) // 2 + 1
    # One such node closes the covers of all others, so their reasons would only hide the cause.
    shown = [status.place for status in statuses if status.membership.majority is None] or reasons
    found = [f"{name}: {reason}" for name, reason in reasons.items() if reason and name in shown]
    return MajorityOutlook(len(nodes) >= needed, nodes, needed, math.ceil(max(waits)), found)


def _majority_obstacle(status: NodeStatus | None) -> str:
    if status is None:
        return "does not respond"
    if status.membership.majority is None:
        return 'needs recover_with = "majority" and a restart'
    if changed := sorted({RECOVER_WITH, *DOMAIN_SETTINGS}.intersection(status.process.restart_needed)):
        return f"would start with another {changed[0]}"
    at_start = next((obstacle.reason for obstacle in _start_obstacles(status)), "")
    return at_start or status.process.recovery_obstacle or status.membership.majority.obstacle


def will_auto_recover(status: NodeStatus) -> bool:
    """Return whether the node's next process would have `auto_recover` set."""
    return status.membership.auto_recover != (AUTO_RECOVER in status.process.restart_needed)


def wait_s(statuses: Sequence[NodeStatus]) -> int:
    """Return how long a recovered cluster would wait for old leases."""
    return math.ceil(max((status.membership.crash_wait_s or 0 for status in statuses), default=0))


def obstacles(replies: Sequence[Reply]) -> list[Obstacle]:
    """Return everything that would prevent automatic recovery, or that makes it impossible to tell."""
    statuses = statuses_of(replies)
    found = [
        Obstacle(
            f"{reply.name} does not respond, and recovery needs every node",
            f"start {reply.name} or replace it",
        )
        for reply in replies
        if reply.status is None
    ]
    if unset := [status.place for status in statuses if not (status.standalone or will_auto_recover(status))]:
        found.append(Obstacle(f"auto_recover is not set on {', '.join(unset)}", SET_AUTO_RECOVER))
    for status in statuses:
        found += _start_obstacles(status)
    if members := [status for status in statuses if not status.standalone]:
        found += [obstacle for status in members for obstacle in _evidence_obstacles(status)]
        found += _agreement_obstacles(members)
    return found


def _start_obstacles(status: NodeStatus) -> Iterator[Obstacle]:
    name, process = status.place, status.process
    if status.disk_fault:
        yield Obstacle(
            f"{name} could not record a new domain ({status.disk_fault})", "free or repair that disk"
        )
    if process.reload_fault:
        yield Obstacle(
            f"{name} may not start with its files ({process.reload_fault})", "fix those files", certain=False
        )
    if process.certificate_fault:
        remedy = AGENT_HINT if process.external_certificate else "run " + cmd.CERT_ROTATE
        yield Obstacle(f"{name} could not connect with its certificate", remedy)


def _evidence_obstacles(status: NodeStatus) -> Iterator[Obstacle]:
    if reason := status.process.recovery_obstacle:
        yield Obstacle(f"{status.place}: {reason}", "see docs/operations/quorum-loss.md#without-an-operator")


def _agreement_obstacles(statuses: Sequence[NodeStatus]) -> Iterator[Obstacle]:
    leader = serving_leader(statuses) or max(statuses, key=lambda status: status.seniority)
    members = {member.node_id for member in leader.raft.members}
    configured = sorted(leader.configured_names)
    if outside := [s.place for s in statuses if s.domain != leader.domain or s.node_id not in members]:
        reason = f"the current domain does not include {', '.join(outside)}"
        yield Obstacle(reason, "follow the advice of " + cmd.STATUS)
    elif sorted(member.place for member in leader.raft.members) != configured or any(
        member.role != "voter" for member in leader.raft.members
    ):
        # Recovery survives a rejoin, but not a replacement or a resize, and a status does not tell them apart.
        remedy: Prose = "let it finish; " + cmd.NODE_LIST + " shows it"
        yield Obstacle("a membership change is in progress", remedy, certain=False)
    configurations = {
        (status.membership.cluster, *sorted(DOMAIN_SETTINGS.intersection(status.process.restart_needed)))
        for status in statuses
        if status.membership.cluster
    }
    if len(configurations) > 1:
        remedy = "make [cluster] equal in every node.toml, and restart the nodes that you changed"
        yield Obstacle("the nodes would start with different [cluster] settings", remedy)
    if apart := [peer.place for peer in leader.clock.peers if peer.verdict == "outside"]:
        reason = f"the clock of {', '.join(apart)} is too far from that of {leader.place}"
        yield Obstacle(reason, "run " + cmd.CLOCK + " and check NTP on that host")
