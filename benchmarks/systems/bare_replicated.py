"""A reference server: a FIFO queue per key, with a reply once one of two followers has the change.

It has no elections, terms, leases, limits or clocks, so it shows the cost of one replication round trip in Python.
Each iteration's changes form one pipelined batch. The arguments are its port and, for the leader, the followers'.
"""

from __future__ import annotations

import asyncio
import os
import sys
from collections import deque
from contextlib import AbstractContextManager
from struct import Struct
from typing import Any

import uvloop

from benchmarks.rawclient import bare_socket
from benchmarks.systems.processes import HOST, free_ports, port_answers, python_module, wait_until
from benchmarks.systems.system import LockFactory, System
from ticketing.protocol import frames, handshake
from ticketing.protocol.decoder import RequestDecoder

TOKEN = "bench"
BATCH = Struct(">IQ")
"""The header of a batch: its length and number."""
CHANGE = Struct(">QB")
"""The header of a change: the key's new fencing token, or 0 if it is free, and the key's length."""
ACK = Struct(">Q")


class Leader:
    """Grants keys in arrival order, and holds each reply back until a follower has its change."""

    def __init__(self) -> None:
        self.followers: list[asyncio.Transport] = []
        self._token = self._batch = 0
        self._queues: dict[bytes, deque[tuple[Any, int]]] = {}
        """For each held key, the transport and owner of each waiter."""
        self._changes: list[bytes] = []
        self._replies: list[tuple[Any, bytes]] = []
        self._unacknowledged: deque[tuple[int, list[tuple[Any, bytes]]]] = deque()

    def acquire(self, client: Any, owner: int, key: bytes) -> None:
        if key in self._queues:
            self._queues[key].append((client, owner))
        else:
            self._queues[key] = deque()
            self._grant(client, owner, key)

    def release(self, client: Any, token: int, key: bytes) -> None:
        self._replies.append((client, frames.encode_released(token, key)))
        if self._queues[key]:
            self._grant(*self._queues[key].popleft(), key)
        else:
            del self._queues[key]
            self._change(0, key)

    def _grant(self, client: Any, owner: int, key: bytes) -> None:
        self._token += 1
        self._change(self._token, key)
        self._replies.append((client, frames.encode_granted_waited(self._token, owner, 0, key)))

    def _change(self, token: int, key: bytes) -> None:
        if not self._changes:
            asyncio.get_running_loop().call_soon(self._replicate)
        self._changes.append(CHANGE.pack(token, len(key)) + key)

    def _replicate(self) -> None:
        self._batch += 1
        changes = b"".join(self._changes)
        for follower in self.followers:
            follower.write(BATCH.pack(len(changes), self._batch) + changes)
        self._unacknowledged.append((self._batch, self._replies))
        self._changes, self._replies = [], []

    def acknowledged(self, batch: int) -> None:
        while self._unacknowledged and self._unacknowledged[0][0] <= batch:
            for client, frame in self._unacknowledged.popleft()[1]:
                client.write(frame)


class Session(asyncio.Protocol):
    """A client connection, with the real handshake and decoder."""

    def __init__(self, leader: Leader, address: str) -> None:
        self._leader, self._address, self._decoder = leader, address, RequestDecoder()
        nonce = handshake.new_nonce(os.urandom(handshake.NONCE_BYTES))
        banner = handshake.Banner(nonce, extended=True, domain="1.0000000000000001", node_address=address)
        self._handshake = handshake.ServerHandshake(handshake.build_banner(banner), nonce, (TOKEN,))

    def connection_made(self, transport: Any) -> None:
        self._transport = transport
        transport.write(self._handshake.banner)

    def data_received(self, data: bytes) -> None:
        if self._handshake.outcome != handshake.OK:
            self._handshake.feed(data)
            if self._handshake.outcome == handshake.OK:
                self._transport.write(handshake.first_line(self._address))
            return
        for op, _wait, _lease, ident, key in self._decoder.feed(data):
            (self._leader.release if op == frames.RELEASE else self._leader.acquire)(
                self._transport, ident, key
            )


class FollowerLink(asyncio.Protocol):
    """The leader's end of the connection to one follower."""

    def __init__(self, leader: Leader) -> None:
        self._leader, self._tail = leader, b""

    def data_received(self, data: bytes) -> None:
        data = self._tail + data
        whole = len(data) // ACK.size * ACK.size
        self._tail = data[whole:]
        if whole:
            self._leader.acknowledged(ACK.unpack_from(data, whole - ACK.size)[0])


class Follower(asyncio.Protocol):
    """Keeps the table of held keys, and acknowledges each read."""

    def connection_made(self, transport: Any) -> None:
        self._transport, self._tail = transport, b""
        self._held: dict[bytes, int] = {}

    def data_received(self, data: bytes) -> None:
        data = self._tail + data
        position = last = 0
        while len(data) - position >= BATCH.size:
            size, batch = BATCH.unpack_from(data, position)
            end = position + BATCH.size + size
            if len(data) < end:
                break
            position, last = position + BATCH.size, batch
            while position < end:
                token, length = CHANGE.unpack_from(data, position)
                position += CHANGE.size + length
                if token:
                    self._held[data[position - length : position]] = token
                else:
                    del self._held[data[position - length : position]]
        self._tail = data[position:]
        if last:
            self._transport.write(ACK.pack(last))


async def serve(port: int, *followers: int) -> None:
    loop, leader = asyncio.get_running_loop(), Leader()
    for follower in followers:
        leader.followers.append(
            (await loop.create_connection(lambda: FollowerLink(leader), HOST, follower))[0]
        )
    protocol = (lambda: Session(leader, f"{HOST}:{port}")) if followers else Follower
    await (await loop.create_server(protocol, HOST, port)).serve_forever()


class BareReplicated(System):
    """A leader and two followers, on loopback."""

    name = "bare-replicated"
    title = "bare replicated FIFO"

    def start(self) -> None:
        self._port, *followers = ports = free_ports(3)
        for arguments in (followers[:1], followers[1:], ports):
            self.run(*python_module(__name__, *map(str, arguments)))
            wait_until(lambda port=arguments[0]: port_answers(port), self.title, self.processes)

    def blocking(self, client: str) -> AbstractContextManager[LockFactory]:
        return bare_socket(f"{HOST}:{self._port}", TOKEN)


if __name__ == "__main__":
    uvloop.run(serve(*map(int, sys.argv[1:])))
