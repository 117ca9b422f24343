"""Nodes do not leak memory per key, accept replayed handshakes or hang on shutdown."""

import asyncio
import os
from pathlib import Path
from signal import SIGINT, SIGTERM, Signals

import pytest

from tests.processes.field_reports.queueing import OpenSession, until_waiting
from tests.support.cluster import Cluster, NodeProcess
from tests.support.waiting import until_async
from tests.support.wire import WireSession
from ticketing.protocol import frames
from ticketing.protocol.handshake import digest, parse_banner

BATCH = 500
WARM_UP, MEASURED = range(40), range(40, 120)
HISTORY_CACHE_BYTES = 2 * 1024 * 1024
"""SQLite's page cache, which fills as the history grows."""


def resident_bytes(pid: int) -> int:
    pages = int(Path(f"/proc/{pid}/statm").read_text(encoding="ascii").split()[1])
    return pages * os.sysconf("SC_PAGE_SIZE")


async def test_released_keys_use_no_memory(node: NodeProcess, open_session: OpenSession) -> None:
    """Reported in https://github.com/perrich/Hangfire.MemoryStorage/pull/21"""
    session = await open_session()

    async def pairs(batches: range) -> None:
        """Acquire and release new keys."""
        for batch in batches:
            names = [f"{batch}/{os.urandom(20).hex()}".encode() for _ in range(BATCH)]
            granted = await asyncio.gather(*(session.acquire(name, 0, 30) for name in names))
            assert {answer.what for answer in granted} == {"G"}
            ended = await asyncio.gather(*(session.release(answer.token, answer.key) for answer in granted))
            assert {answer.what for answer in ended} == {"R"}
            # A search empties the history's queue, which may hold 32 MiB while the disk is busy.
            await node.admin_request("GET", f"/v1/history?key={names[-1].decode()}")

    await pairs(WARM_UP)  # Let the buffers and the log reach their steady size.
    before = resident_bytes(node.pid)
    await pairs(MEASURED)
    growth = resident_bytes(node.pid) - before
    # A leak of 200 bytes per key would add 8 MB.
    assert growth - HISTORY_CACHE_BYTES < 3 * 1024 * 1024
    status = await node.admin_request("GET", "/v1/status")
    assert status["locks"]["held"] == 0


async def test_a_replayed_handshake_is_rejected(node: NodeProcess) -> None:
    """Reported in https://github.com/etcd-io/etcd/issues/14444"""

    async def read_banner() -> tuple[asyncio.StreamReader, asyncio.StreamWriter, str]:
        host, _, port = node.client.rpartition(":")
        reader, writer = await asyncio.open_connection(host, int(port))
        banner = parse_banner((await reader.readline())[:-1])
        return reader, writer, banner.nonce

    async with asyncio.timeout(15):
        reader, writer, nonce = await read_banner()
        recorded = digest(node.client_token, nonce)
        writer.write(recorded)
        assert (await reader.readline()).startswith(b"L")
        for _ in range(3):
            other_reader, other_writer, other_nonce = await read_banner()
            assert other_nonce != nonce
            other_writer.write(recorded + frames.encode_q(0, 30, 1 << 63 | 1, b"replay"))
            assert await other_reader.read() == b"Eauth_failed\n"
            other_writer.close()
            await other_writer.wait_closed()
        writer.close()
        await writer.wait_closed()


@pytest.mark.parametrize("signal", [SIGTERM, SIGINT], ids=["term", "int"])
async def test_shutdown_does_not_wait_for_clients(tmp_path: Path, signal: Signals) -> None:
    """Reported in https://github.com/python/cpython/issues/104344"""
    cluster = Cluster(tmp_path / "cluster", 1)
    try:
        cluster.start()
        node = await cluster.leader()
        await _stop_with_clients(node, signal)
        # The ports must be reusable immediately, although the node waits out the old lease before it serves.
        cluster.start()
        await until_async(node.status, "the node listens again", 20)
    finally:
        cluster.end()


async def _stop_with_clients(node: NodeProcess, signal: Signals) -> None:
    host, _, port = node.client.rpartition(":")
    unauthenticated = [await asyncio.open_connection(host, int(port)) for _ in range(5)]
    idle = [await WireSession.open(node.client, node.client_token) for _ in range(20)]
    held = await idle[0].acquire(b"shutdown", 0, 250)
    assert held.what == "G"
    waiting = [session.acquire(b"shutdown", 100, 30) for session in idle[1:5]]
    await until_waiting(node, "shutdown", 4)
    node.signal(signal)
    assert await node.ended(10) == 0
    for session in idle:
        await asyncio.wait_for(session.over, 5)
    for answer in waiting:
        # Each waiter is refused or disconnected, never granted.
        assert answer.exception() is not None or answer.result().what in "VB"
    for _, writer in unauthenticated:
        writer.close()
