"""Keep the leadership with a node that the clients reach. The leader cannot know that, but all statuses together do."""

from __future__ import annotations

from collections.abc import Sequence

from ticketing.admin.client import AdminAccess, fetch_statuses
from ticketing.admin.health import ClusterHealth, cluster_health
from ticketing.operate.polling import attempts

RECONNECT_S = 5.0
"""Longer than a library's longest back-off."""


def with_clients(health: ClusterHealth) -> list[str]:
    """Return the nodes that have client sessions."""
    return [node.place for node in health.nodes if node.sessions]


def successor(health: ClusterHealth, reached: Sequence[str]) -> str | None:
    """Return a fit follower that clients reach, or None if they reach all or none, so that the leader chooses."""
    followers = [node.place for node in health.nodes if node.place != health.leader]
    proven = [name for name in followers if name in (*reached, *with_clients(health))]
    return (
        None if proven == followers else next((name for name in proven if not health.troubles_of(name)), None)
    )


def better_leader(access: AdminAccess, reached: Sequence[str]) -> tuple[str, str] | None:
    """Return the leader and a better one, if the clients come back only to other nodes.

    `reached` are the nodes that had clients before the restart.
    """
    better = None
    for _ in attempts(RECONNECT_S, 0.2) if reached else ():
        health = cluster_health(fetch_statuses(access, timeout_s=1.0))
        if health.leader in (*reached, *with_clients(health)):
            return None
        target = next((name for name in with_clients(health) if not health.troubles_of(name)), None)
        better = (health.leader, target) if health.leader and target else None
    return better
