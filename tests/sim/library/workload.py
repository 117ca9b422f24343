"""Use the library's documented API at random, and check what each call returns or raises."""

import asyncio
import contextlib
import dataclasses
import itertools
import time
from collections.abc import Awaitable, Callable, Iterator
from functools import partial

from tests.sim.library.calls import Call
from tests.sim.world import MS, S
from ticketing import BrokerClosed, LeaseLost, Lock, LockTimeout, Ticket, TicketError
from ticketing.protocol.fields import SHARED
lazy from tests.sim.library.application import Application
lazy from tests.sim.library.scenario import LibraryScenario

KEYS = ("app/a", "app/b", "app/c", "app/d", "app/e", "app/f")
SEMAPHORE = "app/permits"
PERMITS = 2
WEIGHTED_PERMITS = 4
"""The limit in runs with weights."""
JOB = "app/job"
JOB_HOLD_S = 4
ELECTION = "app/leader"
WAITS_S = (0, 0.05, 0.5, 2, 5, 12)
LEASES_S = (1, 1, 1, 2, 2, 3, 5, 10)
UNUSED_KEY_LEASE_S = 30
"""Long, so that no expiry hides a missing release."""
BURST = 12
"""Blocking calls in a row. With their releases, they make the broker open a direct connection."""
IN_AN_OUTAGE = ("timeout", "busy", "indeterminate", "insufficient_lease", "not_connected", "io", "lease_lost")
"""The kinds of error that a fault may cause."""


class Workload:
    """The tasks and threads of one application."""

    def __init__(self, scenario: LibraryScenario, app: Application) -> None:
        self._scenario = scenario
        self._world = scenario.world
        self._rng = scenario.world.rng
        self._app = app
        self._broker = app.broker
        self._think_ns = self._rng.choice((300, 1500)) * MS
        self._key_numbers = itertools.count()

    def _seconds(self, most_ns: int) -> float:
        return self._world.between(0, most_ns) / S

    # --- the workers

    async def work_in_task(self) -> None:
        lock = partial(self._interrupt, self._lock)
        lead = partial(self._interrupt, self._lead, always=True)
        others = [partial(self._interrupt, self._once), partial(self._interrupt, self._acquire), lead]
        actions = [lock] * 6 + [self._lock_unused_key] * 4 + others
        while not self._app.closing:
            await asyncio.sleep(self._seconds(self._think_ns))
            if self._world.chance(0.02) and not self._scenario.healing:
                self._app.block_loop(self._rng.choice((50, 600, 2500, 6000)) * MS)
            await self._rng.choice(actions)()

    def work_in_thread(self) -> None:
        time.sleep(self._seconds(10 * MS))
        while not self._app.closing:
            if self._world.chance(0.1):
                self._lock_in_a_burst()
            else:
                self._lock_blocking("", self._rng.choice((20 * MS, S, 4 * S)))
            time.sleep(self._seconds(self._think_ns))

    async def _interrupt(self, work: Callable[[], Awaitable[None]], *, always: bool = False) -> None:
        """Run the work in a task, and perhaps cancel it or let it time out, often while a request is under way."""
        round_trip_ns = 4 * self._scenario.swarm.far + 8 * self._app.host.switch_ns
        after_s = self._seconds(self._rng.choice((round_trip_ns, 4 * round_trip_ns, 1 * S, 8 * S)))
        how = self._rng.choice(["cancel", "timeout"] + ([] if always else ["not at all"] * 3))

        async def limited() -> None:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(after_s if how == "timeout" else None):
                    await work()

        task = asyncio.create_task(limited())
        try:
            await asyncio.wait([task], timeout=after_s if how == "cancel" else None)
        finally:
            if cancelled := task.cancel():
                self._scenario.reached["cancellations"] += 1
                if self._world.chance(0.2):  # A second cancellation interrupts the clean-up.
                    await asyncio.wait([task], timeout=self._seconds(round_trip_ns))
                    task.cancel()
                await asyncio.wait([task])
        app = self._app
        if task.cancelled() != cancelled and not (app.closing and app.abandons_tasks):
            self._scenario.fail("a cancellation belongs to its caller", f"{app.name}: {cancelled=}, {task!r}")
        elif not task.cancelled() and task.exception():
            self._scenario.fail("only documented errors", f"{app.name}: {task.exception()!r}")

    # --- recording a call

    def _new_call(self, kind: str, keys: tuple[str, ...], wait_s: float | None, lease_s: int, **rest) -> Call:
        call = Call(
            tuple(key.encode() for key in keys),
            lease=lease_s,
            began_ns=self._world.now,
            app=self._app,
            kind=kind,
            wait_ns=None if wait_s is None else int(wait_s * S),
            highest_token=self._scenario.holders.highest_token,
            **rest,
        )
        while self._app.waits.is_open(call.signature):
            call.lease += 1
        return call

    @contextlib.contextmanager
    def _judged(self, call: Call) -> Iterator[None]:
        """Record a call, and swallow its documented errors."""
        app = self._app
        self._world.say(app.name, "asks", str(call))
        self._scenario.reached["calls"] += 1
        self._scenario.history.calls.append(call)
        app.waits.began(call)
        outcome = "done"
        try:
            yield
        except TicketError as error:
            outcome = repr(error)
            call.failed = True
            if isinstance(error, asyncio.CancelledError) and call.kind == "acquire":
                raise
            if not self._is_documented(call, error):
                self._scenario.fail("only documented errors", f"{call}: {error!r}")
        except BaseException as error:
            outcome = repr(error)
            call.failed = hasattr(error, "__notes__")  # A block adds a failed release to its own error.
            raise
        else:
            if call.ticket is not None:
                app.worked_ns = max(app.worked_ns, call.began_ns)
        finally:
            app.waits.ended(call)
            self._world.say(app.name, "ends", f"{call}: {outcome}")

    def _is_documented(self, call: Call, error: TicketError) -> bool:
        if isinstance(error, asyncio.CancelledError):
            return False  # Only `acquire` may replace a cancellation.
        if type(error) is LockTimeout and call.kind != "unused key":
            return True
        if error.kind == "unsupported":
            return False
        if isinstance(error, BrokerClosed):
            return self._app.closing
        self._scenario.reached["errors in outages"] += 1
        return error.kind in IN_AN_OUTAGE and (
            self._app.closing or not self._scenario.calm_since(call.began_ns)
        )

    @contextlib.contextmanager
    def _holding(self, call: Call, ticket: Ticket) -> Iterator[None]:
        self._app.waits.ended(call)
        self._scenario.holders.entered(call, ticket)
        self._world.say(self._app.name, "holds", str(call))
        try:
            yield
        finally:
            self._scenario.holders.leaving(call)
            if not call.confirms:
                self._app.waits.releasing(call.keys)

    async def _work(self, call: Call, ticket: Ticket) -> None:
        """Hold the lock for a moment, or for longer than a short lease."""
        with self._holding(call, ticket):
            if self._world.chance(0.9):
                most_s = self._rng.choice((0.01, 0.3, 3 if call.lease < 3 else 1, 6 if call.lease < 6 else 1))
                await asyncio.sleep(self._rng.uniform(0, most_s))
            if self._world.chance(0.1):
                await ticket.extend()

    # --- locks

    def _unused_key(self) -> str:
        return f"{self._app.own_prefix}{next(self._key_numbers)}"

    def _draw_call(self, unused_key: str, *, blocking: bool) -> Call:
        rng = self._rng
        kind = (
            "unused key" if unused_key else rng.choice(("lock", "lock", "lock", "shared", "set", "semaphore"))
        )
        match kind:
            case "set":
                keys, limit = tuple(rng.sample(KEYS, 2)), 0
            case "semaphore":
                keys, limit = (SEMAPHORE,), WEIGHTED_PERMITS if self._scenario.swarm.weights else PERMITS
            case _:
                keys, limit = (unused_key or rng.choice(KEYS),), SHARED if kind == "shared" else 0
        lease_s = UNUSED_KEY_LEASE_S if unused_key else rng.choice(LEASES_S)
        call = self._new_call(kind, keys, rng.choice(WAITS_S), lease_s, limit=limit, blocking=blocking)
        if limit == WEIGHTED_PERMITS:
            call.weight = rng.randint(1, limit)
        call.stops_on_loss = not blocking and self._world.chance(0.3)
        call.confirms = self._world.chance(0.8)
        return call

    def _lock_for(self, call: Call) -> Lock:
        rng = self._rng
        keys = [key.decode() for key in call.keys]
        options = {
            "wait": call.wait_ns / S,
            "lease": call.lease,
            "cancel_on_loss": call.stops_on_loss,
            "confirm_release": call.confirms,
            "min_work_budget": rng.choice((0, 0, 0.5)),
            "on_retry": rng.choice((None, None, lambda _error: None)),
            "max_waiting": rng.choice((None, None, None, 100)),
        }
        if call.kind == "set":
            return self._broker.lock_all(keys, **options)
        if call.kind == "semaphore":
            return self._broker.semaphore(*keys, call.limit, weight=call.weight, **options)
        return self._broker.lock(*keys, shared=call.kind == "shared", **options)

    def _check_reported(self, call: Call) -> None:
        """Call this after a block that raised nothing."""
        if call.lost:
            self._scenario.fail("a lost lease is reported", str(call))

    async def _lock(self, unused_key: str = "", calls: list[Call] | None = None) -> None:
        call = self._draw_call(unused_key, blocking=False)
        if calls is not None:
            calls.append(call)
        with self._judged(call):
            async with self._lock_for(call) as ticket:
                await self._work(call, ticket)
                if call.kind == "lock" and self._world.chance(0.1):
                    async with self._broker.lock(ticket.key, reentrant=True):
                        pass
            self._check_reported(call)

    async def _lock_unused_key(self) -> None:
        """Once the broker has settled, nobody holds the key, unless the caller saw the release fail."""
        key = self._unused_key()
        calls: list[Call] = []
        await self._interrupt(partial(self._lock, key, calls))
        if not calls:
            return  # The task was cancelled before it began.
        (call,) = calls
        if call.ticket is not None and (call.failed or self._world.chance(0.7)):
            return
        with contextlib.suppress(TicketError):
            if await self._broker.settled(6):
                await asyncio.sleep(self._seconds(S))
                holders = (await self._broker.inspect(key)).holders
                self._scenario.reached["settled keys"] += 1
                if holders:
                    self._scenario.fail("settled means free", f"{call}: {holders}")

    def _lock_blocking(self, unused_key: str, most_ns: int) -> bool:
        """Return whether the call got its key."""
        call = self._draw_call(unused_key, blocking=True)
        with self._judged(call):
            with self._lock_for(call) as ticket, self._holding(call, ticket):
                time.sleep(self._seconds(most_ns))
            self._check_reported(call)
        return call.ticket is not None

    def _lock_in_a_burst(self) -> None:
        for _ in range(BURST):
            if self._app.closing or not self._lock_blocking(self._unused_key(), MS):
                return

    # --- the other calls

    async def _acquire(self) -> None:
        rng = self._rng
        key, wait_s = rng.choice(KEYS), rng.choice((0, 0.3, 3))
        call = self._new_call("acquire", (key,), wait_s, rng.choice((1, 2, 5)))
        with self._judged(call):
            async with await self._broker.acquire(key, wait_s, call.lease, 0, auto_extend=True) as ticket:
                await self._work(call, ticket)
            self._check_reported(call)

    async def _once(self) -> None:
        call = self._new_call("once", (JOB,), None, self._rng.choice((1, 3)))

        async def job(ticket: Ticket) -> None:
            self._scenario.holders.ran_once(call, JOB_HOLD_S * S)
            await self._work(call, ticket)

        with self._judged(call):
            await self._broker.once(JOB, hold=JOB_HOLD_S, lease=call.lease).run(job)

    async def _lead(self) -> None:
        election = self._new_call("lead", (ELECTION,), None, self._rng.choice((1, 2, 5)))

        async def term(ticket: Ticket) -> bool:
            call = dataclasses.replace(election, stops_on_loss=True)
            self._scenario.history.calls.append(call)
            await self._work(call, ticket)
            return call.lost

        with self._judged(election):
            try:
                lost = await self._broker.lead(ELECTION, term, lease=election.lease)
            except LeaseLost:
                lost = True
            if lost:
                self._scenario.fail("a lost lease ends no election", str(election))
