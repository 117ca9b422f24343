"""The CPU budget for TLS handshakes per loop iteration."""

import asyncio
import socket

import pytest

from ticketing.server.shell.net.connection import Connection
from ticketing.server.shell.net.handshakes import ITERATION_CPU_S, Handshakes, Slots
from ticketing.server.shell.net.tls import TlsContexts, TlsStream


class Transport(asyncio.Transport):
    paused = False

    def pause_reading(self) -> None:
        self.paused = True


class FakeHandshake(Connection):
    """A connection whose handshake steps take a fixed CPU time."""

    def __init__(self, port: Port, takes_s: float) -> None:
        super().__init__(asyncio.get_running_loop(), None, high=1, low=0, drain_s=1)
        self.transport = Transport()
        self.port = port
        self.takes_s = takes_s

    def resume_handshake(self, data: bytes) -> None:
        self.port.used_s += self.takes_s
        self.port.steps.append(data)


class Port:
    def __init__(self, slots: Slots | None = None) -> None:
        self.used_s = 0.0
        self.steps: list[bytes] = []
        self.handshakes = Handshakes(asyncio.get_running_loop(), lambda: self.used_s, slots)

    def receive(self, data: bytes, takes_s: float) -> FakeHandshake:
        connection = FakeHandshake(self, takes_s)
        self.handshakes.add(connection, data)
        return connection


async def test_no_step_starts_after_the_budget_is_spent() -> None:
    port = Port()
    waiting = [port.receive(data, ITERATION_CPU_S / 2) for data in (b"1", b"2", b"3", b"4", b"5")]
    assert all(connection.transport.paused for connection in waiting)  # type: ignore[union-attr]
    port.handshakes.drop(waiting[3])
    await asyncio.sleep(0)
    assert port.steps == [b"1", b"2"]
    await asyncio.sleep(0)
    assert port.steps == [b"1", b"2", b"3", b"5"]


async def test_long_step_runs_alone_in_its_iteration() -> None:
    port = Port()
    for data in (b"1", b"2"):
        port.receive(data, 10 * ITERATION_CPU_S)
    await asyncio.sleep(0)
    assert port.steps == [b"1"]
    await asyncio.sleep(0)
    assert port.steps == [b"1", b"2"]


async def test_excess_handshakes_wait_in_order_and_hold_the_listener() -> None:
    congested = []
    port = Port(Slots(2, 600, pytest.fail, congested.append))
    first, _, closed, _, _ = (port.receive(data, 0) for data in (b"1", b"2", b"3", b"4", b"5"))
    await asyncio.sleep(0)
    assert (port.steps, congested[-1]) == ([b"1", b"2"], True)
    port.handshakes.drop(closed)
    port.handshakes.drop(first)
    await asyncio.sleep(0)
    assert (port.steps, congested[-1]) == ([b"1", b"2", b"4"], False)


async def test_stalled_handshake_is_evicted_only_for_a_waiting_one() -> None:
    evicted = asyncio.Queue()
    port = Port(Slots(1, 0.01, evicted.put_nowait, lambda _: None))
    first, _ = port.receive(b"1", 0), port.receive(b"2", 0)
    assert await asyncio.wait_for(evicted.get(), 30) is first
    await asyncio.sleep(0.03)
    assert port.steps == [b"1", b"2"]
    assert evicted.empty()


@pytest.mark.parametrize("inbound", [True, False])
def test_queued_step_is_skipped_when_shutdown_cancels_the_attach(on_loop, authority, inbound):
    context = TlsContexts(authority.issue("cancelled", "127.0.0.1")).peer_inbound
    losses = []

    class CancelledOnceConnected(Connection):
        def connected(self):
            self.task.cancel()

        def lost(self, exc):
            losses.append(exc)

    async def scenario():
        loop = asyncio.get_running_loop()
        connection = CancelledOnceConnected(loop, TlsStream(context), high=1, low=0, drain_s=1)
        with (
            socket.create_server(("127.0.0.1", 0)) as listener,
            socket.create_connection(listener.getsockname()),
            listener.accept()[0] as accepted,
        ):
            connection.task = loop.create_task(connection.attach(accepted.dup(), inbound=inbound))
            await asyncio.wait([connection.task])
            connection.resume_handshake(b"\x16")
            await asyncio.sleep(0)

    on_loop(scenario())
    assert losses == [None]
