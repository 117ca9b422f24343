"""The loads and clients of the rush. benchmarks/tables/rush.md gives the method."""

from collections.abc import Callable
from typing import NamedTuple

from benchmarks.native.plan import Program, build_rust, build_typescript
from benchmarks.systems.etcd import Etcd
from benchmarks.systems.ours import ThreeNodes, ThreeNodesLimited
from benchmarks.systems.postgres import Postgres
from benchmarks.systems.redis import Redis

PEERS, CLIENTS, CRASH = "rush_peers", "rush_clients", "rush_crash"


class Load(NamedTuple):
    """Each buyer picks one of the seats at random."""

    rate: int
    wait_s: float
    max_waiting: int = 0
    """Of each lock call. 0 sets no limit."""


SEATS = 4
SECONDS = 5.0
"""Every one of them counts, from the first buyer on."""
CALM = Load(800, 30)
"""Just enough buyers to keep the seats busy, and nobody gives up."""
CLIENT_WAIT_S = 2
CLIENT_MAX_WAITING = 10
"""The limit for one or two brokers. Their few queues must not run empty between two arrivals."""
HEADLINE = Load(6_000, 0.5)
CHART = (Load(500, 0.5), Load(2_000, 0.5), HEADLINE)
CHART_SYSTEMS = (ThreeNodesLimited, ThreeNodes, Postgres, Redis, Etcd)


class Client(NamedTuple):
    """A way to reach the cluster, and the buyers a second that make a rush for it."""

    name: str
    title: str
    rate: int = 6_000
    build: Callable[[], Program] | None = None
    """Builds a native worker. Without one, the buyers run in Python."""
    workers: int = 2
    """Of the buyers in Python. Each has its own client."""


PYTHON = Client("python", "Python, asyncio")
FLEET = PYTHON._replace(workers=100)
THREADS = Client("threads", "Python, a thread for each buyer", 2_000)
GATEWAY = Client("gateway", "HTTP gateway", 2_000)
ALL_CLIENTS = (
    PYTHON,
    Client("rust", "Rust", build=build_rust),
    Client("typescript", "TypeScript", build=build_typescript),
    THREADS,
    GATEWAY,
)
