"""The systems, clients and suites of a comparison.

All systems of a suite stay running and are measured alternately, so that changes in machine speed affect all alike.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import NamedTuple

from benchmarks.systems.bare import Bare
from benchmarks.systems.bare_replicated import BareReplicated
from benchmarks.systems.dflockd import Dflockd
from benchmarks.systems.etcd import Etcd, EtcdFsync
from benchmarks.systems.null import Null
from benchmarks.systems.ours import (
    Standalone,
    StandaloneCompiled,
    ThreeNodes,
    ThreeNodesCompiled,
    ThreeNodesTls,
)
from benchmarks.systems.pysyncobj import PySyncObj
from benchmarks.systems.redis import Redis
from benchmarks.systems.system import System
from benchmarks.systems.zookeeper import ZooKeeper

SYSTEMS: dict[str, type[System]] = {
    system.name: system
    for system in (
        *(Null, Bare, BareReplicated, Standalone, ThreeNodes, ThreeNodesTls),
        *(StandaloneCompiled, ThreeNodesCompiled),
        *(Redis, Dflockd, Etcd, EtcdFsync, ZooKeeper, PySyncObj),
    )
}
WIRE = "benchmarks.systems.wire_clients"
OF_OUR_WIRE = {"published": f"{WIRE}:Published", "ours": f"{WIRE}:Ours", "raw": f"{WIRE}:Raw"}
_WITH_OUR_WIRE = (
    *("null", "bare", "bare-replicated", "standalone", "cluster", "cluster-tls"),
    *("standalone-compiled", "cluster-compiled"),
)
CLIENTS: dict[str, dict[str, str]] = {
    **dict.fromkeys(_WITH_OUR_WIRE, OF_OUR_WIRE),
    "redis": {
        "redis-py": "benchmarks.systems.redis:LockClient",
        "raw": "benchmarks.systems.redis:Raw",
        "raw, owner only": "benchmarks.systems.redis:RawOwnerOnly",
    },
    "dflockd": {"its own": "benchmarks.systems.dflockd:LockClient"},
    "etcd-memory": {"Lock RPC": "benchmarks.systems.etcd:LockClient"},
    "etcd-fsync": {"Lock RPC": "benchmarks.systems.etcd:LockClient"},
    "zookeeper": {"kazoo": "benchmarks.systems.zookeeper:LockClient"},
    "pysyncobj": {"line protocol": "benchmarks.systems.pysyncobj:LockClient"},
}
"""The client classes of each system."""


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


OWN_1, OWN_16, OWN_64, HAND_OVER, BURST = "own-1", "own-16", "own-64", "hand-over", "headline"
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
STANDALONE_COMPILED = Subject("standalone-compiled", "published")
CLUSTER_COMPILED = Subject("cluster-compiled", "published")
STANDALONE_COMPILED_RAW = Subject("standalone-compiled", "raw")
CLUSTER_COMPILED_RAW = Subject("cluster-compiled", "raw")
REDIS = Subject("redis", "redis-py")
REDIS_RAW = Subject("redis", "raw")
REDIS_RAW_OWNER = Subject("redis", "raw, owner only")
DFLOCKD = Subject("dflockd", "its own")
ETCD = Subject("etcd-memory", "Lock RPC")
ETCD_FSYNC = Subject("etcd-fsync", "Lock RPC")
ZOOKEEPER = Subject("zookeeper", "kazoo")
PYSYNCOBJ = Subject("pysyncobj", "line protocol")

_PUBLISHED = (NULL, BARE, BARE_REPLICATED, STANDALONE, CLUSTER, CLUSTER_TLS)
_OURS = (STANDALONE_OURS, CLUSTER_OURS, CLUSTER_TLS_OURS)
_RAW = (NULL_RAW, BARE_RAW, BARE_REPLICATED_RAW, STANDALONE_RAW, CLUSTER_RAW)

OURS = Suite(
    "ours",
    (
        Workload(OWN_1, 1, 1, (*_PUBLISHED, CLUSTER_OURS, *_RAW)),
        Workload(OWN_16, 16, 16, _PUBLISHED),
        Workload(OWN_64, 64, 64, (*_PUBLISHED, *_OURS, *_RAW)),
        Workload(HAND_OVER, 64, 4, (*_PUBLISHED[1:], CLUSTER_OURS, BARE_REPLICATED_RAW, CLUSTER_RAW)),
        Workload(BURST, BURST_REQUESTS, 0, (BARE, BARE_REPLICATED, STANDALONE, CLUSTER)),
    ),
)
"""Ticketing and the reference servers."""

_SINGLE = (REDIS, DFLOCKD)
SINGLE = Suite(
    "single",
    tuple(
        workload._replace(
            subjects=(
                *workload.subjects,
                *(_SINGLE if workload.keys else ()),
                *((REDIS_RAW, REDIS_RAW_OWNER) if workload.name in (OWN_1, OWN_64) else ()),
            )
        )
        for workload in OURS.workloads
    ),
)
"""The same, plus the single-node systems."""

_REPLICATED = (CLUSTER, BARE_REPLICATED, ETCD, ETCD_FSYNC, ZOOKEEPER, PYSYNCOBJ)
REPLICATED = Suite(
    "replicated",
    (
        Workload(OWN_1, 1, 1, _REPLICATED),
        Workload(OWN_16, 16, 16, _REPLICATED),
        Workload(OWN_64, 64, 64, _REPLICATED),
        Workload(HAND_OVER, 64, 4, _REPLICATED),
    ),
)
"""The three-node systems."""

COMPILED = Suite(
    "compiled",
    (
        Workload(
            OWN_1,
            1,
            1,
            (BARE_REPLICATED, STANDALONE, STANDALONE_COMPILED, CLUSTER, CLUSTER_COMPILED),
        ),
        Workload(
            OWN_64,
            64,
            64,
            (
                *(NULL, BARE_REPLICATED, STANDALONE, STANDALONE_COMPILED, CLUSTER, CLUSTER_COMPILED),
                *(NULL_RAW, STANDALONE_RAW, STANDALONE_COMPILED_RAW, CLUSTER_RAW, CLUSTER_COMPILED_RAW),
                REDIS_RAW,
            ),
        ),
        Workload(
            HAND_OVER, 64, 4, (BARE_REPLICATED, STANDALONE, STANDALONE_COMPILED, CLUSTER, CLUSTER_COMPILED)
        ),
    ),
)
"""The compiled build beside the sources: needs `make compiled`, and Redis."""

OPEN_SHARES = (25, 50, 75)
"""Arrivals of the open loop, in percent of the closed loop's rate at 64 workers."""
OPEN_SUBJECTS = (BARE_REPLICATED, STANDALONE, CLUSTER, CLUSTER_TLS, REDIS, DFLOCKD, ETCD, ZOOKEEPER)

SUITES = {suite.name: suite for suite in (OURS, SINGLE, REPLICATED, COMPILED)}
