"""Fixtures for real clusters. Nodes stop with their test, and a failure report includes their logs.

tests/conftest.py registers this module as a plugin, so tests need not import the fixtures.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Generator, Iterator, Sequence
from pathlib import Path

import pytest

from tests.support.cluster import PROJECT, Cluster, NodeProcess
from tests.support.wire import WireSession

CLUSTERS: pytest.StashKey[list[Cluster]] = pytest.StashKey()

MakeCluster = Callable[..., Cluster]
OpenSession = Callable[[NodeProcess], Awaitable[WireSession]]


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item, call: pytest.CallInfo[None]
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if report.failed:
        for cluster in item.stash.get(CLUSTERS, []):
            report.sections.append(("nodes' logs", cluster.logs()))
    return report


@pytest.fixture
def make_cluster(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[MakeCluster]:
    """Return a factory for clusters that are not yet started."""
    made: list[Cluster] = []
    request.node.stash[CLUSTERS] = made

    def make(nodes: int = 3, options: Sequence[str] = (), program: Path = PROJECT) -> Cluster:
        cluster = Cluster(tmp_path / f"cluster-{len(made) + 1}", nodes, options, program)
        made.append(cluster)
        return cluster

    yield make
    for cluster in made:
        cluster.end()
    for node in (node for cluster in made for node in cluster.nodes):
        log = node.log.read_text(errors="replace") if node.log.exists() else ""
        assert "internal fault" not in log, node.log_tail()
        assert "Traceback" not in log, node.log_tail()


@pytest.fixture
async def open_session() -> AsyncIterator[OpenSession]:
    """Return a function that opens authenticated sessions, which close with the test."""
    opened: list[WireSession] = []

    async def open_one(node: NodeProcess) -> WireSession:
        session = await WireSession.open(node.client, node.client_token, tls=node.tls())
        opened.append(session)
        return session

    yield open_one
    for session in opened:
        await session.close()


@pytest.fixture
def patient(monkeypatch):
    """Make each call wait for its events, even if a busy machine delays the thread that delivers them."""
    monkeypatch.setattr("ticketing.client.system.reporter.CATCH_UP_S", 30)
