"""The systems, clients and workloads of the comparison."""

from __future__ import annotations

from typing import NamedTuple

from benchmarks.load import Workload
from benchmarks.systems.etcd import Etcd
from benchmarks.systems.ours import UNCONFIRMED, ThreeNodes, ThreeNodesPlain
from benchmarks.systems.postgres import Postgres
from benchmarks.systems.redis import Redis, RedisWithReplica

SYSTEMS = {one.name: one for one in (ThreeNodes, ThreeNodesPlain, Etcd, Postgres, Redis, RedisWithReplica)}


class Subject(NamedTuple):
    """A client on a system. The system's usual Python client has no name."""

    system: str
    client: str = ""


OURS, PLAIN = Subject(ThreeNodes.name), Subject(ThreeNodesPlain.name)
REDIS = Subject(Redis.name)
HEADLINE = (OURS, Subject(Etcd.name), Subject(Postgres.name), REDIS)

ONE_PROCESS = Workload("1 process", "processes", 1)
PROCESSES = Workload("16 processes", "processes", 16, warm_up_s=2.0)
TASKS = Workload("64 tasks", "tasks", 64)

NETWORK, LOOPBACK = "network", "loopback"
"""In the network part, each server has its own host, 1 ms from the others and from the clients."""
WORKLOADS = {
    NETWORK: {
        ONE_PROCESS: (
            OURS,
            Subject(ThreeNodes.name, UNCONFIRMED),
            *HEADLINE[1:],
            Subject(RedisWithReplica.name),
        ),
        PROCESSES: (OURS, Subject(Postgres.name)),
        TASKS: HEADLINE,
    },
    LOOPBACK: {PROCESSES: (OURS, PLAIN, REDIS), TASKS: (OURS, PLAIN)},
}
"""By part. The first subject of a workload is the baseline of its relative rates."""
