"""Random callers that cancel at any moment while sessions fail. Afterwards no key may be held.

    python -m tests.client.stress --rounds 20000 --seed 7

The seed fixes the random choices but not the timing, so a run is not exactly repeatable.
"""

import argparse
import asyncio
import collections
import gc
import random
import threading
import time
import warnings
from collections.abc import Awaitable, Callable, Sequence
from typing import Any
from unittest import mock

from tests.support.client_steps import extended_leases
from tests.support.fake_server import Server, run_pending
from tests.support.lock_table import FakeLockTable
from ticketing.client import Ticket, TicketBroker, TicketError
from ticketing.client.net import connection
from ticketing.protocol import frames

CALLERS = 24
LEASE_S = 200
EXPECTED_ERRORS = ("timeout", "indeterminate", "not_connected", "insufficient_lease", "io", "busy")
"""Error kinds that are expected while sessions fail."""


class RandomLoad:
    """Runs callers on one broker and checks mutual exclusion between them."""

    def __init__(self, broker, keys, rng, leave_s=0.004):
        self.outcomes: collections.Counter[str] = collections.Counter()
        self.violations: list[str] = []
        self._broker = broker
        self._keys = keys
        self._rng = rng
        self._leave_s = leave_s
        """The longest wait before a caller cancels."""
        self._holders: dict[str, int] = {}
        self._tokens: dict[str, int] = {}
        self._lock = threading.Lock()

    # --- safety checks

    def begin(self, ticket):
        """Check that the key has no other holder and that its fencing token increased."""
        with self._lock:
            if ticket.key in self._holders:
                self.violations.append(
                    f"{ticket.key} is held by {self._holders[ticket.key]} and {ticket.token}"
                )
            if ticket.token <= self._tokens.get(ticket.key, 0):
                self.violations.append(f"token {ticket.token} of {ticket.key} does not grow")
            self._tokens[ticket.key] = ticket.token
            self._holders[ticket.key] = ticket.token

    def end(self, ticket):
        """Record that a release is about to start."""
        with self._lock:
            if self._holders.pop(ticket.key, None) != ticket.token:
                self.violations.append(f"{ticket.key} was not held by {ticket.token}")

    # --- callers

    async def run(self, rounds, callers=CALLERS):
        """Share the rounds among concurrent callers."""
        await asyncio.gather(*[self._caller(rounds // callers) for _ in range(callers)])

    async def _caller(self, rounds):
        kinds: Sequence[Callable[[], Awaitable[str]]] = (
            self._hold,
            self._hold,
            self._try,
            self._leave_by_cancel,
            self._leave_by_cancel,
            self._leave_by_wait_for,
            self._leave_by_timeout,
            self._leave_the_release,
            self._extend,
            self._close,
            self._drop,
        )
        for _ in range(rounds):
            kind = self._rng.choice(kinds)
            try:
                outcome = await kind()
            except TicketError as error:
                outcome = str(error.kind)
                if outcome not in EXPECTED_ERRORS:
                    self.violations.append(f"{kind.__name__}: {error!r}")
            self.outcomes[outcome] += 1

    def _acquire(self, wait=3, **options):
        return self._broker.acquire(self._rng.choice(self._keys), wait, LEASE_S, 0, **options)

    async def _work(self):
        for _ in range(self._rng.randrange(4)):
            await asyncio.sleep(0)

    async def _release(self, ticket):
        self.end(ticket)
        return "held" if await ticket.release() else "not held"

    async def _hold(self):
        ticket = await self._acquire()
        self.begin(ticket)
        await self._work()
        return await self._release(ticket)

    async def _try(self):
        ticket = await self._acquire(0)
        self.begin(ticket)
        return await self._release(ticket)

    async def _leave_by_cancel(self):
        task = asyncio.ensure_future(self._acquire())
        if self._rng.random() < 0.5:
            for _ in range(self._rng.randrange(12)):
                await asyncio.sleep(0)
        else:
            await asyncio.sleep(self._rng.uniform(0, self._leave_s))
        task.cancel()
        (result,) = await asyncio.gather(task, return_exceptions=True)
        if isinstance(result, Ticket):
            self.begin(result)
            return await self._release(result)
        if isinstance(result, asyncio.CancelledError):
            return "left"
        assert isinstance(result, TicketError), result
        raise result

    async def _leave_by_wait_for(self):
        try:
            ticket = await asyncio.wait_for(self._acquire(), self._rng.uniform(0, self._leave_s))
        except TimeoutError:
            return "left"
        self.begin(ticket)
        return await self._release(ticket)

    async def _leave_by_timeout(self):
        try:
            async with asyncio.timeout(self._rng.uniform(0, self._leave_s)):
                ticket = await self._acquire()
        except TimeoutError:
            return "left"
        self.begin(ticket)
        return await self._release(ticket)

    async def _leave_the_release(self):
        ticket = await self._acquire()
        self.begin(ticket)
        self.end(ticket)
        task = asyncio.ensure_future(ticket.release())
        for _ in range(self._rng.randrange(6)):
            await asyncio.sleep(0)
        task.cancel()
        await asyncio.wait([task])
        return "held" if await ticket.release() else "not held"

    async def _extend(self):
        ticket = await self._acquire(auto_extend=True)
        self.begin(ticket)
        try:
            async with ticket:
                try:
                    if not await asyncio.wait_for(ticket.extend(), self._rng.uniform(0, self._leave_s)):
                        self.violations.append(f"{ticket!r} could not be extended")
                except TimeoutError:
                    pass
                except TicketError as error:
                    self.outcomes[f"extension: {error.kind}"] += 1
                self.end(ticket)
        except TicketError as error:
            return str(error.kind)
        return "held"

    async def _close(self):
        ticket = await self._acquire()
        self.begin(ticket)
        self.end(ticket)
        ticket.close()
        return "held"

    async def _drop(self):
        ticket = await asyncio.create_task(self._acquire())  # A dropped lock lasts as long as its task.
        self.begin(ticket)
        self.end(ticket)
        # The broker's thread may hold the last reference, so the finalizer can run there a moment later.
        warnings.filterwarnings("ignore", f"<Ticket {ticket.key!r} token={ticket.token} ", ResourceWarning)
        lease = ticket._lease
        del ticket
        deadline = time.monotonic() + 5
        while not lease.release_started:
            assert time.monotonic() < deadline, "a dropped ticket was not released"
            await asyncio.sleep(0.001)
        return "held"

    def run_in_thread(self, rounds):
        """Run rounds through the blocking API."""
        rng = random.Random(self._rng.random())
        for _ in range(rounds):
            try:
                ticket = self._broker.acquire_sync(rng.choice(self._keys), rng.choice((0, 3)), LEASE_S, 0)
            except TicketError as error:
                self.outcomes[str(error.kind)] += 1
                continue
            self.begin(ticket)
            self.end(ticket)
            try:
                ticket.release_sync()
            except TicketError as error:
                self.outcomes[str(error.kind)] += 1
            self.outcomes["held"] += 1


def left_behind(broker):
    """Describe the requests and leases that the broker still tracks."""
    dispatchers = broker._runtime.dispatchers()
    found = {
        "retryable requests": sum(len(each.retries.open) for each in dispatchers),
        "acquires": sum(len(session.acquires()) for each in dispatchers for session in each.pool.sessions),
        "acquires without a session": sum(len(each.waiting) for each in dispatchers),
        "extended leases": len(extended_leases(broker)),
    }
    return [f"{count} {name}" for name, count in found.items() if count]


class FaultInjector:
    """Injects delays, redirects, lost responses and disconnects."""

    def __init__(self, server, rng):
        self._server = server
        self._rng = rng
        self._cut_s = rng.choice((0.005, 0.02, 0.1))
        """Mean time between disconnects."""
        self._respond = server.answer
        self._used = set()
        self.stopped = False
        server.answer = self._answer

    def _answer(self, request):
        assert self._respond is not None
        self._used.add(request.session)
        draw = self._rng.random()
        if self.stopped or draw > 0.1:
            self._respond(request)
        elif draw < 0.02 and request.opcode == frames.Q:
            # Deny leadership, and then claim it again.
            request.not_leading()
            request.session.send(frames.encode_leader(self._server.address))
        elif draw < 0.023:
            self._end(request.session)
        elif draw < 0.026:
            # Apply the request but lose its response.
            request.session.mute = True
            self._respond(request)
            request.session.end()
        else:
            asyncio.get_running_loop().call_later(self._rng.uniform(0, 0.003), self._late, request)

    def _late(self, request):
        # Ignore requests from closed sessions.
        if not request.session.lost and self._respond is not None:
            self._respond(request)

    def _end(self, session):
        if session.open and not session.lost:
            frame = self._rng.choice(
                (frames.encode_error("shutting_down"), frames.encode_moved(self._server.address), b"")
            )
            session.send(frame)
            session.end()

    async def disconnect_sessions(self):
        """Close random sessions until stopped. Each carries a request first, or a slow thread would starve."""
        while not self.stopped:
            await asyncio.sleep(self._rng.uniform(0, 2 * self._cut_s))
            if used := [session for session in self._server.open_sessions if session in self._used]:
                self._end(self._rng.choice(used))


# Otherwise the run would mostly wait for reconnects.
@mock.patch.multiple(connection, BACKOFF_MIN_S=0.001, BACKOFF_MAX_S=0.005)
async def run_stress(rounds, seed, threads=0):
    """Run the load against a scripted server and assert that nothing is left behind."""
    loop = asyncio.get_running_loop()
    unhandled: list[dict[str, Any]] = []
    loop.set_exception_handler(lambda _, context: unhandled.append(context))
    rng = random.Random(seed)
    before = asyncio.all_tasks()
    server = Server()
    await server.start()
    locks = FakeLockTable(server)
    injector = FaultInjector(server, rng)
    keys = [f"key-{number}" for number in range(5)]
    broker = TicketBroker([server.address])
    assert await broker.wait_ready(5)
    load = RandomLoad(broker, keys, rng)
    disconnecting = asyncio.ensure_future(injector.disconnect_sessions())
    helpers = [
        loop.run_in_executor(None, load.run_in_thread, rounds // (10 * threads)) for _ in range(threads)
    ]
    await load.run(rounds)
    await asyncio.gather(*helpers)
    injector.stopped = True
    await disconnecting
    assert await broker.settled(6)
    await run_pending()
    assert not load.violations, load.violations[:5]
    assert not left_behind(broker)
    assert [key for key in keys if locks.holder(key.encode()) is not None] == []
    assert [key for key in keys if locks.waiting(key.encode())] == []
    # The broker still works.
    for key in keys:
        async with await broker.acquire(key, 5, LEASE_S, 0):
            pass
    await broker.aclose()
    await server.stop()
    await run_pending()
    gc.collect()
    assert not unhandled, unhandled[:3]
    assert asyncio.all_tasks() == before
    return load.outcomes


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=20_000, help="of each seed")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--seeds", type=int, default=1, help="how many, from --seed on")
    parser.add_argument("--threads", type=int, default=2, help="that call without a loop")
    arguments = parser.parse_args()
    for seed in range(arguments.seed, arguments.seed + arguments.seeds):
        began = time.monotonic()
        outcomes = asyncio.run(run_stress(arguments.rounds, seed, arguments.threads))
        summary = ", ".join(f"{name} {count}" for name, count in sorted(outcomes.items()))
        print(f"seed {seed}: {summary}; {time.monotonic() - began:.1f} s")


if __name__ == "__main__":
    main()
