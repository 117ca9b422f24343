"""The client program: `python -m tests.chaos.workload NAME CLIENT_TOML DATABASE HISTORY SEED`.

Workers acquire, extend, release, cancel, abandon and overstay locks, shared locks, key sets and semaphore permits, and
make fenced writes. On SIGTERM they finish their current action and exit.
"""

from __future__ import annotations

import asyncio
import logging
import signal
import sys
import time
import warnings
from collections.abc import Awaitable, Callable
from pathlib import Path
from random import Random
from typing import Any, NamedTuple

import psycopg

from tests.chaos.ledger import sell
from tests.chaos.record import Recorder
from ticketing.client import Event, EventKind, IndeterminateCancelledError, Ticket, TicketBroker, TicketError
from ticketing.fencing import StaleTokenError
from ticketing.inputs.client_file import read_client_file

WORKERS = 16
HOT_KEYS = 8
COLD_KEYS = 300
SEATS = tuple(f"seat-{number}" for number in range(16))
"""Keys that are taken both singly and in overlapping sets."""
READ_SEATS = 2
"""Readers use only this many seats, so that they often meet."""
POOLS = {"pool-1": 1, "pool-3": 3}
"""Semaphore names and limits."""
MIXED_WORKERS = 6
"""Additional workers that use only the seats and pools."""
HOT_SHARE = 0.45
CONNECTIONS = 3
PAUSE_S = 0.06
"""The mean pause between a worker's actions."""
WRITE_SHARE = 0.35
S = 1e9


class Target(NamedTuple):
    """A broker method and the keys or semaphore name to call it with."""

    method: str
    keys: tuple[str, ...]


class EpochWatcher(logging.Handler):
    """Starts a new epoch whenever a session ends or a leader is announced."""

    def __init__(self, record: Recorder) -> None:
        super().__init__(logging.INFO)
        self._record = record

    def emit(self, record: logging.LogRecord) -> None:
        if "the leader" in record.msg:
            self._changed()

    def on_event(self, event: Event) -> None:
        if event.kind is EventKind.SESSION_ENDED:
            self._changed()

    def _changed(self) -> None:
        self._record.epoch += 1


class Program:
    """The broker, the database, and the workers."""

    def __init__(self, name: str, client_file: Path, dsn: str, record: Recorder, seed: str) -> None:
        self.name = name
        self.record = record
        self._dsn = dsn
        self._rng = Random(seed)
        self._number = 0
        self._readers: set[int] = set()
        """The calls that were granted a shared lock."""
        self._over = asyncio.Event()
        self._connections: asyncio.Queue[psycopg.AsyncConnection[Any]] = asyncio.Queue()
        self._actions: dict[Callable[[Random, Target], Awaitable[None]], int] = {
            self._acquire_and_release: 66,
            self._try: 12,
            self._cancel: 7,
            self._extend: 6,
            self._long: 4,
            self._abandon: 2,
            self._overstay: 3,
        }
        """The actions and their weights."""
        watcher = EpochWatcher(record)
        logger = logging.getLogger(f"tests.chaos.{name}")
        logger.setLevel(logging.INFO)
        logger.propagate = False
        logger.addHandler(watcher)
        found = read_client_file(client_file)
        self._broker = TicketBroker(
            list(found.addrs),
            token=found.token or "",
            tls=found.tls,
            name=name,
            logger=logger,
            on_event=watcher.on_event,
        )

    async def run(self) -> None:
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, self._over.set)
        opened = [
            await psycopg.AsyncConnection.connect(self._dsn, autocommit=True) for _ in range(CONNECTIONS)
        ]
        for connection in opened:
            self._connections.put_nowait(connection)
        workers = [
            asyncio.create_task(self._work(Random(self._rng.random()), mixed=number >= WORKERS))
            for number in range(WORKERS + MIXED_WORKERS)
        ]
        await asyncio.gather(*workers)
        await self._broker.aclose()
        for connection in opened:
            await connection.close()

    async def _work(self, rng: Random, *, mixed: bool) -> None:
        while not self._over.is_set():
            action = rng.choices(list(self._actions), list(self._actions.values()))[0]
            key = _hot(rng) if action in (self._cancel, self._overstay) else _key(rng)
            try:
                # A new task holds no lock, so its requests may pass no waiter.
                await asyncio.create_task(action(rng, _mixed(rng) if mixed else Target("acquire", (key,))))
            except Exception as error:
                self.record.write("fault", kind=f"{action.__name__}: {error!r}")
                raise
            await asyncio.sleep(rng.expovariate(1 / PAUSE_S))

    # --- actions

    async def _acquire_and_release(self, rng: Random, target: Target) -> None:
        ticket = await self._acquire(target, rng.randint(2, 12), rng.choice((2, 3, 5, 10)))
        if ticket is not None:
            if rng.random() < WRITE_SHARE:
                await self._write(*ticket)
            await asyncio.sleep(rng.choice((0, rng.uniform(0, 0.05))))
            await self._release(*ticket)

    async def _try(self, rng: Random, target: Target) -> None:
        ticket = await self._acquire(target, 0, rng.choice((1, 3, 10)))
        if ticket is not None:
            await asyncio.sleep(rng.uniform(0, 0.02))
            await self._release(*ticket)

    async def _cancel(self, rng: Random, target: Target) -> None:
        """Cancel an acquire at a random moment."""
        task = asyncio.ensure_future(self._acquire(target, rng.randint(1, 10), 3))
        await asyncio.sleep(rng.choice((0, rng.uniform(0, 0.01), rng.uniform(0, 0.5))))
        task.cancel()
        try:
            ticket = await task
        except asyncio.CancelledError:
            return
        if ticket is not None:
            await self._release(*ticket)

    async def _extend(self, rng: Random, target: Target) -> None:
        lease = rng.randint(2, 4)
        ticket = await self._acquire(target, rng.randint(2, 8), lease)
        if ticket is None:
            return
        for _ in range(rng.randint(1, 3)):
            await asyncio.sleep(rng.uniform(0, lease * 0.4))
            await self._extend_once(*ticket, rng.randint(1, 5))
        await self._write(*ticket)
        await self._release(*ticket)

    async def _long(self, rng: Random, target: Target) -> None:
        """Hold a lock for most of its lease."""
        lease = rng.randint(1, 5)
        ticket = await self._acquire(target, rng.randint(2, 8), lease)
        if ticket is not None:
            await asyncio.sleep(max(0.0, ticket[1].conservative_remaining() - rng.uniform(0, 0.3)))
            await self._write(*ticket)
            await self._release(*ticket)

    async def _abandon(self, rng: Random, target: Target) -> None:
        """Let a lock expire without releasing it."""
        ticket = await self._acquire(target, rng.randint(2, 8), rng.randint(1, 3))
        if ticket is not None:
            await ticket[1].lost

    async def _overstay(self, rng: Random, target: Target) -> None:
        """Write after the lease has ended, like a paused client. Only fencing can stop this."""
        ticket = await self._acquire(target, rng.randint(2, 8), 1)
        if ticket is not None:
            await asyncio.sleep(ticket[1].conservative_remaining() + rng.uniform(0, 1.0))
            await self._write(*ticket)
            await self._release(*ticket)

    # --- recorded calls

    async def _acquire(self, target: Target, wait: int, lease: int) -> tuple[int, Ticket] | None:
        self._number += 1
        number = self._number
        write = self.record.write
        key = target.keys[0]
        write("asked", n=number, key=key, keys=target.keys, method=target.method, wait=wait, lease=lease)
        try:
            ticket = await self._call(target, wait, lease, lambda _error: write("retried", n=number))
        except IndeterminateCancelledError as error:
            write("refused", n=number, kind=str(error.kind))
            raise
        except TicketError as error:
            write("refused", n=number, kind=str(error.kind))
            return None
        except asyncio.CancelledError:
            write("refused", n=number, kind="cancelled")
            raise
        assert set(ticket.keys) == set(target.keys), (ticket, target)
        assert ticket.slot in (range(POOLS[key]) if key in POOLS else (None,)), (ticket, target)
        resources = () if target.method == "reader" else _resources(ticket)
        write("granted", n=number, key=key, resources=resources, token=ticket.token, until=_end(ticket))
        if not resources:
            self._readers.add(number)
        return number, ticket

    def _call(
        self, target: Target, wait: int, lease: int, on_retry: Callable[[TicketError], None]
    ) -> Awaitable[Ticket]:
        key = target.keys[0]
        if target.method == "acquire":
            return self._broker.acquire(key, wait, lease, 0.05)
        options = {"wait": wait, "lease": lease, "min_work_budget": 0.05, "auto_extend": False}
        if target.method == "reader":
            return self._broker.lock(key, shared=True, on_retry=on_retry, **options).acquire()
        arguments = {"lock": (key,), "lock_all": (target.keys,), "semaphore": (key, POOLS.get(key))}[
            target.method
        ]
        return getattr(self._broker, target.method)(*arguments, **options, on_retry=on_retry).acquire()

    async def _release(self, number: int, ticket: Ticket) -> None:
        for _ in range(2):
            self.record.write("releasing", n=number)
            try:
                held = await ticket.release()
            except TicketError as error:
                self.record.write("released", n=number, held=None, kind=str(error.kind))
                continue
            self.record.write("released", n=number, held=held)
            return

    async def _extend_once(self, number: int, ticket: Ticket, lease: int) -> None:
        self.record.write("extending", n=number, lease=lease)
        try:
            held = await ticket.extend(lease)
        except TicketError as error:
            self.record.write("extended", n=number, held=None, kind=str(error.kind))
        else:
            self.record.write("extended", n=number, held=held, until=_end(ticket) if held else 0)

    async def _write(self, number: int, ticket: Ticket) -> None:
        if number in self._readers:
            return
        connection = await self._connections.get()
        try:
            await sell(connection, _resources(ticket), ticket.token, self.name)
        except StaleTokenError:
            # Sampled after the refusal, so at least this much was left at the time.
            self.record.write("stale", n=number, left=ticket.conservative_remaining())
        else:
            self.record.write("wrote", n=number)
        finally:
            self._connections.put_nowait(connection)


def _end(ticket: Ticket) -> int:
    """Return the conservative lease end in CLOCK_MONOTONIC time. Reading the clock first errs on the early side."""
    now = time.monotonic_ns()
    return now + int(ticket.conservative_remaining() * S)


def _resources(ticket: Ticket) -> tuple[str, ...]:
    return tuple(ticket.keys) if ticket.slot is None else (f"{ticket.key}/{ticket.slot}",)


def _mixed(rng: Random) -> Target:
    method = rng.choices(("acquire", "lock", "lock_all", "semaphore", "reader"), (1, 2, 3, 5, 4))[0]
    if method == "reader":
        return Target(method, (rng.choice(SEATS[:READ_SEATS]),))
    if method == "semaphore":
        return Target(method, tuple(rng.choices(list(POOLS), (1, 6))))
    size = rng.choices((2, 4, len(SEATS)), (20, 8, 1))[0] if method == "lock_all" else 1
    return Target(method, tuple(rng.sample(SEATS, size)))


def _hot(rng: Random) -> str:
    return f"hot-{rng.randrange(HOT_KEYS)}"


def _key(rng: Random) -> str:
    return _hot(rng) if rng.random() < HOT_SHARE else f"cold-{rng.randrange(COLD_KEYS)}"


def main(arguments: list[str]) -> None:
    name, client_file, dsn, history, seed = arguments
    warnings.simplefilter("ignore", ResourceWarning)  # tickets are abandoned on purpose
    record = Recorder(Path(history))
    asyncio.run(Program(name, Path(client_file), dsn, record, seed).run())
    record.close()


if __name__ == "__main__":
    main(sys.argv[1:])
