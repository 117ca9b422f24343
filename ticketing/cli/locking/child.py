"""Start a command without a shell, signal it and its descendants, and wait for it."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import subprocess
import threading
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import NamedTuple

from ticketing.cli.locking.lease_watch import Job
from ticketing.cli.process_control import adopt_orphans, die_with_parent


class Child:
    """A running command. It inherits the standard streams and every other inherited descriptor.

    Without a terminal it leads its own process group, and signals go to that group. On a terminal it stays in our
    group, so that it can read input and receive Ctrl-C and Ctrl-Z. Its processes are then found through /proc.
    """

    def __init__(
        self, job: Job, environment: Mapping[str, str], *, own_group: bool, mask: Iterable[int]
    ) -> None:
        """Start the command with the signal mask `mask`, or raise `OSError`."""
        bind_to_parent = die_with_parent()
        if not own_group:
            adopt_orphans()

        def prepare() -> None:
            if not job.warn_only:
                bind_to_parent()
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)

        self._process = subprocess.Popen(  # noqa: S603
            job.command,
            env=environment,
            close_fds=False,
            process_group=0 if own_group else None,
            preexec_fn=prepare,  # noqa: PLW1509 - it only makes system calls
        )
        self.own_group = own_group
        self.pid = self._process.pid
        self.exited: asyncio.Future[int] = asyncio.get_running_loop().create_future()
        """The exit code as a shell reports it: 128 + n after signal n."""
        threading.Thread(target=self._wait, args=(asyncio.get_running_loop(),), daemon=True).start()

    def send(self, number: int) -> None:
        """Forward a signal to the command's own group, or to the command if it has none."""
        with contextlib.suppress(ProcessLookupError, PermissionError):
            if self.own_group:
                os.killpg(self.pid, number)
            elif not self.exited.done():
                os.kill(self.pid, number)

    def send_to_all(self, number: int) -> None:
        """Signal the command and its descendants, and continue stopped ones so that they can exit."""
        if self.own_group:
            self.send(number)
            self.send(signal.SIGCONT)
            return
        # Without /proc no descendant is visible, but the command itself must always get the signal.
        running = [] if self.exited.done() else [self.pid]
        for pid in dict.fromkeys(running + descendants(os.getpid())):
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.kill(pid, number)
                os.kill(pid, signal.SIGCONT)

    def any_running(self) -> bool:
        """Return whether the command or one of its descendants is still running."""
        if not self.exited.done():
            return True
        if not self.own_group:
            return bool(descendants(os.getpid()))
        try:
            os.killpg(self.pid, 0)
        except ProcessLookupError:
            return False
        except PermissionError:
            return True
        # Zombies count as group members, and a container's first process often does not reap them.
        rows = _processes()
        return not rows or any(row.group == self.pid for row in rows)

    def _wait(self, loop: asyncio.AbstractEventLoop) -> None:
        status = self._process.wait()
        code = 128 - status if status < 0 else status
        with contextlib.suppress(RuntimeError):  # The loop is already closed.
            loop.call_soon_threadsafe(self.exited.set_result, code)


class _Process(NamedTuple):
    pid: int
    parent: int
    group: int


def _processes() -> list[_Process]:
    """List the live processes. The list is empty on systems without /proc."""
    found = []
    for entry in Path("/proc").glob("[0-9]*/stat"):
        try:
            text = entry.read_text(errors="replace")
        except OSError:
            continue
        state, parent, group = text.rpartition(")")[2].split()[:3]
        if state not in "ZX":
            found.append(_Process(int(entry.parent.name), int(parent), int(group)))
    return sorted(found)


def descendants(pid: int) -> list[int]:
    """List the live descendants of a process, parents first."""
    children: dict[int, list[int]] = {}
    for row in _processes():
        children.setdefault(row.parent, []).append(row.pid)
    found: list[int] = []
    level = [pid]
    while level:
        level = [child for parent in level for child in children.get(parent, [])]
        found += level
    return found
