"""Workers that use the Python client and record every call.

They acquire, extend, release, cancel, abandon and overstay locks, shared locks, key sets and weighted permits, and
make fenced writes. A `Profile` selects which of these they do.
"""

import asyncio
import contextlib
import logging
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from pathlib import Path
from random import Random
from typing import NamedTuple

from tests.processes.workload.record import Recorder
from ticketing.client import Event, EventKind, IndeterminateCancelledError, Ticket, TicketBroker, TicketError
from ticketing.common.inputs.client_file import read_client_file
from ticketing.fencing import StaleTokenError

COLD_KEYS = 300
SEATS = tuple(f"seat-{number}" for number in range(16))
"""Keys that are taken both singly and in overlapping sets."""
READ_SEATS = 2
"""Readers use only this many seats, so that they often meet."""
STORED_POOL = "pool-4"
"""Its callers state no limit, so an operator must create it before any mixed worker starts."""
POOLS = {"pool-1": 1, "pool-3": 3, "pool-6": 6, STORED_POOL: 4}
"""Semaphore names and limits. An operator may lower a limit for a while."""
WEIGHTS = {"pool-6": (1, 1, 2, 3, 6), STORED_POOL: (1, 1, 2)}
"""The weights to draw from, for the semaphores that have any."""
WRITE_SHARE = 0.35
KEPT_LEASE_S = 250
RELEASES_AT_ONCE = 100
"""Thousands can outlast an attempt on a busy machine, and a repeated release may then find its key already free."""
FINISH_S = 40.0
"""The longest wait, plus the longest lease, plus the time to close the broker."""
S = 1e9


class Profile(NamedTuple):
    """What a workload does."""

    actions: Mapping[str, int]
    """The weight of each action."""
    workers: int
    keys: int
    """The number of contended keys, `hot-0` and so on."""
    pause_s: float
    """The mean pause between a worker's actions."""
    cold_share: float = 0
    mixed_workers: int = 0
    """Additional workers that use only the seats and pools."""
    wait: int = 5
    lease: int = 3
    """Of `_cycle`. It is short, so that a grant that is lost in a failover soon frees its key."""


STEADY = Profile({"cycle": 1}, workers=8, keys=4, pause_s=0.01)
CHAOS = Profile(
    {"acquire_and_release": 66, "try": 12, "cancel": 7, "extend": 6, "long": 4, "abandon": 2, "overstay": 3},
    workers=16,
    keys=8,
    pause_s=0.06,
    cold_share=0.55,
    mixed_workers=6,
)


class Target(NamedTuple):
    """A broker method and the keys or semaphore name to call it with."""

    method: str
    keys: tuple[str, ...]
    weight: int = 1


class EpochWatcher(logging.Handler):
    """Starts a new epoch whenever a session ends or is in doubt, or a leader is announced."""

    def __init__(self, record: Recorder) -> None:
        super().__init__(logging.INFO)
        self._record = record

    def emit(self, record: logging.LogRecord) -> None:
        if "the leader" in record.msg or "may be dead" in record.msg:
            self._changed()

    def on_event(self, event: Event) -> None:
        if event.kind is EventKind.SESSION_ENDED:
            self._changed()

    def _changed(self) -> None:
        self._record.epoch += 1


class Workload:
    """A broker, its workers, and locks that it keeps throughout. `sell` makes a fenced write."""

    def __init__(
        self,
        name: str,
        client_file: Path,
        history: Path,
        profile: Profile,
        seed: str = "",
        sell: Callable[[Iterable[str], int], Awaitable[None]] | None = None,
    ) -> None:
        self.name = name
        self.profile = profile
        self.record = Recorder(history)
        self.kept: list[tuple[int, Ticket]] = []
        self._client_file = client_file
        self._sell = sell
        self._rng = Random(seed)
        self._number = 0
        self._readers: set[int] = set()
        """The calls that were granted a shared lock."""
        self._over = False
        self._began = time.monotonic()
        self._brokers = [self._open()]
        """New calls use the last one. The others stay open for their tickets."""

    def _open(self) -> TicketBroker:
        watcher = EpochWatcher(self.record)
        logger = logging.Logger(self.name, logging.INFO)  # noqa: LOG001 - one logger per broker
        logger.addHandler(watcher)
        found = read_client_file(self._client_file)
        return TicketBroker(
            list(found.addrs),
            token=found.token or "",
            tls=found.tls,
            name=self.name,
            logger=logger,
            on_event=watcher.on_event,
        )

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Run the workers during the block, then let them finish their actions."""
        workers = [
            asyncio.create_task(self._work(Random(self._rng.random()), mixed=number >= self.profile.workers))
            for number in range(self.profile.workers + self.profile.mixed_workers)
        ]
        try:
            yield
            self._over = True
            await asyncio.wait_for(asyncio.gather(*workers), FINISH_S)
        finally:
            self._over = True
            for worker in workers:
                worker.cancel()
            await asyncio.gather(*workers, return_exceptions=True)
            for broker in self._brokers:
                await broker.aclose()
            self.record.close()

    async def reopen(self) -> None:
        """Make further calls with the current client file."""
        fresh = self._open()
        assert await fresh.wait_ready(20), "the new client file does not work"
        self._brokers.append(fresh)
        self.record.epoch += 1
        self.record.write("reopened")

    async def _work(self, rng: Random, *, mixed: bool) -> None:
        profile = self.profile
        while not self._over:
            (action,) = rng.choices(list(profile.actions), list(profile.actions.values()))
            cold = action not in ("cancel", "overstay") and rng.random() < profile.cold_share
            key = f"cold-{rng.randrange(COLD_KEYS)}" if cold else f"hot-{rng.randrange(profile.keys)}"
            target = _mixed(rng) if mixed else _plain(key)
            try:
                # A new task holds no lock, so its requests may pass no waiter.
                await asyncio.create_task(getattr(self, f"_{action}")(rng, target))
            except Exception as error:
                self.record.write("fault", kind=f"{action}: {error!r}")
                raise
            await asyncio.sleep(rng.expovariate(1 / profile.pause_s))

    # --- locks that must survive every injected fault

    async def keep(self, count: int, within_s: float = 20) -> None:
        """Acquire `count` more keys."""
        keys = [f"kept-{len(self.kept) + number}" for number in range(count)]
        assert await self._brokers[-1].wait_ready(within_s)
        taken = await asyncio.gather(*(self._acquire(_plain(key), 10, KEPT_LEASE_S) for key in keys))
        assert all(taken)
        self.kept += taken
        self.record.write("kept")

    async def assert_kept(self) -> None:
        """Assert that the leader reports each kept key as taken."""
        broker = self._brokers[-1]
        assert await broker.wait_ready(10)
        tries = (broker.acquire(ticket.key, 0, 1, 0) for _, ticket in self.kept)
        outcomes = await asyncio.gather(*tries, return_exceptions=True)
        assert {getattr(outcome, "kind", outcome) for outcome in outcomes} == {"timeout"}

    async def release_kept(self) -> None:
        """Assert that each kept lock can be released with its original token, unless the leases have run out."""
        kept, self.kept = self.kept, []
        held = []
        for first in range(0, len(kept), RELEASES_AT_ONCE):
            batch = kept[first : first + RELEASES_AT_ONCE]
            held += await asyncio.gather(*(self._release(*one) for one in batch))
        assert all(held) or time.monotonic() > self._began + KEPT_LEASE_S, (kept, held)

    # --- actions

    async def _cycle(self, rng: Random, target: Target) -> None:
        """Hold a lock briefly. The cluster must answer the release within about 15 s."""
        ticket = await self._acquire(target, self.profile.wait, self.profile.lease)
        if ticket is not None:
            await asyncio.sleep(rng.uniform(0, self.profile.pause_s))
            assert await self._release(*ticket, tries=3) is not None, "no answer to a release"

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
        assert len(set(ticket.slots)) == (target.weight if key in POOLS else 0), (ticket, target)
        assert all(slot < POOLS[key] for slot in ticket.slots), (ticket, target)
        resources = () if target.method == "reader" else _resources(ticket)
        write(
            "granted",
            n=number,
            key=key,
            resources=resources,
            token=ticket.token,
            until=conservative_end(ticket),
        )
        if not resources:
            self._readers.add(number)
        return number, ticket

    def _call(
        self, target: Target, wait: int, lease: int, on_retry: Callable[[TicketError], None]
    ) -> Awaitable[Ticket]:
        key, broker = target.keys[0], self._brokers[-1]
        if target.method == "acquire":
            return broker.acquire(key, wait, lease, 0.05)
        options = {"wait": wait, "lease": lease, "min_work_budget": 0.05, "auto_extend": False}
        if target.method == "reader":
            return broker.lock(key, shared=True, on_retry=on_retry, **options).acquire()
        if target.method == "semaphore":
            limit = None if key == STORED_POOL else POOLS[key]
            return broker.semaphore(key, limit, weight=target.weight, on_retry=on_retry, **options).acquire()
        arguments = {"lock": (key,), "lock_all": (target.keys,)}[target.method]
        return getattr(broker, target.method)(*arguments, **options, on_retry=on_retry).acquire()

    async def _release(self, number: int, ticket: Ticket, tries: int = 2) -> bool | None:
        for _ in range(tries):
            self.record.write("releasing", n=number)
            try:
                held = await ticket.release()
            except TicketError as error:
                self.record.write("released", n=number, held=None, kind=str(error.kind))
                continue
            self.record.write("released", n=number, held=held)
            return held
        return None

    async def _extend_once(self, number: int, ticket: Ticket, lease: int) -> None:
        self.record.write("extending", n=number, lease=lease)
        try:
            held = await ticket.extend(lease)
        except TicketError as error:
            self.record.write("extended", n=number, held=None, kind=str(error.kind))
        else:
            self.record.write("extended", n=number, held=held, until=conservative_end(ticket) if held else 0)

    async def _write(self, number: int, ticket: Ticket) -> None:
        if number in self._readers:
            return
        try:
            await self._sell(_resources(ticket), ticket.token)
        except StaleTokenError:
            # Sampled after the refusal, so at least this much was left at the time.
            self.record.write("stale", n=number, left=ticket.conservative_remaining())
        else:
            self.record.write("wrote", n=number)


def conservative_end(ticket: Ticket) -> int:
    """Return the conservative lease end in CLOCK_MONOTONIC time. Reading the clock first errs on the early side."""
    now = time.monotonic_ns()
    return now + int(ticket.conservative_remaining() * S)


def _resources(ticket: Ticket) -> tuple[str, ...]:
    return tuple(f"{ticket.key}/{slot}" for slot in ticket.slots) or tuple(ticket.keys)


def _mixed(rng: Random) -> Target:
    method = rng.choices(("acquire", "lock", "lock_all", "semaphore", "reader"), (1, 2, 3, 8, 4))[0]
    if method == "reader":
        return Target(method, (rng.choice(SEATS[:READ_SEATS]),))
    if method == "semaphore":
        (name,) = rng.choices(list(POOLS), (1, 6, 5, 5))
        return Target(method, (name,), rng.choice(WEIGHTS.get(name, (1,))))
    size = rng.choices((2, 4, len(SEATS)), (20, 8, 1))[0] if method == "lock_all" else 1
    return Target(method, tuple(rng.sample(SEATS, size)))


def _plain(key: str) -> Target:
    return Target("acquire", (key,))
