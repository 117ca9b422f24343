"""The dashboard against real node processes and on a real terminal."""

import asyncio
import contextlib
import os
import signal
import subprocess
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager

import msgspec
import pytest

from tests.tui.harness import run_dashboard
from ticketing.client import Ticket, TicketBroker, TicketError
from ticketing.common.inputs.client_file import read_client_file
from ticketing.operate.local.cluster import DevCluster, DevNode
from ticketing.tui.live.rows import Rows

pytestmark = pytest.mark.process


@pytest.fixture(scope="module")
def cluster() -> Iterator[DevCluster]:
    with DevCluster(3) as running:
        running.wait_for(running.view, "the election of a leader", within_s=30)
        yield running


@asynccontextmanager
async def broker_of(cluster: DevCluster, name: str) -> AsyncIterator[TicketBroker]:
    access = read_client_file(cluster.config)
    broker = TicketBroker(list(access.addrs), token=access.token, name=name)
    try:
        yield broker
    finally:
        await broker.aclose()


def leader_of(cluster: DevCluster) -> DevNode:
    def serving() -> DevNode | None:
        for place, status in cluster.statuses().items():
            if status.serving:
                return next(node for node in cluster.nodes if node.name == place)
        return None

    found = cluster.wait_for(serving, "a serving leader")
    assert isinstance(found, DevNode)
    return found


@contextlib.asynccontextmanager
async def waiting(broker: TicketBroker, key: str, count: int) -> AsyncIterator[list[asyncio.Task[Ticket]]]:
    """Queue `count` requests for a key."""
    requests = [asyncio.create_task(broker.acquire(key, 60, 30, 0)) for _ in range(count)]
    try:
        yield requests
    finally:
        for task in requests:
            task.cancel()
        for outcome in await asyncio.gather(*requests, return_exceptions=True):
            if isinstance(outcome, Ticket):
                with contextlib.suppress(TicketError):
                    await outcome.release()


async def test_queue_is_shown_and_its_holder_revoked(cluster: DevCluster) -> None:
    async with broker_of(cluster, "shop") as broker, run_dashboard(cluster, admin=True) as top:
        ticket = await broker.acquire("seat/A-12", 5, 60, 0)
        await top.until_shown("seat/A-12")
        assert top.shows(str(ticket.token))
        async with waiting(broker, "seat/A-12", 5):
            await top.until_shown("5 waiting for 1 key")
            await top.press("enter")
            await top.until(lambda: len(top.app.screen.query_one("#waiters", Rows).rows) == 5)
            assert top.shows("holder  shop")
            assert top.shows(" from 127.0.0.1:")
            await top.press("X")
            await top.write("it hangs")
            await top.press("enter")
            await top.until(lambda: "revoked" in top.notifications())
            await top.until_shown("4 waiting")
        assert not await ticket.release(), "the key has a new holder"


async def test_killed_leader_is_replaced(cluster: DevCluster) -> None:
    async with run_dashboard(cluster) as top:
        former = await asyncio.to_thread(leader_of, cluster)
        place = former.name
        await top.until_shown(f"leader {place}")
        former.send(signal.SIGKILL)
        assert former.process is not None
        former.process.wait()
        await top.until_shown(f"{place} does not answer")
        await top.until(lambda: top.app.state.leader)
        assert not top.shows(f"leader {place}")
        await asyncio.to_thread(former.start)
        rejoined = "without saved state, and joined the cluster"
        await top.until(lambda: any(rejoined in event.text for event in top.app.state.log.events))
        await top.until_shown("3/3 nodes up  can lose 1")


def test_once_and_json_need_no_terminal(cluster: DevCluster) -> None:
    def run(*words: str) -> subprocess.CompletedProcess[bytes]:
        command = [sys.executable, "-m", "ticketing", "top", *words, "--config", str(cluster.config)]
        environment = {**os.environ, "FORCE_COLOR": "1", "LANG": "C", "LC_ALL": "C", "PYTHONUTF8": "0"}
        return subprocess.run(
            command, stdin=subprocess.DEVNULL, capture_output=True, timeout=30, check=False, env=environment
        )

    frame = run("--once")
    assert frame.returncode == 0, frame.stderr
    assert b"leader node-" in frame.stdout
    assert b"\x1b" not in frame.stdout
    result = run("-o", "json")
    assert result.returncode == 0
    found = msgspec.json.decode(result.stdout)
    assert found["cluster"]["served"] is True
    assert [node["place"] for node in found["nodes"]] == ["node-1", "node-2", "node-3"]
    live = run()
    assert live.returncode == 2
    assert b"needs a terminal" in live.stderr


async def test_a_key_is_paused_and_resumed_and_its_last_hour_has_the_pause(cluster: DevCluster) -> None:
    async with broker_of(cluster, "deployer") as broker, run_dashboard(cluster, admin=True) as top:
        async with broker.lock("paused/key"):
            await top.press("slash", *"paused/key", "enter")
            await top.until_shown("deployer")
            await top.press("P", *"why", "enter")
            await top.until_shown("paused/key paused")
        assert (await broker.inspect("paused/key")).pause.reason == "why"
        await top.press("tab", "tab", "enter")
        await top.until(lambda: any("Last hour" in line and ", paused " in line for line in top.lines()))
        await top.press("U", "y")
        await top.until(lambda: "resumed paused/key" in top.notifications())
        assert (await broker.inspect("paused/key")).pause is None
