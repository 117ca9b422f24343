"""Redis without persistence, used through redis-py's `Lock` with its defaults."""

import contextlib
from collections.abc import AsyncIterator, Iterator
from functools import partial
from typing import ClassVar

from benchmarks.support.peers import client_library
from benchmarks.systems.processes import HOST, free_ports, port_answers, wait_until
from benchmarks.systems.system import LEASE_S, LockFactory, System, first_line

WAIT_MS = 10_000
RUSH_POLL_S = 0.03
"""The default of 0.1 s leaves the seats idle, and a fleet that polls much faster has no CPU left to sell."""


class Redis(System):
    """A waiter polls every 0.1 s, and a release runs a compare-and-delete script."""

    name = "redis"
    title = "Redis, 1 server"
    replicas: ClassVar[int] = 0

    def start(self) -> None:
        self._redis, self._asyncio = client_library("redis"), client_library("redis.asyncio")
        certificate, key = self.issue_certificate()
        primary, ports = self.hosts[0], free_ports(1 + self.replicas)
        self.addresses = [f"{primary}:{ports[0]}"]
        self._options = {"host": primary, "port": ports[0], "ssl": True, "ssl_ca_certs": self.ca}
        for host, port in zip(self.hosts, ports, strict=False):
            self.run(
                *("redis-server", "--bind", host, "--port", "0", "--tls-port", str(port), "--save", ""),
                *("--tls-cert-file", certificate, "--tls-key-file", key, "--tls-ca-cert-file", self.ca),
                *("--tls-auth-clients", "no", "--tls-replication", "yes", "--repl-diskless-sync", "no"),
                *(() if port == ports[0] else ("--replicaof", primary, str(ports[0]))),
                # Any other host is a private network namespace, whose clients Redis would refuse.
                *(() if host == HOST else ("--protected-mode", "no")),
            )
            wait_until(partial(port_answers, port, host), self.title, self.processes)
        with self._redis.Redis(**self._options) as redis:
            wait_until(lambda: redis.wait(self.replicas, 100) == self.replicas, self.title, self.processes)

    @contextlib.contextmanager
    def blocking(self, client: str) -> Iterator[LockFactory]:
        with self._redis.Redis(**self._options) as redis:
            yield partial(redis.lock, timeout=LEASE_S, lock_class=self.blocking_lock())

    @contextlib.asynccontextmanager
    async def asynchronous(self, client: str) -> AsyncIterator[LockFactory]:
        async with self._asyncio.Redis(**self._options) as redis:
            yield partial(redis.lock, timeout=self.short_lease_s or LEASE_S)

    @contextlib.asynccontextmanager
    async def for_a_rush(self) -> AsyncIterator[LockFactory]:
        async with self.asynchronous("") as lock:
            yield partial(lock, sleep=RUSH_POLL_S)

    def blocking_lock(self) -> type:
        return client_library("redis.lock").Lock

    def version(self) -> str:
        server = first_line("redis-server", "--version").split("v=")[1].split()[0]
        parser = client_library("hiredis").__version__
        return f"Redis {server}, redis-py {self._redis.__version__}, hiredis {parser}"


class RedisWithReplica(Redis):
    """A blocking acquire returns once the replica has it. A release does not wait, because losing one is safe.

    `WAIT` covers only the writes of its own connection. One pipeline ensures that, and saves a round trip.
    """

    name = "redis-wait"
    title = "Redis, 1 replica and `WAIT`"
    replicas = 1

    def blocking_lock(self) -> type:
        class Lock(super().blocking_lock()):
            def do_acquire(self, token: bytes) -> bool:
                pipeline = self.redis.pipeline(transaction=False)  # In a transaction, `WAIT` does not block.
                pipeline.set(self.name, token, nx=True, px=LEASE_S * 1000)
                was_set, replicas = pipeline.wait(1, WAIT_MS).execute()
                if was_set and not replicas:
                    raise RuntimeError(
                        f"the Redis replica confirmed no lock in {WAIT_MS} ms; repeat this part"
                    )
                return bool(was_set)

        return Lock
