"""Real clusters that scenarios share, and faults for them. Each cluster starts on first use."""

import asyncio
import contextlib
import json
import uuid
from collections.abc import AsyncIterator
from pathlib import Path

from tests.support.cluster import Cluster, NodeProcess, run_ticketing
from tests.support.waiting import until_async

STARTUP_S = 60.0
STABLE_RAFT = """
[raft]
election_timeout_min_ms = 4000
election_timeout_max_ms = 6000
quorum_check_ms = 8000
"""
"""Timeouts long enough that CPU contention causes no election in the stable cluster."""


class Clusters:
    """A stable TLS cluster for concurrent scenarios, and a second cluster for fault injection."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._started: dict[str, Cluster] = {}
        self._locks: dict[str, asyncio.Lock] = {}
        self._folders = 0

    async def stable(self) -> Cluster:
        """Return the stable cluster once it serves."""
        return await self._cluster("stable", ("--tls",), STABLE_RAFT)

    @contextlib.asynccontextmanager
    async def for_faults(self) -> AsyncIterator[Cluster]:
        """Lend the fault-injection cluster, with all nodes running, to one scenario at a time."""
        async with self._locks.setdefault("borrower", asyncio.Lock()):
            cluster = await self._cluster("faulty", ())
            await cluster.wait_healthy(within_s=STARTUP_S)
            try:
                yield cluster
            finally:
                for node in cluster.nodes:
                    if node.paused:
                        node.resume()
                    elif not node.running:
                        node.start()

    async def _cluster(self, name: str, options: tuple[str, ...], raft: str = "\n[raft]\n") -> Cluster:
        async with self._locks.setdefault(name, asyncio.Lock()):
            cluster = self._started.get(name)
            if cluster is None:
                self._folders += 1
                cluster = Cluster(self._folder / f"{name}-{self._folders}", 3, options)
                for node in cluster.nodes:
                    before, _, after = node.config.read_text().partition("\n[raft]\n")
                    node.config.write_text(before + raft + after)
                try:
                    cluster.start()
                    await cluster.leader(within_s=STARTUP_S)
                except BaseException:
                    # Let the next scenario start a new cluster, so that one failure is reported once.
                    cluster.end()
                    raise
                self._started[name] = cluster
            return cluster

    def logs(self) -> str:
        return "\n".join(cluster.logs() for cluster in self._started.values())

    def end(self) -> None:
        for cluster in self._started.values():
            cluster.end()


@contextlib.asynccontextmanager
async def killed_leader(cluster: Cluster) -> AsyncIterator[None]:
    leader = await cluster.leader()
    leader.kill()
    await cluster.leader(cluster.others(leader), STARTUP_S)
    yield
    leader.start()


@contextlib.asynccontextmanager
async def silent_leader(cluster: Cluster) -> AsyncIterator[None]:
    leader = await cluster.leader()
    await leader.pause()
    await cluster.leader(cluster.others(leader), STARTUP_S)
    yield
    leader.resume()


@contextlib.asynccontextmanager
async def rolling_restart(cluster: Cluster) -> AsyncIterator[None]:
    leader = await cluster.leader()
    for node in (leader, *cluster.others(leader)):
        node.terminate()
        await node.ended(STARTUP_S)
        node.start()
        await cluster.wait_healthy(STARTUP_S)
    yield


async def command(cluster: Cluster, *words: str) -> str:
    """Run a command that must succeed, and return its output."""
    done = await asyncio.to_thread(run_ticketing, *words, folder=cluster.folder, within_s=3 * STARTUP_S)
    assert done.status == 0, done
    return done.out


async def control(cluster: Cluster, action: str, key: str, **fields: object) -> None:
    """Change a pool or a pause as an operator does, who repeats the request if the leader changes."""

    async def changed() -> bool:
        body = {"id": str(uuid.uuid4()), "action": action, "key": key, **fields}
        try:
            await (await cluster.leader()).admin_request("POST", "/v1/controls", body)
        except ConnectionError as error:
            if "HTTP/1.1 4" in str(error):
                raise
            return False
        return True

    await until_async(changed, f"{action} {key}", STARTUP_S)


async def move(cluster: Cluster, old: NodeProcess, host: str) -> None:
    """Replace a running node with one on another host."""
    replace = ("node", "replace", old.place, "--host", host, "--yes", "--json")
    prepared = json.loads(await command(cluster, *replace, "--no-wait"))["folder"]
    new = NodeProcess(cluster.folder / prepared)
    new.ca = old.ca
    cluster.nodes.append(new)
    new.start()
    await command(cluster, *replace)
    await old.ended(STARTUP_S)
    cluster.nodes.remove(old)
    await cluster.wait_healthy(STARTUP_S)
