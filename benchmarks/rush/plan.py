"""The loads and clients of the rush. docs/performance/rush.md gives the method."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from benchmarks.native.plan import Program, build_go, build_jvm, build_rust, build_typescript
from benchmarks.systems.etcd import Etcd
from benchmarks.systems.ours import ThreeNodes
from benchmarks.systems.postgres import Postgres
from benchmarks.systems.redis import Redis

PEERS, CLIENTS, FREE_KEYS, CRASH = PARTS = "rush_peers", "rush_clients", "rush_free_keys", "rush_crash"


class Load(NamedTuple):
    """Each buyer picks one of the seats at random."""

    rate: int
    wait_s: float
    seats: int = 4
    fills: bool = True
    """Whether buyers will give up. The queues then need one wait to reach their full length."""

    @property
    def warm_up_s(self) -> float:
        return 0.3 + self.wait_s * self.fills


CALM = Load(800, 30, fills=False)
"""Just enough buyers to keep the seats busy, and nobody gives up."""
WAITS_S = (0, 0.5, 2)
CHART = tuple(Load(rate, 0.5) for rate in (500, 2_000, 6_000, 10_000))
CHART_SYSTEMS = (ThreeNodes, Postgres, Redis, Etcd)
FREE_STEPS = tuple(Load(rate, 2, 100_000, fills=False) for rate in range(4_000, 32_001, 4_000))
SUSTAINED = 0.95
"""A load is sustainable while this share of its buyers is served."""
OVERLOAD = 1.5
OVERLOADS_MAX = 3
CRASH_LOAD = Load(6_000, 0.5)


class Client(NamedTuple):
    """A way to reach the cluster, and the buyers a second that make a rush for it."""

    name: str
    title: str
    rate: int = 6_000
    build: Callable[[], Program] | None = None
    """Builds a native worker. Without one, the buyers run in Python."""


PYTHON = Client("python", "Python, asyncio")
THREADS = Client("threads", "Python, a thread for each buyer", 2_000)
GATEWAY = Client("gateway", "HTTP gateway", 2_000)
ALL_CLIENTS = (
    PYTHON,
    Client("rust", "Rust", build=build_rust),
    Client("typescript", "TypeScript", build=build_typescript),
    Client("go", "Go, with a context's deadline", build=build_go),
    Client("jvm", "JVM, with futures", build=build_jvm),
    THREADS,
    GATEWAY,
)
