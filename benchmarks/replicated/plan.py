"""The loads, and each system's settings. benchmarks/tables/replicated.md gives the reasons."""

from typing import NamedTuple

from benchmarks.systems import hazelcast
from benchmarks.systems.etcd import EtcdInMemory
from benchmarks.systems.ours import ThreeNodesCompiledPlain, ThreeNodesPlain, ThreeNodesWithoutHistory
from benchmarks.systems.system import System
from benchmarks.systems.zookeeper import ZooKeeper

SPEED, PAUSES = "replicated", "replicated_pauses"
SECONDS = 4.0
CRASH, SILENCE = FAULTS = "The leader crashes", "The leader falls silent"


class Load(NamedTuple):
    """Threads that repeat pairs."""

    title: str
    callers: int
    keys: int
    hold_ms: float = 0
    """Callers that share a key hold it for a moment, or a second holder could go unseen."""
    new_keys: bool = False


MANY = Load("64 callers", 64, 64)
FULL = Load("512 callers", 512, 512)
"""Enough callers that the processor limits the rate, and not the round trips."""
ONE_KEY = Load("16 callers on one key", 16, 1, hold_ms=0.1)
# New keys come last, because ZooKeeper and Hazelcast keep a record of each.
LOADS = (
    Load("One caller", 1, 1),
    MANY,
    FULL,
    ONE_KEY,
    Load("64 callers, new keys", 64, 64, new_keys=True),
)
BUSY_KEY = Load("8 callers on one key", 8, 1, hold_ms=5)


class Entrant(NamedTuple):
    """A system with its settings."""

    title: str
    system: type[System]
    client: str
    server_options: tuple[str, ...] = ()
    client_options: tuple[str, ...] = ()
    finds_leader: bool = True
    """Otherwise the client gets the servers that suit it best: the leader, or the followers before a fault."""
    groups: tuple[int, ...] = (1,)
    """The numbers of Raft groups over which to spread the keys. The tables show the best of them."""
    loads: tuple[Load, ...] = LOADS

    def plus(self, servers: tuple[str, ...], client: tuple[str, ...] = ()) -> Entrant:
        return self._replace(
            server_options=self.server_options + servers, client_options=self.client_options + client
        )


HEAP = ("-Xms512m", "-Xmx1g", "-XX:+UseParallelGC")
QUICK_START = "-XX:TieredStopAtLevel=1"
"""A trial of a fault ends before the optimising compiler could pay off, and its work would lengthen the pause."""
_RAFT = "-Dhz.cp-subsystem.raft-algorithm."

OURS = Entrant("ticketing", ThreeNodesCompiledPlain, "ticketing")
PURE = Entrant("ticketing, pure Python", ThreeNodesPlain, "ticketing")
NO_HISTORY = Entrant("ticketing, no history", ThreeNodesWithoutHistory, "ticketing", loads=(FULL,))
ETCD = Entrant("etcd", EtcdInMemory, "etcd", ("--auto-compaction-retention=1s",), finds_leader=False)
ZOOKEEPER = Entrant(
    "ZooKeeper",
    ZooKeeper,
    "zookeeper",
    (
        *HEAP,
        "forceSync=no",
        "digest.enabled=false",
        "globalOutstandingLimit=10000",
        "nio.numWorkerThreads=0",
        "commitProcessor.numWorkerThreads=0",
        "-Dznode.container.checkIntervalMs=3600000",
    ),
    finds_leader=False,
)
HAZELCAST = Entrant(
    "Hazelcast",
    hazelcast.Hazelcast,
    "hazelcast",
    (
        *HEAP,
        "-Dhazelcast.io.thread.count=1",
        "-Dhazelcast.operation.thread.count=1",
        "-Dhazelcast.operation.response.thread.count=0",
        "-Dhazelcast.raft.leadership.rebalance.period=3600",
        "-Dhazelcast.wait.seconds.before.join=0",
        f"{_RAFT}uncommitted-entry-count-to-reject-new-appends=2000",
        f"{_RAFT}append-request-max-entry-count=1000",
    ),
    (*hazelcast.COMMON, "-Dhazelcast.logging.type=none", "-Dhazelcast.client.response.thread.count=0"),
    groups=(1, 3),
)
FOR_SPEED = (ETCD, PURE, NO_HISTORY, OURS, HAZELCAST, ZOOKEEPER)
"""The closest rivals are neighbours, because a machine's speed drifts."""
PEERS = (ETCD, ZOOKEEPER, HAZELCAST)
WITH_SHORT_TIMERS = (
    OURS,
    ETCD.plus(("--heartbeat-interval=50", "--election-timeout=400"), ("-Dbenchmark.release.ms=200",)),
    ZOOKEEPER.plus((QUICK_START, "tickTime=100")),
    HAZELCAST.plus(
        (
            QUICK_START,
            f"{_RAFT}leader-heartbeat-period-in-millis=100",
            f"{_RAFT}max-missed-leader-heartbeat-count=4",
            f"{_RAFT}leader-election-timeout-in-millis=400",
            "-Dhazelcast.heartbeat.interval.seconds=1",
            "-Dhazelcast.max.no.heartbeat.seconds=2",
            "-Dhazelcast.invocation.retry.pause.millis=50",
        ),
        (
            "-Dbenchmark.call.follower=true",
            "-Dhazelcast.client.invocation.retry.pause.millis=50",
        ),
    ),
)
