"""The CPU budget for TLS handshakes per loop iteration."""

from __future__ import annotations

import asyncio

from ticketing.server.net.connection import Connection
from ticketing.server.net.handshakes import ITERATION_CPU_S, Handshakes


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
    def __init__(self) -> None:
        self.used_s = 0.0
        self.steps: list[bytes] = []
        self.handshakes = Handshakes(asyncio.get_running_loop(), lambda: self.used_s)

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
