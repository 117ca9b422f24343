"""The systems, clients and workloads of the comparison."""

from __future__ import annotations

from typing import NamedTuple

from benchmarks.load import Workload
from benchmarks.systems.bare_replicated import BareReplicated
from benchmarks.systems.etcd import Etcd
from benchmarks.systems.ours import (
    ACQUIRE,
    LOCK,
    SOCKET,
    UNCONFIRMED,
    Standalone,
    ThreeNodes,
    ThreeNodesCompiled,
    ThreeNodesTls,
)
from benchmarks.systems.redis import Redis

SYSTEMS = {
    one.name: one
    for one in (ThreeNodes, ThreeNodesCompiled, ThreeNodesTls, Standalone, BareReplicated, Etcd, Redis)
}
PEERS = (Etcd.name, Redis.name)


class Subject(NamedTuple):
    """A client on a system."""

    system: str
    client: str


OURS, ETCD, REDIS = (
    Subject(ThreeNodes.name, LOCK),
    Subject(Etcd.name, "gRPC"),
    Subject(Redis.name, "redis-py"),
)
OURS_UNCONFIRMED = Subject(ThreeNodes.name, UNCONFIRMED)
_MAIN = (OURS, ETCD, REDIS)
_BOTH_RELEASES = (OURS, OURS_UNCONFIRMED, REDIS)
"""Subjects that are compared stand side by side, so that they are measured one after the other."""
_BUILDS = tuple(Subject(system.name, LOCK) for system in (ThreeNodesTls, ThreeNodesCompiled, Standalone))
_SOCKETS = (Subject(ThreeNodes.name, SOCKET), Subject(BareReplicated.name, SOCKET))

CHANGING = Workload("1 process, changing keys", "processes", 1, 1, changing=True)
DISTANT_CHANGING = CHANGING._replace(name="1 process, changing keys, 1 ms apart")
PROCESSES = Workload("16 processes", "processes", 16, 16)
TASKS = Workload("64 tasks", "tasks", 64, 64)
DISTANT_HOT_KEY = Workload("16 processes, 1 key, 1 ms apart", "processes", 16, 1)

NETWORK = "network"
"""In this part, each server has its own host, 1 ms from the others and from the clients."""
WORKLOADS = {
    "loopback": {
        Workload("1 process", "processes", 1, 1): (*_BOTH_RELEASES, ETCD, *_SOCKETS),
        CHANGING: _BOTH_RELEASES,
        PROCESSES: (*_BOTH_RELEASES, ETCD, *_BUILDS, *_SOCKETS),
        Workload("16 threads", "threads", 16, 16): _MAIN,
        TASKS: (*_MAIN, Subject(ThreeNodes.name, ACQUIRE), *_BUILDS),
        Workload("64 tasks, 4 keys", "tasks", 64, 4): _MAIN,
        Workload("16 processes, 1 key", "processes", 16, 1): (*_BOTH_RELEASES, ETCD),
    },
    NETWORK: {DISTANT_CHANGING: _BOTH_RELEASES, DISTANT_HOT_KEY: _MAIN},
}
"""By part. The first subject of a workload is the baseline of its ratios."""
GOALS = ((CHANGING, OURS, 1.6), (DISTANT_CHANGING, REDIS, 0.85), (PROCESSES, REDIS, 1.1))
"""The rate that the unconfirmed release aims at: a workload, the subject to compare with, and the least ratio."""
