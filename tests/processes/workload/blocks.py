"""A client program that locks in `with` blocks.

Run it as `python -m tests.processes.workload.blocks NAME CLIENT_TOML HISTORY SEED`.

Its main thread interrupts its own calls with an alarm, as a task queue's time limit does. Another thread and an event
loop hold locks long enough to need extensions. Each grant's note names its call, so that an observer can tell who still
holds a key. The library logs everything to stderr. The program finishes its blocks and exits when its input closes.
"""

import asyncio
import contextlib
import itertools
import logging
import signal
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from random import Random

from tests.processes.workload.record import Recorder
from tests.processes.workload.workers import conservative_end
from ticketing import Ticket, TicketBroker, TicketError

HOT_KEYS = ("hot-0", "hot-1", "hot-2")
LONG_KEYS = tuple(f"long-{number}" for number in range(8))
SHORT_BLOCK_LEASE_S = 60
"""So long that a key which is not released is noticed."""
LONG_BLOCK_LEASE_S = 8
HAYSTACK = [0.5] * 200_000
"""Searching it takes milliseconds in C, so a signal handler runs only at the first instruction after the block."""


class TimeLimit(BaseException):
    """Raised by the alarm."""


class Call:
    """The events of one `with` statement."""

    def __init__(self, program: Program, key: str, wait: int, lease: int, **options: bool) -> None:
        self._write, self._number = program.record.write, next(program.numbers)
        self._write("asked", n=self._number, key=key, keys=(key,), method="lock", wait=wait, lease=lease)
        note = f"{program.name} {self._number}"
        self.lock = program.broker.lock(key, wait=wait, lease=lease, note=note, **options)
        self._granted = False

    def entered(self, ticket: Ticket) -> None:
        self._granted = True
        until = conservative_end(ticket)
        self._write("granted", n=self._number, resources=(ticket.key,), token=ticket.token, until=until)

    def leaving(self, ticket: Ticket) -> None:
        """Record how far auto-extension has moved the lease, and that the holder no longer relies on it."""
        if not ticket.lost:
            self._write("extending", n=self._number)
            self._write("extended", n=self._number, held=True, until=conservative_end(ticket))
        self._write("releasing", n=self._number)

    @contextlib.contextmanager
    def recorded(self) -> Iterator[None]:
        kind = ""
        try:
            yield
        except TicketError as error:
            kind = str(error.kind)
        except TimeLimit:
            kind = "cancelled"
        if not self._granted:
            self._write("refused", n=self._number, kind=kind)
        self._write("left", n=self._number, kind=kind)


class Program:
    """One broker and its three callers."""

    def __init__(self, name: str, client_file: str, history: str, seed: str) -> None:
        self.name = name
        self.record = Recorder(Path(history))
        self.numbers = itertools.count(1)
        self.broker = TicketBroker.from_config(client_file, name=name)
        self._seed = seed
        self._over = threading.Event()
        self._armed = False

    def run(self) -> None:
        threading.excepthook = lambda info: self.record.write("fault", kind=repr(info.exc_value))
        signal.signal(signal.SIGALRM, self._expire)
        callers = [
            threading.Thread(target=self._hold),
            threading.Thread(target=lambda: asyncio.run(self._hold_async())),
            threading.Thread(target=lambda: (sys.stdin.read(), self._over.set())),
        ]
        with self.broker:
            assert self.broker.wait_ready_sync(60)
            for caller in callers:
                caller.start()
            self._work_under_time_limits()
            for caller in callers:
                caller.join()

    def _expire(self, *_: object) -> None:
        if self._armed:
            self._armed = False
            raise TimeLimit

    def _arm(self, seconds: float) -> None:
        self._armed = True
        signal.setitimer(signal.ITIMER_REAL, seconds + 1e-6)

    def _work_under_time_limits(self) -> None:
        rng = Random(f"{self._seed}/main")
        while not self._over.wait(rng.expovariate(50)):
            moment = rng.choice(("never", "never", "entering", "before the exit", "in the exit"))
            wait, confirm = rng.choice((0, 1, 5)), rng.random() < 0.7
            call = Call(self, rng.choice(HOT_KEYS), wait, SHORT_BLOCK_LEASE_S, confirm_release=confirm)
            with call.recorded():
                try:
                    self._short_block(call, moment, rng.expovariate(2000))
                finally:
                    self._armed = False

    def _short_block(self, call: Call, moment: str, delay_s: float) -> None:
        if moment == "entering":
            self._arm(delay_s)
        with call.lock as ticket:
            self._armed = False
            call.entered(ticket)
            call.leaving(ticket)
            if moment in ("before the exit", "in the exit"):
                self._arm(delay_s)
            if moment == "before the exit":
                _ = -1 in HAYSTACK

    def _long_call(self, rng: Random) -> tuple[Call, float]:
        call = Call(self, rng.choice(LONG_KEYS), rng.choice((0, 2)), LONG_BLOCK_LEASE_S)
        return call, rng.choice((0.01, 1, 1.2 * LONG_BLOCK_LEASE_S))

    def _hold(self) -> None:
        rng = Random(f"{self._seed}/thread")
        while not self._over.wait(0.1):
            call, seconds = self._long_call(rng)
            with call.recorded(), call.lock as ticket:
                call.entered(ticket)
                self._over.wait(seconds)
                call.leaving(ticket)

    async def _hold_async(self) -> None:
        rng = Random(f"{self._seed}/loop")
        while not self._over.is_set():
            call, seconds = self._long_call(rng)
            with call.recorded():
                async with call.lock as ticket:
                    call.entered(ticket)
                    end_s = time.monotonic() + seconds
                    while time.monotonic() < end_s and not self._over.is_set():  # noqa: ASYNC110
                        await asyncio.sleep(0.05)
                    call.leaving(ticket)
            await asyncio.sleep(0.1)


if __name__ == "__main__":
    logging.basicConfig(level=logging.DEBUG, format="%(created).3f %(levelname)s %(message)s")
    logging.getLogger("clocks").info("the history's time is %.3f", time.monotonic())
    Program(*sys.argv[1:]).run()
