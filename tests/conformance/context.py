"""The objects that scenarios use, and the scenario registry."""

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from tests.conformance.clusters import Clusters
from tests.conformance.library import Call, CallError, Driver, Library
from tests.conformance.server import NEXT_S, PROBE, Request, Server
from tests.conformance.wire import ACQUIRE
from tests.support.certificates import Authority, make_authority
from tests.support.cluster import Cluster


class Ticket:
    """A ticket in the driver process."""

    def __init__(self, driver: Driver, number: int, result: dict[str, Any]) -> None:
        self._driver = driver
        self.number = number
        self.shared: bool | None = result.get("shared")
        self.token = int(result["token"])
        self.key: str = result["key"]
        self.keys: list[str] | None = result.get("keys")
        self.slot: int | None = result.get("slot")
        self.slots: list[int] | None = result.get("slots")
        self.domain: str | None = result["domain"]

    def begin(self, do: str, **arguments: Any) -> Call:
        """Start a call on this ticket."""
        return self._driver.begin(do, ticket=self.number, **arguments)

    async def released(self) -> bool:
        """Release the ticket and return whether it was held."""
        released: bool = (await self.begin("release").answer())["released"]
        return released

    async def extended(self, lease: float | None = None) -> bool:
        """Extend the lease and return whether it was held."""
        call = self.begin("extend", lease_ms=None if lease is None else milliseconds(lease))
        extended: bool = (await call.answer())["extended"]
        return extended

    async def remaining(self) -> float:
        """Return the conservative remaining lease in seconds."""
        left: float = (await self.begin("remaining").answer())["seconds"]
        return left

    async def lost(self) -> bool:
        lost: bool = (await self.begin("lost").answer())["lost"]
        return lost

    async def abandon(self) -> None:
        """Drop the ticket without calling release."""
        await self.begin("abandon").answer()


class Acquire:
    """A pending acquire."""

    def __init__(self, driver: Driver, call: Call) -> None:
        self._driver = driver
        self._call = call

    @property
    def done(self) -> bool:
        return self._call.done

    async def ticket(self) -> Ticket:
        return Ticket(self._driver, self._call.number, await self._call.answer())

    async def kind(self) -> str:
        """Assert that the acquire fails, and return the error kind."""
        return (await self.failure()).kind

    async def failure(self) -> CallError:
        return await self._call.failure()

    async def dropped_or_granted(self) -> bool:
        """Drop the future. Return True if it had already produced a ticket."""
        await self._driver.begin("drop", call=self._call.number).answer()
        try:
            await self._call.answer()
        except CallError as error:
            if error.kind != "dropped":
                raise
            return False
        return True

    async def drop(self) -> None:
        """Drop the future and assert that it was still pending."""
        await self._driver.begin("drop", call=self._call.number).answer()
        assert await self.kind() == "dropped"


class Once:
    """A call of `once`, whose work runs until `end`."""

    def __init__(self, driver: Driver, call: Call) -> None:
        self._driver = driver
        self.call = call

    async def ran(self) -> bool:
        """Return True when the work has started, or False when the call has skipped it."""
        ran: bool = (await self.call.answer())["ran"]
        return ran

    def end(self, *, fail: bool = False) -> Call:
        """Make the work return or fail. The result is that of the library's call."""
        return self._driver.begin("end_once", once=self.call.number, fail=fail)


class Broker:
    """A broker in the driver process."""

    def __init__(self, driver: Driver, number: int) -> None:
        self.driver = driver
        self._number = number

    def acquire(self, key: str = "key", wait: float = 60, lease: float = 30, budget: float = 0) -> Acquire:
        """Start an acquire. Times are in seconds."""
        call = self.driver.begin(
            "acquire",
            broker=self._number,
            key=key,
            wait_ms=milliseconds(wait),
            lease_ms=milliseconds(lease),
            budget_ms=milliseconds(budget),
        )
        return Acquire(self.driver, call)

    def attempt(self, key: str = "key", wait: float = 60) -> Acquire:
        """Start a call that reports a lost request. In a library without `acquire`, only a try-lock does."""
        return self.acquire(key, wait if self.driver.library.has_acquire else 0)

    async def ticket(
        self, key: str = "key", wait: float = 60, lease: float = 30, budget: float = 0
    ) -> Ticket:
        return await self.acquire(key, wait, lease, budget).ticket()

    def lock(
        self, *keys: str, limit: int | None = None, wait: float = 60, lease: float = 120, **options: Any
    ) -> Acquire:
        """Start `lock`, `lock_all` or, with a limit or `pool`, `semaphore`. `options` are the optional fields."""
        times = {"wait_ms": milliseconds(wait), "lease_ms": milliseconds(lease), "budget_ms": 0}
        return Acquire(self.driver, self.begin("lock", keys=keys, limit=limit, **times, **options))

    def once(self, key: str, hold: float, lease: float = 30) -> Once:
        times = {"hold_ms": milliseconds(hold), "lease_ms": milliseconds(lease)}
        return Once(self.driver, self.begin("once", key=key, **times))

    def adopt(self, key: str, token: int) -> Acquire:
        return Acquire(self.driver, self.begin("adopt", key=key, token=str(token)))

    async def watch(self, key: str) -> Callable[[], Call]:
        """Return a function that starts waiting for the next state."""
        call = self.begin("watch", key=key)
        await call.answer()
        return lambda: self.driver.begin("next", watch=call.number)

    async def ready(self, within_s: float = 15) -> bool:
        ready: bool = (await self.begin("wait_ready", timeout_ms=milliseconds(within_s)).answer())["ready"]
        return ready

    async def until_routed_to(self, server: Server) -> None:
        """Wait until acquires go to this server, which proves that the client has read a leader hint."""
        before = server.probes
        async with asyncio.timeout(NEXT_S):
            while server.probes == before:
                assert await self.acquire(PROBE).kind() == "busy"

    async def close(self) -> None:
        await self.begin("close").answer()

    def begin(self, do: str, **arguments: Any) -> Call:
        """Start a call on this broker."""
        return self.driver.begin(do, broker=self._number, **arguments)


class Context:
    """Creates and cleans up the resources of one scenario run."""

    def __init__(self, driver: Driver, folder: Path, clusters: Clusters) -> None:
        self._driver = driver
        self._folder = folder
        self._clusters = clusters
        self._servers: list[Server] = []
        self._brokers: list[Broker] = []
        self._own: list[Driver] = []

    @property
    def library(self) -> Library:
        return self._driver.library

    async def server(self, **options: Any) -> Server:
        """Start a scripted server."""
        server = Server(**options)
        await server.start()
        self._servers.append(server)
        return server

    async def two_nodes(self) -> tuple[Server, Server]:
        """Start a leader and a follower."""
        first = await self.server()
        return first, await self.server(leader=first.address)

    async def broker(
        self,
        *servers: Server,
        addrs: Sequence[str] | None = None,
        token: str = "",
        tls: str = "off",
        name: str = "",
        driver: Driver | None = None,
        **options: Any,
    ) -> Broker:
        """Create a broker. `options` are optional fields of the `connect` call."""
        driver = driver or self._driver
        addresses = [server.address for server in servers] if addrs is None else list(addrs)
        call = driver.begin("connect", addrs=addresses, token=token, tls=tls, name=name, **options)
        await call.answer()
        broker = Broker(driver, call.number)
        self._brokers.append(broker)
        return broker

    async def configured_broker(self, config: Path, driver: Driver | None = None) -> Broker:
        """Create a broker from a `client.toml`."""
        driver = driver or self._driver
        call = driver.begin("connect", config=str(config), name="")
        await call.answer()
        self._brokers.append(Broker(driver, call.number))
        return self._brokers[-1]

    async def ready_broker(self, *servers: Server, **options: Any) -> Broker:
        """Create a broker and wait for its sessions to open."""
        broker = await self.broker(*servers, **options)
        assert await broker.ready()
        for server in servers:
            await server.opened(2 if len(servers) == 1 else 1)
        return broker

    async def held(
        self, server: Server, broker: Broker, *, token: int = 7, lease: float = 30, key: str = "key"
    ) -> Ticket:
        """Acquire a key and have the server grant it."""
        acquire = broker.acquire(key, lease=lease)
        request = await server.next(ACQUIRE)
        request.grant(token)
        return await acquire.ticket()

    def forget(self, broker: Broker) -> None:
        """Exclude a broker that no longer exists from cleanup."""
        self._brokers.remove(broker)

    async def own_driver(self, **options: Any) -> Driver:
        """Start a driver process that no other scenario uses. `options` are those of `Driver.start`."""
        driver = Driver(self._driver.library, self.path(f"driver-{len(self._own)}.log"))
        self._own.append(driver)
        await driver.start(**options)
        return driver

    def ca(self, name: str = "ca") -> Authority:
        return make_authority(self.path(name))

    def path(self, name: str) -> Path:
        """Return a path in this scenario's directory."""
        self._folder.mkdir(exist_ok=True)
        return self._folder / name

    async def cluster(self) -> Cluster:
        """Return the shared TLS cluster. Use keys that no other scenario uses."""
        return await self._clusters.stable()

    @contextlib.asynccontextmanager
    async def cluster_for_faults(self) -> AsyncIterator[Cluster]:
        """Borrow a healthy cluster whose nodes the scenario may kill, pause and restart."""
        async with self._clusters.for_faults() as cluster:
            yield cluster

    async def end(self) -> None:
        """Clean up. Servers answer everything first, so that brokers close without waiting."""
        for server in self._servers:
            server.answers = refuse_everything
            server.refuses_connections = False
        try:
            await asyncio.gather(*(broker.close() for broker in self._brokers if not broker.driver.fault))
        finally:
            for server in self._servers:
                await server.stop()
            statuses = await asyncio.gather(*(driver.end() for driver in self._own), return_exceptions=True)
        for server in self._servers:
            assert not server.fault, server.fault
        assert not any(statuses), statuses

    def stderr(self) -> str:
        """Return the standard error of this scenario's own drivers."""
        return "\n".join(driver.stderr() for driver in self._own)


def refuse_everything(request: Request) -> None:
    """Time out every acquire and answer everything else with "not held"."""
    request.answer({"Q": "T", "W": "T", "I": "B"}.get(request.frame.opcode, "N"))


def milliseconds(seconds: float) -> int:
    return round(seconds * 1000)


def now() -> float:
    return time.monotonic()


class Scenario(NamedTuple):
    """One required behaviour. `section` is its anchor in design/specification.md."""

    subject: str
    name: str
    section: str
    run: Callable[[Context], Awaitable[None]]
    alone: bool = False
    """It keeps the harness so busy that other scenarios' servers would seem to have failed."""


SCENARIOS: list[Scenario] = []


def scenario(
    section: str, *, alone: bool = False
) -> Callable[[Callable[[Context], Awaitable[None]]], Callable[[Context], Awaitable[None]]]:
    """Register a scenario under a section of the specification."""

    def add(function: Callable[[Context], Awaitable[None]]) -> Callable[[Context], Awaitable[None]]:
        name = function.__name__
        assert all(known.name != name for known in SCENARIOS), name
        SCENARIOS.append(Scenario(function.__module__.rpartition(".")[2], name, section, function, alone))
        return function

    return add
