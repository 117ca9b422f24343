"""The systems, clients and workloads of the comparison."""

import contextlib
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from benchmarks.load import Workload
from benchmarks.results import Results
from benchmarks.support.delayed_network import DelayedNetwork
from benchmarks.systems.etcd import Etcd
from benchmarks.systems.mysql import MySQL
from benchmarks.systems.ours import UNCONFIRMED, ThreeNodes, ThreeNodesPlain
from benchmarks.systems.postgres import Postgres
from benchmarks.systems.redis import Redis, RedisWithReplica
from benchmarks.systems.system import System
from ticketing.server.run import raise_descriptor_limit

SYSTEMS = {
    one.name: one for one in (ThreeNodes, ThreeNodesPlain, Etcd, Postgres, MySQL, Redis, RedisWithReplica)
}


@contextlib.contextmanager
def running(
    names: Iterable[str], results: Results, network: DelayedNetwork | None = None
) -> Iterator[dict[str, System]]:
    """Start each named system once, on the network or else on loopback, and record its version."""
    raise_descriptor_limit()
    hosts = (network.servers, network.prefix) if network else ()
    with contextlib.ExitStack() as stack:
        systems = {name: stack.enter_context(SYSTEMS[name](*hosts)) for name in dict.fromkeys(names)}
        results.versions.update({name: version for name in systems if (version := systems[name].version())})
        yield systems


class Subject(NamedTuple):
    """A client on a system. The system's usual Python client has no name."""

    system: str
    client: str = ""


OURS, PLAIN = Subject(ThreeNodes.name), Subject(ThreeNodesPlain.name)
HEADLINE = (OURS, Subject(Etcd.name), Subject(Postgres.name), Subject(Redis.name))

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
    LOOPBACK: {PROCESSES: (OURS, PLAIN), TASKS: (OURS, PLAIN)},
}
"""By part. The first subject of a workload is the baseline of its relative rates."""
