"""Run a node's writes to `state/` on one thread, in order, so that a failed or hung disk cannot stall the node."""

import asyncio
import contextlib
import queue
import threading
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from ticketing.server.shell.log import Log

RETRY_S = 1.0
HUNG_CHECKS = 4
CHECK_S = 0.5
"""A write hangs after `HUNG_CHECKS` checks. Counting checks keeps a paused process from blaming its disk."""
SPACE_AGAIN_S = 2.0


class _Write(NamedTuple):
    path: Path
    run: Callable[[], None]
    done: Callable[[], None]


class DiskWriter:
    """Repeats a failed write until it succeeds. Later writes wait, and each caller has only a few outstanding.

    The time limits apply to one file, which takes at most two fsyncs. A write of two files calls `file_synced`
    after the first.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, log: Log) -> None:
        self._loop = loop
        self._log = log
        self._queue: queue.SimpleQueue[_Write | None] = queue.SimpleQueue()
        self._pending: list[Path] = []
        self._closing = threading.Event()
        self._check: asyncio.TimerHandle | None = None
        self._space_check: asyncio.TimerHandle | None = None
        self._progress = asyncio.Event()
        self._gave_up = False
        # A daemon, because the process must be able to exit while a write hangs.
        self._thread = threading.Thread(target=self._run, name="disk", daemon=True)
        self._space_fault = ""
        self._write_fault = ""
        """Why the oldest write has not finished, or ""."""

    @property
    def fault(self) -> str:
        """Why a write fails or hangs, or why the next new file would not fit, or ""."""
        return self._write_fault or self._space_fault

    def check_space(self, folder: Path, find_fault: Callable[[Path], str]) -> None:
        """Call `find_fault` after the pending writes, and again for as long as it returns a fault.

        A node outside a domain writes nothing, so no later write would show that the operator has freed the disk.
        """
        found: list[str] = []

        def checked() -> None:
            self._set_faults(self._write_fault, found[0])
            if self._space_check is not None:
                self._space_check.cancel()
            if found[0]:
                self._space_check = self._loop.call_later(SPACE_AGAIN_S, self.check_space, folder, find_fault)

        if not self._closing.is_set():
            self.submit(folder, lambda: found.append(find_fault(folder)), checked)

    def submit(self, path: Path, run: Callable[[], None], done: Callable[[], None]) -> None:
        """Call `run` on the thread, and `done` on the event loop once `run` has not raised `OSError`."""
        if self._thread.ident is None:
            self._thread.start()
        self._pending.append(path)
        if len(self._pending) == 1:
            self._watch(HUNG_CHECKS)
        self._queue.put(_Write(path, run, done))

    def file_synced(self) -> None:
        """Give the running write a new time limit for its next file. Call this from `run`."""
        self._on_loop(self._advanced)

    async def close(self, file_s: float, total_s: float) -> bool:
        """Try each remaining write once, and return whether all have finished.

        The wait ends when one file takes `file_s` seconds, or all of them `total_s`.
        """
        self._closing.set()
        self._queue.put(None)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(total_s):
                while self._pending and not self._gave_up:
                    self._progress.clear()
                    await asyncio.wait_for(self._progress.wait(), file_s)
        for timer in (self._check, self._space_check):
            if timer is not None:
                timer.cancel()
        return not self._pending

    def _run(self) -> None:
        while write := self._queue.get():
            while True:
                try:
                    write.run()
                except OSError as error:
                    self._on_loop(self._failed, f"cannot write {write.path}: {error.strerror or error}")
                    if self._closing.is_set():
                        self._on_loop(self._give_up)  # A later write may depend on this one.
                        return
                    self._closing.wait(RETRY_S)
                else:
                    self._on_loop(self._finished, write.done)
                    break

    def _on_loop(self, function: Callable[..., None], *arguments: object) -> None:
        with contextlib.suppress(RuntimeError):  # A hung write can outlast the event loop.
            self._loop.call_soon_threadsafe(function, *arguments)

    def _give_up(self) -> None:
        self._gave_up = True
        self._progress.set()

    def _advanced(self) -> None:
        """Start the time limits again, because the disk has finished a file."""
        self._progress.set()
        if self._check is not None:
            self._check.cancel()
        if self._pending and not self._closing.is_set():
            self._watch(HUNG_CHECKS)

    def _watch(self, checks_left: int) -> None:
        if checks_left:
            self._check = self._loop.call_later(CHECK_S, self._watch, checks_left - 1)
        elif not self._write_fault:
            self._failed(f"writing {self._pending[0]} takes more than {HUNG_CHECKS * CHECK_S:g} s")

    def _failed(self, fault: str) -> None:
        self._set_faults(fault, self._space_fault)

    def _set_faults(self, write_fault: str, space_fault: str) -> None:
        before, self._write_fault, self._space_fault = self.fault, write_fault, space_fault
        if self.fault and self.fault != before:
            message = (
                "This node cannot write its state directory. It keeps running and retries. Check the disk."
            )
            self._log("error", "disk failed", message=message, reason=self.fault)
        elif before and not self.fault:
            self._log("info", "disk recovered", message="This node can write its state directory again.")

    def _finished(self, done: Callable[[], None]) -> None:
        del self._pending[0]
        self._advanced()
        self._set_faults("", self._space_fault)
        done()
