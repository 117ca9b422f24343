"""Run the history's disk work on a thread of its own, so that it delays neither the event loop nor the state files."""

from __future__ import annotations

import asyncio
import contextlib
import queue
import threading
from collections.abc import Callable
from concurrent.futures import Future
from pathlib import Path
from time import time_ns
from typing import Any, TypeVar

from ticketing.node.admin.history import Search, Stored
from ticketing.raft.types import MIB
from ticketing.server.history.store import HistoryError, HistoryStore
from ticketing.server.log import Log
from ticketing.server.node_api import NodeApi
from ticketing.server.settings import HistorySettings
from ticketing.units import MS

WRITE_S = 1.0
JOBS_MAX = 32
"""Behind a slow disk, further batches are dropped and become a gap."""
SEARCHES_MAX = 8
ANSWER_S = 12.0
CLOSE_S = 1.0
SAVED_LOG_BYTES = 32 * MIB
SAVED_LOCK_BYTES = 512
"""Generous estimates of the saved state, which has the first claim on the disk."""

T = TypeVar("T")


class HistoryWorker:
    """Moves the node's batches to the store, and runs searches behind them."""

    def __init__(self, node: NodeApi, state_dir: Path, settings: HistorySettings, log: Log) -> None:
        """Call this before the node starts. It does not touch the disk."""
        self.enabled = settings.enabled
        self._node = node
        self._log = log
        self._store = HistoryStore(state_dir, settings)
        self._jobs: queue.SimpleQueue[tuple[Callable[[], Any], Future[Any]] | None] = queue.SimpleQueue()
        self._searches = asyncio.Semaphore(SEARCHES_MAX)
        self._running = False
        self._logged: str | None = None
        if self.enabled:
            node.history.record()

    async def run(self) -> None:
        """Write batches until cancelled. If the history is turned off, delete it instead."""
        # A daemon, because the process must be able to exit while the disk hangs.
        threading.Thread(target=self._work, name="history", daemon=True).start()
        self._running = True
        if not self.enabled:
            try:
                await asyncio.wrap_future(self._submit(self._store.erase))
            except OSError as error:
                self._report(f"cannot delete {self._store.path}: {error.strerror}")
        while self.enabled:
            await asyncio.sleep(WRITE_S)
            self._report(self._store.fault if self._jobs.qsize() < JOBS_MAX else self._too_slow)
            self._flush()

    async def search(self, search: Search) -> Stored:
        """Search everything that has happened so far. Raises `HistoryError`."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(ANSWER_S), self._searches:
                if self._flush():
                    return await asyncio.wrap_future(
                        self._submit(lambda: self._store.search(search, time_ns() // MS))
                    )
        raise HistoryError(self._too_slow)

    async def close(self, *, saving: bool) -> None:
        """Write the rest, for at most `CLOSE_S` seconds. With `saving`, leave room for the saved state."""
        if not self._running:
            return
        self._running, needed_bytes = False, 0
        if self.enabled:
            self._flush()
            if saving:
                needed_bytes = SAVED_LOG_BYTES + SAVED_LOCK_BYTES * self._node.history.held
        self._submit(self._store.close)
        erased = self._submit(lambda: self._store.make_room(needed_bytes))
        self._jobs.put(None)
        with contextlib.suppress(TimeoutError):
            if await asyncio.wait_for(asyncio.wrap_future(erased), CLOSE_S):
                self._report("the node deleted it, because the disk had no room for the saved state")

    @property
    def _too_slow(self) -> str:
        return f"{self._store.path}: the disk is too slow, or too many searches are running"

    def _flush(self) -> bool:
        batches = self._node.history.take()
        if self._jobs.qsize() >= JOBS_MAX:
            return False
        self._submit(lambda: self._store.write(batches, time_ns() // MS))
        return True

    def _submit(self, job: Callable[[], T]) -> Future[T]:
        future: Future[T] = Future()
        self._jobs.put((job, future))
        return future

    def _work(self) -> None:
        for job, future in iter(self._jobs.get, None):
            if future.set_running_or_notify_cancel():
                try:
                    future.set_result(job())
                except (HistoryError, OSError) as error:
                    future.set_exception(error)

    def _report(self, fault: str | None) -> None:
        if fault and fault != self._logged:
            message = "Cannot keep the history of locks. Locks are not affected. Check the disk."
            self._log("warning", "history failed", message=message, reason=fault)
        elif self._logged and not fault:
            self._log("info", "history recovered", message="This node records the history of locks again.")
        self._logged = fault
