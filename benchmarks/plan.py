"""The systems, clients and suites of a comparison.

All systems of a suite stay running and are measured alternately, so that changes in machine speed affect all alike.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import NamedTuple

from benchmarks.systems.bare import Bare
from benchmarks.systems.bare_replicated import BareReplicated
from benchmarks.systems.etcd import Etcd, EtcdFsync
from benchmarks.systems.null import Null
from benchmarks.systems.ours import Standalone, ThreeNodes, ThreeNodesCompiled, ThreeNodesTls
from benchmarks.systems.pysyncobj import PySyncObj
from benchmarks.systems.redis import Redis
from benchmarks.systems.system import System
from benchmarks.systems.zookeeper import ZooKeeper

SYSTEMS: dict[str, type[System]] = {
    system.name: system
    for system in (
        *(Null, Bare, BareReplicated, Standalone, ThreeNodes, ThreeNodesTls, ThreeNodesCompiled),
        *(Redis, Etcd, EtcdFsync, ZooKeeper, PySyncObj),
    )
}
WIRE = "benchmarks.systems.wire_clients"
OF_OUR_WIRE = {
    "published": f"{WIRE}:Published",
    "ours": f"{WIRE}:Ours",
    "raw": f"{WIRE}:Raw",
    "blocking": f"{WIRE}:Blocking",
}
_WITH_OUR_WIRE = (
    "null",
    "bare",
    "bare-replicated",
    "standalone",
    "cluster",
    "cluster-tls",
    "cluster-compiled",
)
CLIENTS: dict[str, dict[str, str]] = {
    **dict.fromkeys(_WITH_OUR_WIRE, OF_OUR_WIRE),
    "redis": {
        "redis-py": "benchmarks.systems.redis:LockClient",
        "raw": "benchmarks.systems.redis:Raw",
        "raw, owner only": "benchmarks.systems.redis:RawOwnerOnly",
        "blocking": "benchmarks.systems.redis:Blocking",
    },
    "etcd-memory": {
        "Lock RPC": "benchmarks.systems.etcd:LockClient",
        "blocking": "benchmarks.systems.etcd:Blocking",
    },
    "etcd-fsync": {"Lock RPC": "benchmarks.systems.etcd:LockClient"},
    "zookeeper": {"kazoo": "benchmarks.systems.zookeeper:LockClient"},
    "pysyncobj": {"line protocol": "benchmarks.systems.pysyncobj:LockClient"},
}
"""The client classes of each system. The first is the default."""


class Subject(NamedTuple):
    """A client on a system."""

    system: str
    client: str


class Workload(NamedTuple):
    """With `keys` 0 this is the burst: `workers` simultaneous acquires on 4 keys."""

    name: str
    workers: int
    keys: int
    subjects: tuple[Subject, ...]


class Suite(NamedTuple):
    """Workloads that are run side by side."""

    name: str
    workloads: tuple[Workload, ...]
    round_trip_s: float = 0.0
    """If set, each server has its own host, with this round-trip time to all others and to the clients."""

    def without(self, systems: Collection[str]) -> Suite:
        """Return the suite without these systems."""
        return self._replace(
            workloads=tuple(
                workload._replace(
                    subjects=tuple(one for one in workload.subjects if one.system not in systems)
                )
                for workload in self.workloads
            )
        )

    def subjects(self) -> list[Subject]:
        """Return each subject once."""
        return list(dict.fromkeys(one for workload in self.workloads for one in workload.subjects))


OWN_1, OWN_64, HAND_OVER, BURST = "own-1", "own-64", "hand-over", "headline"
BURST_REQUESTS, BURST_KEYS = 40_000, 4

NULL = Subject("null", "published")
BARE = Subject("bare", "published")
BARE_REPLICATED = Subject("bare-replicated", "published")
STANDALONE = Subject("standalone", "published")
CLUSTER = Subject("cluster", "published")
CLUSTER_TLS = Subject("cluster-tls", "published")
CLUSTER_OURS = Subject("cluster", "ours")
CLUSTER_TLS_OURS = Subject("cluster-tls", "ours")
STANDALONE_OURS = Subject("standalone", "ours")
NULL_RAW = Subject("null", "raw")
BARE_RAW = Subject("bare", "raw")
BARE_REPLICATED_RAW = Subject("bare-replicated", "raw")
STANDALONE_RAW = Subject("standalone", "raw")
CLUSTER_RAW = Subject("cluster", "raw")
CLUSTER_COMPILED = Subject("cluster-compiled", "published")
REDIS = Subject("redis", "redis-py")
REDIS_RAW = Subject("redis", "raw")
REDIS_RAW_OWNER = Subject("redis", "raw, owner only")
ETCD = Subject("etcd-memory", "Lock RPC")
ETCD_FSYNC = Subject("etcd-fsync", "Lock RPC")
ZOOKEEPER = Subject("zookeeper", "kazoo")
PYSYNCOBJ = Subject("pysyncobj", "line protocol")

_PUBLISHED = (NULL, BARE, BARE_REPLICATED, STANDALONE, CLUSTER, CLUSTER_TLS)
_OURS = (STANDALONE_OURS, CLUSTER_OURS, CLUSTER_TLS_OURS)
_RAW = (NULL_RAW, BARE_RAW, BARE_REPLICATED_RAW, STANDALONE_RAW, CLUSTER_RAW)

SINGLE = Suite(
    "single",
    (
        Workload(OWN_1, 1, 1, (*_PUBLISHED, CLUSTER_OURS, REDIS)),
        Workload(OWN_64, 64, 64, (*_PUBLISHED, *_OURS, *_RAW, REDIS, REDIS_RAW, REDIS_RAW_OWNER)),
        Workload(HAND_OVER, 64, 4, (*_PUBLISHED[1:], CLUSTER_OURS, REDIS)),
        Workload(BURST, BURST_REQUESTS, 0, (BARE_REPLICATED, CLUSTER)),
    ),
)
OURS = SINGLE.without(["redis"])._replace(name="ours")


def _standard(*subjects: Subject) -> tuple[Workload, ...]:
    return (
        Workload(OWN_1, 1, 1, subjects),
        Workload(OWN_64, 64, 64, subjects),
        Workload(HAND_OVER, 64, 4, subjects),
    )


REPLICATED = Suite("replicated", _standard(CLUSTER, CLUSTER_COMPILED, BARE_REPLICATED, ETCD))
OTHERS = Suite("others", _standard(CLUSTER, ETCD_FSYNC, ZOOKEEPER, PYSYNCOBJ))
"""Separate from `replicated`, because these systems use CPU even while idle."""

_BLOCKING = tuple(Subject(one.system, "blocking") for one in (CLUSTER, CLUSTER_COMPILED, ETCD, REDIS))
BLOCKING = Suite("blocking", (Workload("own-16", 16, 16, _BLOCKING),))
NETWORK = Suite("network", (Workload("hot-key", 16, 1, _BLOCKING),), round_trip_s=0.001)

OPEN_SHARES = (25, 50, 75)
"""Arrivals of the open loop, in percent of the closed loop's rate at 64 workers."""
OPEN_SUBJECTS = (BARE_REPLICATED, STANDALONE, CLUSTER, CLUSTER_TLS, REDIS, ETCD)

SUITES = {suite.name: suite for suite in (OURS, SINGLE, REPLICATED, OTHERS, BLOCKING, NETWORK)}
