"""One Redis server without persistence, used through redis-py's `Lock` with its defaults."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Iterator
from functools import partial

from benchmarks.support.peers import client_library
from benchmarks.systems.processes import HOST, free_ports, port_answers, wait_until
from benchmarks.systems.system import LEASE_S, LockFactory, System, first_line


class Redis(System):
    """A waiter polls every 0.1 s, and a release runs a compare-and-delete script."""

    name = "redis"
    title = "Redis, 1 node"

    def start(self) -> None:
        self._redis, self._asyncio = client_library("redis"), client_library("redis.asyncio")
        host, (port,) = self.hosts[0], free_ports(1)
        self._address, self.addresses = {"host": host, "port": port}, [f"{host}:{port}"]
        self.run(
            *("redis-server", "--bind", host, "--port", str(port), "--save", "", "--appendonly", "no"),
            # Any other host is a private network namespace, whose clients Redis would refuse.
            *(() if host == HOST else ("--protected-mode", "no")),
        )
        wait_until(lambda: port_answers(port, host), self.title, self.processes)

    @contextlib.contextmanager
    def blocking(self, client: str) -> Iterator[LockFactory]:
        with self._redis.Redis(**self._address) as redis:
            yield partial(redis.lock, timeout=LEASE_S)

    @contextlib.asynccontextmanager
    async def asynchronous(self, client: str) -> AsyncIterator[LockFactory]:
        async with self._asyncio.Redis(**self._address) as redis:
            yield partial(redis.lock, timeout=LEASE_S)

    def version(self) -> str:
        server = first_line("redis-server", "--version").split("v=")[1].split()[0]
        return f"Redis {server}, redis-py {self._redis.__version__}"
