"""Find and signal the descendants of a process."""

from __future__ import annotations

import contextlib
import os
import signal
from collections.abc import Collection, Iterator


class ProcessTree:
    """The processes of a job: the descendants of `root`. Without /proc, only the first process or its group."""

    def __init__(self, root: int, first: int, *, own_group: bool) -> None:
        """`own_group` says whether the job's first process leads a process group."""
        self.root = root
        self.skip: Collection[int] = ()
        """Descendants of `root` that are not part of the job."""
        self.first = first
        self.first_exited = False
        self._own_group = own_group

    def pids(self) -> list[int]:
        """List the processes, including zombies."""
        return list(descendants(self.root, self.skip))

    def signal_first(self, *numbers: int) -> bool:
        """Signal the first process, or its group. Return False instead if its id may have been reused."""
        if self.first_exited and (has_proc() or not self._own_group):
            return False
        _send(-self.first if self._own_group else self.first, *numbers)
        return True

    def signal_all(self, number: int) -> None:
        """Send a signal once to each process, and continue stopped ones so that they can exit."""
        if number == signal.SIGKILL:
            self.signal_first(number)
            for pid in descendants(self.root, self.skip):
                _send(pid, number)
            return
        pids = self.pids()  # Listed first, so that the clean-up commands of a signal handler are spared.
        reached_first = self.signal_first(number, signal.SIGCONT)
        for pid in pids:
            with contextlib.suppress(ProcessLookupError, PermissionError):
                if not reached_first or (os.getpgid(pid) if self._own_group else pid) != self.first:
                    _send(pid, number, signal.SIGCONT)

    def group_remains(self) -> bool:
        """Return whether the job's own group has a member, on systems where orphans leave the tree."""
        if self._own_group and not has_proc():
            with contextlib.suppress(ProcessLookupError, PermissionError):  # macOS gives EPERM for zombies.
                os.killpg(self.first, 0)
                return True
        return False


def descendants(root: int, skip: Collection[int] = ()) -> Iterator[int]:
    """Yield a process's descendants, parents first, without the subtrees of `skip`. Zombies are included.

    Each is yielded as soon as it is read, so that the caller can kill a process that keeps forking and exiting.
    Without /proc there are none.
    """
    found = {root}
    unplaced: dict[
        int, list[int]
    ] = {}  # By parent. After the ids wrap around, a child can precede its parent.
    for pid, parent in _processes():
        if pid in skip:
            continue
        if parent not in found:
            unplaced.setdefault(parent, []).append(pid)
            continue
        ready = [pid]
        while ready:
            found.add(pid := ready.pop())
            yield pid
            ready += unplaced.pop(pid, ())


def has_proc() -> bool:
    """Return whether /proc lists our processes. That of another PID namespace would name the wrong ones."""
    try:
        return os.readlink("/proc/self") == str(os.getpid())  # noqa: PTH115
    except OSError:
        return False


def _send(pid: int, *numbers: int) -> None:
    with contextlib.suppress(ProcessLookupError, PermissionError):
        for number in numbers:
            os.kill(pid, number)


def _processes() -> Iterator[tuple[int, int]]:
    """Yield each process with its parent. This avoids pathlib, which would slow the guard's start."""
    if not has_proc():
        return
    with os.scandir("/proc") as entries:
        for entry in entries:
            if entry.name.isdigit():
                try:
                    with open(f"{entry.path}/stat", "rb", buffering=0) as file:  # noqa: PTH123
                        fields = file.read(512).rpartition(b")")[2].split()
                except OSError:
                    continue
                if fields:
                    yield int(entry.name), int(fields[1])
