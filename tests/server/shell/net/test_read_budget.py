"""Client input per loop iteration is bounded, and none is lost or reordered."""

import asyncio
import selectors
import socket
import ssl
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from tests.server.scripted import ScriptedServer, dial_client, scripted_server
from tests.support.certificates import Authority
from ticketing.server.shell.clients import ClientConnection
from ticketing.server.shell.net.read_budget import FULL_READ_BYTES, SMALL_READ_BYTES, ReadBudget
from ticketing.server.shell.settings import ShellLimits, TlsFiles

Run = Callable[[Any], Any]
ITERATION_BYTES = 4_096


class FakeSource:
    """A fake connection with `left` deferred bytes."""

    def __init__(self, name: str, left: int, got: list[tuple[str, int]]) -> None:
        self.name = name
        self.left = left
        self._got = got

    @property
    def backlogged(self) -> bool:
        return self.left > 0

    def deliver(self, limit: int) -> int:
        taken = min(limit, self.left)
        self.left -= taken
        self._got.append((self.name, taken))
        return taken


class Driver:
    """Drives the budget as the shell does."""

    def __init__(self, iteration_bytes: int, deferred_bytes: int = 1 << 20) -> None:
        self.got: list[tuple[str, int]] = []
        self.read_budget = ReadBudget(iteration_bytes, deferred_bytes)

    def source(self, name: str, left: int) -> None:
        self.read_budget.defer(FakeSource(name, left, self.got))

    def iterate(self) -> list[tuple[str, int]]:
        """Start the next iteration and return what it delivers."""
        self.got.clear()
        self.read_budget.next_iteration()
        return self.got.copy()


def test_iteration_stays_within_its_budget() -> None:
    driver = Driver(10)
    driver.source("a", 25)
    assert driver.got == [("a", 10)]
    assert driver.iterate() == [("a", 10)]
    assert driver.iterate() == [("a", 5)]
    assert driver.iterate() == []
    assert driver.read_budget.left == 10


def test_backlog_is_served_round_robin() -> None:
    driver = Driver(3 * FULL_READ_BYTES)
    driver.source("a", 5 * FULL_READ_BYTES)
    driver.source("b", 2 * FULL_READ_BYTES)
    assert driver.got == [("a", 3 * FULL_READ_BYTES)]
    assert driver.iterate() == [("a", FULL_READ_BYTES), ("b", FULL_READ_BYTES), ("a", FULL_READ_BYTES)]
    assert driver.iterate() == [("b", FULL_READ_BYTES)]


def test_closed_source_uses_no_budget() -> None:
    driver = Driver(10)
    gone = FakeSource("gone", 100, driver.got)
    driver.read_budget.defer(gone)
    driver.source("b", 5)
    gone.left = 0
    assert driver.iterate() == [("gone", 0), ("b", 5)]


def test_reads_shrink_under_a_large_backlog() -> None:
    driver = Driver(1, 3 * FULL_READ_BYTES)
    for name in "abc":
        assert len(driver.read_budget.buffer) == FULL_READ_BYTES
        driver.source(name, 2)
    assert len(driver.read_budget.buffer) == SMALL_READ_BYTES
    driver.iterate()
    assert len(driver.read_budget.buffer) == FULL_READ_BYTES


@pytest.fixture(params=["plain", "tls"])
def tls(
    request: pytest.FixtureRequest, authority: Authority
) -> tuple[TlsFiles | None, ssl.SSLContext | None]:
    if request.param == "plain":
        return None, None
    return authority.issue("client-port", "127.0.0.1", "localhost"), authority.client_context()


def test_flood_arrives_complete_and_in_order(
    on_loop: Run, tmp_path: Path, tls: tuple[TlsFiles | None, ssl.SSLContext | None]
) -> None:
    async def scenario() -> None:
        files, context = tls
        limits = ShellLimits(drain_s=0.3, iteration_bytes=ITERATION_BYTES)
        async with scripted_server(tmp_path, tls=files, limits=limits) as server:
            sizes = record_input_sizes(server)
            reader, writer = await dial_client(server, tls=context)
            await reader.readline()
            sent = b"".join(b"%07d\n" % number for number in range(30_000))
            if context is None:
                writer.write(b"in\n" + sent)  # Frames may follow authentication immediately.
            else:
                writer.write(b"in\n")
                await server.node.next("data")
                writer.write(sent)
            echoed = b""
            while len(echoed) < len(sent):
                echoed += await asyncio.wait_for(reader.read(1 << 16), 20)
            assert echoed == sent
            assert ITERATION_BYTES // 2 < max(sizes) <= 2 * ITERATION_BYTES  # One includes authentication.
            assert sorted(sizes)[-2] <= ITERATION_BYTES
            writer.write(b"bye\n")
            assert await asyncio.wait_for(reader.readline(), 20) == b"Mfarewell\n"
            writer.close()

    on_loop(scenario())


def test_input_before_eof_is_delivered_first(
    on_loop: Run, tmp_path: Path, tls: tuple[TlsFiles | None, ssl.SSLContext | None]
) -> None:
    async def scenario() -> None:
        files, context = tls
        limits = ShellLimits(drain_s=0.3, iteration_bytes=ITERATION_BYTES)
        async with scripted_server(tmp_path, tls=files, limits=limits) as server:
            sizes = record_input_sizes(server, echo=False)
            reader, writer = await dial_client(server, tls=context)
            await reader.readline()
            writer.write(b"in\n")
            session = await server.node.next("opened")
            await server.node.next("data")
            data = server.node.data[session]
            before = len(data)
            writer.write(bytes(100_000))
            writer.close()
            await server.node.next("ended")
            assert len(data) - before == 100_000
            assert max(sizes) <= ITERATION_BYTES

    on_loop(scenario())


def test_deferred_input_survives_a_broken_connection(on_loop: Run, tmp_path: Path) -> None:
    """Deferred input may contain releases. The node learns of the close first, then gets it in batches."""

    async def scenario() -> None:
        async with scripted_server(
            tmp_path, limits=ShellLimits(drain_s=0.3, iteration_bytes=ITERATION_BYTES)
        ) as server:
            reader, writer = await dial_client(server)
            await reader.readline()
            writer.write(b"in\n")
            session = await server.node.next("opened")
            await server.node.next("data")
            await server.node.next("flush")
            sizes = record_input_sizes(server, echo=False)
            node: Any = server.node
            flush = node.flush
            connection, data = session.io, server.node.data[session]

            def broken() -> None:
                flush()
                if connection.backlogged:
                    connection.abort()

            node.flush = broken
            writer.write(bytes(3 * ITERATION_BYTES))
            await server.node.next("ended")
            rest = server.node.leftover_data[session]
            while connection.backlogged:
                await server.node.next("rest")
            assert len(data) + len(rest) == 3 + 3 * ITERATION_BYTES
            assert len(rest) >= ITERATION_BYTES
            assert max(sizes) <= ITERATION_BYTES
            assert connection.session is None
            writer.close()

    on_loop(scenario())


def test_mass_disconnect_delivers_deferred_input_in_batches(on_loop: Run, tmp_path: Path) -> None:
    """Closed connections count against the connection limit until then, which bounds memory."""
    count, full_reads = 12, 8

    async def scenario() -> None:
        limits = ShellLimits(
            drain_s=0.3, iteration_bytes=ITERATION_BYTES, deferred_bytes=full_reads * FULL_READ_BYTES
        )
        async with scripted_server(tmp_path, limits=limits) as server:
            connections: list[ClientConnection] = []
            writers = []
            for _ in range(count):
                reader, writer = await dial_client(server)
                await reader.readline()
                writer.write(b"in\n")
                connections.append((await server.node.next("opened")).io)
                await server.node.next("data")
                writers.append(writer)
            node: Any = server.node
            sizes = record_input_sizes(server, echo=False)
            flush, read_budget = node.flush, connections[0].clients.read_budget
            sessions = [connection.session for connection in connections]
            ended: list[int] = []

            def flush_and_abort_all() -> None:
                flush()
                closed = sum(session in server.node.leftover_data for session in sessions)
                if not closed and all(connection.backlogged for connection in connections):
                    for connection in connections:
                        connection.abort()
                ended.append(closed)

            node.flush = flush_and_abort_all
            for writer in writers:
                writer.write(bytes(4 * FULL_READ_BYTES))
            while not all(connection.session is None for connection in connections):
                await server.node.next("flush")
                unfinished = sum(connection.session is not None for connection in connections)
                clients = server.shell.clients
                assert clients._acceptor._capacity() == clients._connections_max - unfinished
            assert read_budget.closed_sources == 0
            assert count in ended[:-1], "every close is reported before the last deferred input"
            assert max(sizes) <= ITERATION_BYTES
            for writer in writers:
                writer.close()

    on_loop(scenario())


@pytest.mark.costly(quick=1)
def test_total_deferred_input_is_bounded(
    on_loop: Run, tmp_path: Path, tls: tuple[TlsFiles | None, ssl.SSLContext | None]
) -> None:
    """A few connections defer a full read and the others a small one. TLS adds up to one record each."""
    count, full_reads, sent = 24, 4, 200_000

    async def scenario() -> None:
        files, context = tls
        deferred_bytes = full_reads * FULL_READ_BYTES
        limits = ShellLimits(drain_s=0.3, iteration_bytes=ITERATION_BYTES, deferred_bytes=deferred_bytes)
        async with scripted_server(tmp_path, tls=files, limits=limits) as server:
            node: Any = server.node
            flush, sizes = node.flush, [0, 0]
            connections: list[ClientConnection] = []
            data: list[bytearray] = []

            def measured() -> None:
                node._echo.clear()
                held = [len(connection._deferred) for connection in connections]
                sizes[:] = max(sizes[0], *held), max(sizes[1], sum(held))
                flush()

            writers = []
            for _ in range(count):
                reader, writer = await dial_client(server, tls=context)
                await reader.readline()
                writer.write(b"in\n")
                session = await server.node.next("opened")
                await server.node.next("data")
                connections.append(session.io)
                data.append(server.node.data[session])
                writers.append(writer)
            node.flush = measured
            for writer in writers:
                writer.write(bytes(sent))
            while not all(len(got) == 3 + sent for got in data):
                await server.node.next("flush")
            record = 0 if context is None else FULL_READ_BYTES
            assert sizes[0] <= FULL_READ_BYTES + record
            assert FULL_READ_BYTES < sizes[1] <= deferred_bytes + count * (SMALL_READ_BYTES + record)
            for writer in writers:
                writer.close()

    on_loop(scenario())


def test_busy_clients_do_not_starve_others(on_loop: Run, tmp_path: Path) -> None:
    """With more active clients than the budget covers, the same ones must not always be read first."""
    count, size = 32, ITERATION_BYTES // 8
    served = [0] * count

    def run_clients(port: int) -> None:
        connections = [socket.create_connection(("127.0.0.1", port)) for _ in range(count)]
        selector = selectors.DefaultSelector()
        for number, connection in enumerate(connections):
            connection.recv(100)
            connection.sendall(b"in\n")
            selector.register(connection, selectors.EVENT_READ, number)
        left = [size] * count
        time.sleep(0.2)
        for connection in connections:
            connection.sendall(bytes(size))
        until = time.monotonic() + 5
        while min(served) < 5 and time.monotonic() < until:
            for key, _ in selector.select(0.1):
                connection, number = connections[key.data], key.data
                left[number] -= len(connection.recv(size))
                if not left[number]:
                    served[number] += 1
                    left[number] = size
                    connection.sendall(bytes(size))
        for connection in connections:
            connection.close()

    async def scenario() -> None:
        async with scripted_server(
            tmp_path, limits=ShellLimits(drain_s=0.3, iteration_bytes=ITERATION_BYTES)
        ) as server:
            node: Any = server.node
            flush = node.flush

            def slow_flush() -> None:
                flush()
                time.sleep(0.003)  # Lets served clients send again.

            node.flush = slow_flush
            await asyncio.to_thread(run_clients, server.client_port)
        assert min(served) >= 5, served

    on_loop(scenario())


def record_input_sizes(server: ScriptedServer, *, echo: bool = True) -> list[int]:
    """Return a live list of the bytes that the node receives in each iteration."""
    sizes = [0]
    node: Any = server.node
    data, rest, flush = node.session_data, node.session_rest, node.flush

    def session_data(session: Any, piece: bytes) -> None:
        sizes[-1] += len(piece)
        data(session, piece)

    def session_rest(session: Any, piece: bytes) -> None:
        sizes[-1] += len(piece)
        rest(session, piece)

    def flushed() -> None:
        sizes.append(0)
        if not echo:
            node._echo.clear()
        flush()

    node.session_data, node.session_rest, node.flush = session_data, session_rest, flushed
    return sizes
