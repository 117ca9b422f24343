"""A lock workload that prints one JSON line per event: `python -m tests.operations.load_job CLIENT_TOML`.

Workers contend for two keys while other locks are held throughout. SIGHUP reloads the configuration, as a
redeployed application would. SIGTERM releases all locks and exits.
"""

from __future__ import annotations

import asyncio
import json
import signal
import sys
import time
from pathlib import Path

from ticketing.client import Ticket, TicketBroker, TicketError
from ticketing.inputs.client_file import read_client_file

WORKERS = 4
KEYS = ("stock/1", "stock/2")
HELD = 10
HELD_LEASE_S = 240.0
LEASE_S = 5.0
PAUSE_S = 0.02


class Job:
    """The workers and their current broker."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self._broker = self._open()
        self._stopping = asyncio.Event()

    def _open(self) -> TicketBroker:
        access = read_client_file(self._file)
        return TicketBroker(list(access.addrs), token=access.token or "", tls=access.tls, name="load")

    def emit(self, what: str, **fields: object) -> None:
        print(json.dumps({"what": what, "at": time.monotonic(), **fields}), flush=True)

    async def run(self) -> None:
        loop = asyncio.get_running_loop()
        loop.add_signal_handler(signal.SIGTERM, self._stopping.set)
        reopened: list[asyncio.Task[None]] = []
        loop.add_signal_handler(signal.SIGHUP, lambda: reopened.append(loop.create_task(self._reopen())))
        await self._broker.wait_ready(60)
        held = [await self._broker.acquire(f"held/{n}", 10, HELD_LEASE_S, 0) for n in range(HELD)]
        for ticket in held:
            self.emit("held", key=ticket.key, token=ticket.token)
        workers = [asyncio.create_task(self._work(number)) for number in range(WORKERS)]
        await self._stopping.wait()
        await asyncio.gather(*workers)
        for ticket in held:
            await self._release(ticket)
        await self._broker.aclose()
        self.emit("ended")

    async def _reopen(self) -> None:
        fresh = self._open()
        if not await fresh.wait_ready(20):
            self.emit("not reopened")
        self._broker = fresh  # The old broker stays open for its tickets.
        self.emit("reopened")

    async def _release(self, ticket: Ticket) -> None:
        left_s = ticket.conservative_remaining()
        held = await self._broker.release(ticket.key, ticket.token)
        self.emit("released", key=ticket.key, token=ticket.token, held=held, left_s=left_s)
        ticket.close()

    async def _work(self, number: int) -> None:
        key = KEYS[number % len(KEYS)]
        while not self._stopping.is_set():
            requested = time.monotonic()
            try:
                ticket = await self._broker.acquire(key, 10, LEASE_S, 0.5)
            except TicketError as error:
                self.emit("not acquired", key=key, requested=requested, kind=str(error.kind))
                await asyncio.sleep(0.2)
                continue
            granted = time.monotonic()
            await asyncio.sleep(PAUSE_S)
            left_s = ticket.conservative_remaining()
            released = time.monotonic()
            held: bool | None
            try:
                held = await ticket.release()
            except TicketError:
                held = None
            self.emit(
                "cycle",
                key=key,
                token=ticket.token,
                requested=requested,
                granted=granted,
                released=released,
                left_s=left_s,
                lost=bool(ticket.lost),
                held=held,
            )
            await asyncio.sleep(PAUSE_S)


if __name__ == "__main__":
    asyncio.run(Job(Path(sys.argv[1])).run())
