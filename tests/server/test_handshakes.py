"""How much of many TLS handshakes is done in one turn of the loop."""

from __future__ import annotations

import asyncio

from ticketing.server.net.connection import Connection
from ticketing.server.net.handshakes import ITERATION_CPU_S, Handshakes


class Transport(asyncio.Transport):
    paused = False

    def pause_reading(self) -> None:
        self.paused = True


class Shaking(Connection):
    """A connection each of whose steps takes some processor time."""

    def __init__(self, port: Port, takes_s: float) -> None:
        super().__init__(asyncio.get_running_loop(), None, high=1, low=0, drain_s=1)
        self.transport = Transport()
        self.port = port
        self.takes_s = takes_s

    def resume_handshake(self, data: bytes) -> None:
        self.port.used_s += self.takes_s
        self.port.shaken.append(data)


class Port:
    def __init__(self) -> None:
        self.used_s = 0.0
        self.shaken: list[bytes] = []
        self.handshakes = Handshakes(asyncio.get_running_loop(), lambda: self.used_s)

    def says(self, data: bytes, takes_s: float) -> Shaking:
        connection = Shaking(self, takes_s)
        self.handshakes.add(connection, data)
        return connection


async def test_a_turn_begins_no_step_once_its_time_is_over() -> None:
    port = Port()
    waiting = [port.says(data, ITERATION_CPU_S / 2) for data in (b"1", b"2", b"3", b"4", b"5")]
    assert all(connection.transport.paused for connection in waiting)  # type: ignore[union-attr]
    port.handshakes.drop(waiting[3])
    await asyncio.sleep(0)
    assert port.shaken == [b"1", b"2"]
    await asyncio.sleep(0)
    assert port.shaken == [b"1", b"2", b"3", b"5"]


async def test_a_long_step_is_the_only_one_of_its_turn() -> None:
    port = Port()
    for data in (b"1", b"2"):
        port.says(data, 10 * ITERATION_CPU_S)
    await asyncio.sleep(0)
    assert port.shaken == [b"1"]
    await asyncio.sleep(0)
    assert port.shaken == [b"1", b"2"]
