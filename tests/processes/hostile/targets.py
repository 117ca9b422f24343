"""Starts the clusters that the cases run against."""

import contextlib
from collections.abc import AsyncIterator
from pathlib import Path

from tests.processes.hostile.cases import STANDALONE, STANDALONE_TLS, TLS, Target
from tests.support.cluster import Cluster


@contextlib.asynccontextmanager
async def started(flavour: str, folder: Path) -> AsyncIterator[Target]:
    """Start a cluster of this type and yield its leader as the target."""
    nodes = 1 if flavour in (STANDALONE, STANDALONE_TLS) else 3
    cluster = Cluster(folder / "cluster", nodes, ["--tls"] if flavour in TLS else [])
    cluster.start()
    try:
        leader = await cluster.leader()
        yield Target(flavour, cluster, leader)
    finally:
        cluster.end()
