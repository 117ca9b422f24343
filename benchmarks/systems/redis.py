"""Redis, one server, nothing written to disk: redis-py's asyncio Lock, and SET NX PX with DEL pipelined by hand."""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections import deque
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, ClassVar, cast

from benchmarks.support.peers import package_version
from benchmarks.systems.processes import HOST, free_ports, port_answers, wait_until
from benchmarks.systems.system import LockFactory
from benchmarks.systems.third_party import ThirdPartySystem, first_line

LEASE_S = 60
PAIRS_MAX = 64
"""Limits the number of connections under an open loop."""


class Redis(ThirdPartySystem):
    """One process, no persistence."""

    name = "redis"
    title = "Redis, one node"
    promises = "a lease; no order, no fencing token, no replica: a restart forgets every lock"

    def __enter__(self) -> Redis:
        (self.port,) = free_ports(1)
        host = self.hosts[0]
        self.run(
            *("redis-server", "--bind", host, "--port", str(self.port)),
            # Any other host is a private network namespace, whose clients Redis would refuse.
            *(() if host == HOST else ("--protected-mode", "no")),
            *("--save", "", "--appendonly", "no", "--dir", str(self.folder)),
        )
        wait_until(lambda: port_answers(self.port, host), self.title, self.processes)
        return self

    def target(self) -> dict[str, Any]:
        return {"host": self.hosts[0], "port": self.port}

    def version(self) -> str:
        server = first_line(["redis-server", "--version"]).split("v=")[1].split()[0]
        return f"Redis {server}, redis-py {package_version('redis')}"


class LockClient:
    """redis-py's `Lock` with its defaults: release by script, and polling every 0.1 s."""

    style: ClassVar[str] = "async"

    def __init__(self, target: dict[str, Any]) -> None:
        from redis.asyncio import Redis as AsyncRedis

        self._redis = AsyncRedis(host=HOST, port=target["port"])
        # The pool opens one connection per concurrent call, and fails beyond 100.
        self._slots = asyncio.Semaphore(PAIRS_MAX)

    async def open(self) -> None:
        await self._redis.ping()

    async def acquire(self, key: str) -> Any:
        await self._slots.acquire()
        lock = self._redis.lock(key, timeout=LEASE_S)
        await lock.acquire()
        return lock

    async def release(self, grant: Any) -> None:
        await grant.release()
        self._slots.release()

    async def close(self) -> None:
        await self._redis.aclose()


class Blocking:
    """`with redis.lock(...)`, with the same defaults."""

    style: ClassVar[str] = "forked"

    def __init__(self, target: dict[str, Any]) -> None:
        import redis

        self._open = partial(redis.Redis, target["host"], target["port"])

    @contextlib.contextmanager
    def connect(self) -> Iterator[LockFactory]:
        with self._open() as client:
            client.ping()
            yield partial(client.lock, timeout=LEASE_S)


Grant = tuple[bytes, bytes]
"""Key and value."""


class Raw(asyncio.Protocol):
    """The cheapest uncontended lock: `SET key value NX PX lease` and `DEL key`, pipelined on one connection."""

    style: ClassVar[str] = "callback"

    def __init__(self, target: dict[str, Any]) -> None:
        self._port: int = target["port"]
        self._transport: asyncio.Transport | None = None
        self._lease = b"NX\r\n$2\r\nPX\r\n$5\r\n%d\r\n" % (LEASE_S * 1000)
        self._answers: deque[tuple[Callable[..., None], Grant | None]] = deque()
        """The callback of each open request in order, with the grant for a SET."""
        self._out: list[bytes] = []
        self._reading = False
        self._tail = b""
        self._values: list[bytes] = []

    async def open(self) -> None:
        await asyncio.get_running_loop().create_connection(lambda: self, HOST, self._port)

    async def close(self) -> None:
        if self._transport is not None:
            self._transport.abort()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)

    def acquire(self, key: bytes, granted: Callable[[Grant], None]) -> None:
        if not self._values:
            pool = os.urandom(8 * 256).hex().encode()
            self._values = [pool[start : start + 16] for start in range(0, len(pool), 16)]
        value = self._values.pop()
        self._answers.append((granted, (key, value)))
        self._write(
            b"*6\r\n$3\r\nSET\r\n$%d\r\n%b\r\n$16\r\n%b\r\n$2\r\n%b" % (len(key), key, value, self._lease)
        )

    def release(self, grant: Grant, released: Callable[[], None]) -> None:
        self._answers.append((released, None))
        self._write(self.release_request(*grant))

    def release_request(self, key: bytes, value: bytes) -> bytes:
        """Encode the release command."""
        return b"*2\r\n$3\r\nDEL\r\n$%d\r\n%b\r\n" % (len(key), key)

    def _write(self, request: bytes) -> None:
        if not self._out and not self._reading:
            asyncio.get_running_loop().call_soon(self._flush)
        self._out.append(request)

    def _flush(self) -> None:
        if self._out and self._transport is not None:
            self._transport.write(b"".join(self._out))
            self._out.clear()

    def data_received(self, data: bytes) -> None:
        *lines, self._tail = (self._tail + data).split(b"\r\n")
        self._reading = True
        for line in lines:
            call, grant = self._answers.popleft()
            if grant is None:
                if line != b":1":
                    raise RuntimeError(f"a release was answered {line!r}")
                call()
            elif line == b"+OK":
                call(grant)
            else:
                raise RuntimeError(f"SET NX on a free key was answered {line!r}")
        self._reading = False
        self._flush()


class RawOwnerOnly(Raw):
    """Like `Raw`, but releases with a compare-and-delete script, as a lock that can expire must."""

    _script = b"if redis.call('get',KEYS[1])==ARGV[1] then return redis.call('del',KEYS[1]) else return 0 end"

    async def open(self) -> None:
        await super().open()
        reader, writer = await asyncio.open_connection(HOST, self._port)
        size = len(self._script)
        writer.write(b"*3\r\n$6\r\nSCRIPT\r\n$4\r\nLOAD\r\n$%d\r\n%b\r\n" % (size, self._script))
        await reader.readuntil(b"\r\n")
        self._digest = (await reader.readuntil(b"\r\n")).strip()
        writer.close()

    def release_request(self, key: bytes, value: bytes) -> bytes:
        head = b"*5\r\n$7\r\nEVALSHA\r\n$40\r\n%b\r\n$1\r\n1\r\n" % self._digest
        return b"%b$%d\r\n%b\r\n$16\r\n%b\r\n" % (head, len(key), key, value)
