"""One real standalone node per test module. Each test uses its own keys."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest

from tests.processes.field_reports.queueing import OpenSession
from tests.support.cluster import Cluster, NodeProcess
from tests.support.wire import WireSession
from ticketing.client import TicketBroker


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    here = Path(__file__).parent
    for item in items:
        if here in item.path.parents:
            item.add_marker(pytest.mark.process)


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    cluster = Cluster(tmp_path_factory.mktemp("standalone") / "cluster", 1)
    config = cluster.nodes[0].config
    # A small log makes the node compact continually.
    written = config.read_text()
    assert "\n[raft]\n" in written
    config.write_text(written.replace("\n[raft]\n", "\n[raft]\nlog_keep_bytes = 1_048_576\n"))
    try:
        cluster.start()
        yield asyncio.run(cluster.leader())
        log = cluster.nodes[0].log.read_text(errors="replace")
        assert "Traceback" not in log, cluster.logs()
    finally:
        cluster.end()


@pytest.fixture
async def broker(node: NodeProcess) -> AsyncIterator[TicketBroker]:
    async with TicketBroker([node.client], token=node.client_token) as broker:
        assert await broker.wait_ready(15)
        yield broker


@pytest.fixture
async def other(node: NodeProcess) -> AsyncIterator[TicketBroker]:
    """A second client."""
    async with TicketBroker([node.client], token=node.client_token) as broker:
        assert await broker.wait_ready(15)
        yield broker


@pytest.fixture
async def open_session(node: NodeProcess) -> AsyncIterator[OpenSession]:
    """Opens raw wire sessions and closes them after the test."""
    opened: list[WireSession] = []

    async def open_one() -> WireSession:
        session = await WireSession.open(node.client, node.client_token)
        opened.append(session)
        return session

    yield open_one
    for session in opened:
        await session.close()
