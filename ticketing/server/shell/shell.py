"""The asyncio implementation of `ticketing.server.node.shell.Shell`, which documents the methods."""

import asyncio
import os
import threading
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from ticketing.common.clock import elapsed_ns
from ticketing.common.durable import write_atomically
from ticketing.common.units import MS, NEVER_NS
from ticketing.protocol.reports.diagnosis import clock_time
from ticketing.server.node.session import ClientSession
from ticketing.server.node.shell import Link, Shell
from ticketing.server.node.state_files import LEASES, LeaseBound
from ticketing.server.shell import state_dir
from ticketing.server.shell.clients import ClientConnection, ClientConnections
from ticketing.server.shell.disk import DiskWriter
from ticketing.server.shell.log import Log
from ticketing.server.shell.loop_stats import LongestIteration
from ticketing.server.shell.net.tls import TlsContexts
from ticketing.server.shell.node_api import NodeApi
from ticketing.server.shell.peers import PeerLinks
from ticketing.server.shell.saved_file import SavedFile
from ticketing.server.shell.settings import ShellLimits

DISK_CLOSE_S = 3.0
"""How long a stopping node waits for each of its last files. Without them, it cannot save its state."""
SAVE_S = 30.0
"""How long it then waits for its state to be saved, less what those files took beyond `DISK_CLOSE_S` in all.
The generated deployments allow 35 s beyond `stop_wait_s`.
"""
TIMER_MAX_MS = 60_000
"""Not every event loop supports unlimited timers, and an early tick is harmless."""


class Outcome(NamedTuple):
    """A node's exit status and reason."""

    status: int
    reason: str


class AsyncioShell:
    """Provides one node's timer, connections and disk. Call `attach` first."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        folder: Path,
        log: Log,
        *,
        clock: Callable[[], int] = elapsed_ns,
    ) -> None:
        self.elapsed_ns = clock
        self.loop = loop
        self.tls: TlsContexts | None = None
        """The contexts for new connections. A reload replaces them."""
        self.outcome: asyncio.Future[Outcome] = loop.create_future()
        self.clients: ClientConnections
        self.peers: PeerLinks
        self._node: NodeApi
        self._folder = folder
        self.leases = state_dir.LeaseFile(folder)
        self.moved_here = self.leases.may_run_elsewhere()
        """Whether the directory's last member ran on another host and may still run there."""
        self.saved = SavedFile(folder, self.leases)
        self._save: tuple[Callable[[], Iterator[bytes] | None], int] | None = None
        self._save_s = SAVE_S
        self._log = log
        self._disk = DiskWriter(loop, log)
        self.iterations = LongestIteration()
        self._flush_requested = False
        self._timer: asyncio.TimerHandle | None = None
        self._timer_ns = NEVER_NS
        self._stopped = False

    def attach(self, node: NodeApi, limits: ShellLimits, *, connections_max: int) -> None:
        """Connect the node to this shell."""
        self._node = node
        self.clients = ClientConnections(
            self.loop,
            node,
            limits,
            self._log,
            tls=lambda: None if self.tls is None else self.tls.client,
            connections_max=connections_max,
        )
        self.peers = PeerLinks(self.loop, node, limits, self._log, tls=lambda: self.tls)

    # --- clocks and randomness

    def wall_ns(self) -> int:  # noqa: D102
        return time.time_ns()

    def random_bytes(self, count: int) -> bytes:  # noqa: D102
        return os.urandom(count)

    # --- iterations and the timer

    def request_flush(self) -> None:
        """Schedule a flush after the callbacks for everything that the loop has already read."""
        if not self._flush_requested:
            self._flush_requested = True
            self.iterations.began()
            self.loop.call_soon(self._flush)

    def _flush(self) -> None:
        self._flush_requested = False
        if self._stopped:
            return
        self._node.flush()
        self._arm()
        self.iterations.ended()
        if self.peers.paused:
            self.peers.next_iteration()
        self.clients.read_budget.next_iteration()

    def _arm(self) -> None:
        due_ns = self._node.next_deadline_ns()
        # Every commit postpones the fallback deadline. Moving the timer is cheaper than being woken for nothing.
        if due_ns < self._timer_ns or (due_ns - self._timer_ns >= MS and self._timer is not None):
            if self._timer is not None:
                self._timer.cancel()
            # Round up to uvloop's resolution of 1 ms, or the timer would fire early and again.
            left_ms = min(max(0, -((self.elapsed_ns() - due_ns) // MS)), TIMER_MAX_MS)
            self._timer = self.loop.call_later(left_ms / 1_000, self._due)
            self._timer_ns = due_ns

    def _due(self) -> None:
        self._timer = None
        if self._node.next_deadline_ns() > self._timer_ns:
            # `_arm` ignores a postponement of less than 1 ms. Following it here is cheaper than an iteration.
            self._timer_ns = NEVER_NS
            self._arm()
            return
        # After a stall, the node must read its sockets before it checks timeouts. That takes two rounds of
        # callbacks, because on uvloop the first still runs before the next poll.
        self.loop.call_soon(self.loop.call_soon, self._tick)

    def _tick(self) -> None:
        self._timer_ns = NEVER_NS
        if self._stopped:
            return
        self._node.tick()
        if not self._flush_requested:
            self._arm()

    # --- client sessions (hot path)

    def write(self, session: ClientSession, data: bytes) -> None:  # noqa: D102
        io = session.io
        if io is None:
            io = self._adopt(session)
        io.write(data)

    def finish(self, session: ClientSession, last: bytes) -> None:  # noqa: D102
        io = session.io
        if io is None:
            io = self._adopt(session)
        io.finish(last)

    def refuse(self, session: ClientSession, last: bytes) -> None:  # noqa: D102
        session.io.refuse(last)

    def admitted(self, session: ClientSession) -> None:  # noqa: D102
        session.io.admit()

    def _adopt(self, session: ClientSession) -> ClientConnection:
        """Bind a new session to its connection. The node writes the banner before `session_opened` returns."""
        connection = self.clients.opening
        assert connection is not None, "session without a connection"
        session.io = connection
        return connection

    # --- peer links

    def dial(self, address: str, purpose: str) -> Link:  # noqa: D102
        return self.peers.dial(address, purpose)

    def send(self, link: Link, frame: bytes) -> None:  # noqa: D102
        self.peers.send(link, frame)

    def buffered(self, link: Link) -> int:  # noqa: D102
        return self.peers.buffered(link)

    def hang_up(self, link: Link) -> None:  # noqa: D102
        self.peers.hang_up(link)

    # --- disk and process

    def store(self, name: str, content: bytes, done: Callable[[], None]) -> None:  # noqa: D102
        self._write(name, partial(write_atomically, self._folder / name, content), done)

    def store_lease_bound(self, bound: LeaseBound, done: Callable[[], None], *, final: bool = False) -> None:  # noqa: D102
        now_ns, self.moved_here = self.elapsed_ns(), False
        write = partial(self.leases.write, bound, now_ns, final=final, on_copied=self._disk.file_synced)
        self._write(LEASES, write, done)
        if not final:
            # This finds a full disk before a restart does. It follows the write, so that no grant waits for it.
            self._disk.check_space(self._folder, state_dir.space_fault)

    def remove(self, name: str) -> None:  # noqa: D102
        self._write(name, partial(state_dir.remove, self._folder, name), lambda: None)

    def _write(self, name: str, run: Callable[[], None], done: Callable[[], None]) -> None:
        self._disk.submit(self._folder / name, run, lambda: None if self._stopped else done())

    def disk_fault(self) -> str:  # noqa: D102
        return self._disk.fault

    def save_at_exit(self, parts: Callable[[], Iterator[bytes] | None], until_ms: int) -> None:  # noqa: D102
        self._save = parts, until_ms

    def stop(self, status: int, reason: str) -> None:  # noqa: D102
        if self._stopped:
            return
        self._detach()
        if not self.outcome.done():
            self.outcome.set_result(Outcome(status, reason))

    def _detach(self) -> None:
        self._stopped = True
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def log(self, level: str, event: str, **fields: object) -> None:  # noqa: D102
        self._log(level, event, **fields)

    async def close(self, within_s: float) -> None:
        """Allow `within_s` seconds for pending output, then close all connections and finish disk writes."""
        self._detach()
        self.clients.close_listener()
        self.peers.close_listener()
        self.clients.finish_all()
        self.peers.hang_up_all()
        until = self.loop.time() + within_s
        while (len(self.clients) or len(self.peers)) and self.loop.time() < until:  # noqa: ASYNC110
            await asyncio.sleep(0.005)
        self.clients.abort_all()
        self.peers.abort_all()
        while (len(self.clients) or len(self.peers)) and self.loop.time() < until + 1:  # noqa: ASYNC110
            await asyncio.sleep(0)
        total_s, began_s = DISK_CLOSE_S + SAVE_S, self.loop.time()
        written = await self._disk.close(DISK_CLOSE_S, total_s)
        self._save_s = min(SAVE_S, total_s - (self.loop.time() - began_s))
        if not written and self._save is not None:
            self._save = None
            self._log_not_saved(self._disk.fault or "the disk does not respond")

    async def save(self) -> None:
        """Save the node's state if it has asked for that. Nothing may call the node from now on."""
        save, self._save = self._save, None
        if save is None or (parts := save[0]()) is None:
            return
        began_ns, failure = self.elapsed_ns(), [f"writing {self.saved.path} did not finish in {SAVE_S:g} s"]

        def write() -> None:
            try:
                self.saved.write(parts, save[1])
                failure.clear()
            except OSError as error:
                failure[0] = f"cannot write {self.saved.path}: {error.strerror or error}"

        # A daemon, because the process must be able to exit while the write hangs.
        thread = threading.Thread(target=write, name="save", daemon=True)
        thread.start()
        await asyncio.to_thread(thread.join, self._save_s)
        if failure:
            self._log_not_saved(failure[0])
        else:
            message = f"Saved the state. It expires at {clock_time(save[1])}."
            self._log("info", "state saved", message=message, ms=(self.elapsed_ns() - began_ns) // MS)

    def _log_not_saved(self, reason: str) -> None:
        message = "Cannot save the state, so the next process joins as a new member. Check the disk."
        self._log("error", "state not saved", message=message, reason=reason)


if TYPE_CHECKING:

    def _is_shell(shell: AsyncioShell) -> Shell:
        return shell
