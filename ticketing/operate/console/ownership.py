"""Tell whether this command has its terminal to itself. Only then may it erase its progress lines.

Being in the foreground proves nothing: a script's `&`, `make -j` and a pipeline put several writers there. So the
command must be the only process of the terminal, except for the shells that have handed it over and now wait.
`--watch` asks for the whole screen, so the foreground is enough for it.
"""

import contextlib
import os
import signal
import subprocess
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import TextIO

_PS_WAIT_S = 2


class Ownership:
    """Follows one terminal. `watch_ownership` creates it."""

    def __init__(self, stream: TextIO) -> None:
        self._stream = stream
        self._suspending = False
        self._checked: tuple[int, bool] | None = None
        """The value of `suspensions` at the last look at the terminal's processes, and whether we were alone."""
        self.suspensions = 0
        """Grows whenever the command was stopped. The shell has then written below our last line."""

    def is_foreground(self) -> bool:
        """Return whether this command's job has the terminal now. Other processes of that job may write to it too."""
        try:
            return not self._suspending and os.tcgetpgrp(self._stream.fileno()) == os.getpgrp()
        except OSError, ValueError:  # It is not our controlling terminal, or has hung up.
            return False

    def is_exclusive(self) -> bool:
        """Return whether no other process can write to the terminal now. In doubt, return False."""
        suspensions = self.suspensions
        try:
            terminal = self._stream.fileno()
            if self._suspending or os.tcgetpgrp(terminal) != os.getpid():
                return False
            # Nobody is left to start another process while we are alone, so one look holds until the next Ctrl-Z.
            if self._checked is None or self._checked[0] != suspensions:
                self._checked = suspensions, _has_only_our_ancestors(terminal)
        except OSError, ValueError:  # It is not our controlling terminal, or has hung up.
            return False
        return self._checked[1]

    def note_resumption(self, *_signal: object) -> None:
        """Handle SIGCONT."""
        self.suspensions += 1

    def suspend(self, *_signal: object) -> None:
        """Handle SIGTSTP. SIGCONT would come too late, because another thread could draw before its handler runs."""
        self._suspending = True
        signal.signal(signal.SIGTSTP, signal.SIG_DFL)
        signal.raise_signal(signal.SIGTSTP)
        signal.signal(signal.SIGTSTP, self.suspend)
        self.suspensions += 1
        self._suspending = False


@contextlib.contextmanager
def watch_ownership(stream: TextIO) -> Iterator[Ownership]:
    """Follow the terminal of `stream` inside this block. Enter it before the command starts processes of its own."""
    ownership = Ownership(stream)
    with contextlib.ExitStack() as handlers:
        if threading.current_thread() is threading.main_thread():
            before = signal.signal(signal.SIGCONT, ownership.note_resumption)
            handlers.callback(signal.signal, signal.SIGCONT, before)
            if os.getpgrp() == os.getpid() and signal.getsignal(signal.SIGTSTP) is signal.SIG_DFL:
                signal.signal(signal.SIGTSTP, ownership.suspend)
                handlers.callback(signal.signal, signal.SIGTSTP, signal.SIG_DFL)
        ownership.is_exclusive()
        yield ownership


def _has_only_our_ancestors(terminal: int) -> bool:
    parents = parents_from_proc() or parents_from_ps(terminal)
    pid = os.getpid()
    if pid not in parents:
        return False
    while pid in parents:
        pid = parents.pop(pid)
    return not parents


def parents_from_proc() -> dict[int, int]:
    """Map each live process of our controlling terminal to its parent. Return nothing without Linux's /proc."""
    own = _stat_fields(Path("/proc/self"))
    if not own:
        return {}
    parents = {}
    for process in Path("/proc").glob("[0-9]*"):
        if fields := _stat_fields(process):
            state, parent, _group, _session, terminal = fields
            if terminal == own[-1] and state != b"Z":
                parents[int(process.name)] = int(parent)
    return parents


def _stat_fields(process: Path) -> list[bytes]:
    try:
        return (process / "stat").read_bytes().rpartition(b")")[2].split()[:5]
    except OSError:
        return []


def parents_from_ps(terminal: int) -> dict[int, int]:
    """Map each process of a terminal to its parent, on macOS. Return nothing if `ps` fails."""
    try:
        command = ["ps", "-t", os.ttyname(terminal).removeprefix("/dev/"), "-o", "pid=", "-o", "ppid="]
        # In a session of its own, `ps` does not list itself.
        listing = subprocess.run(  # noqa: S603 - a fixed program, and no shell
            command, capture_output=True, check=True, timeout=_PS_WAIT_S, start_new_session=True
        )
        return {int(pid): int(parent) for pid, parent in map(bytes.split, listing.stdout.splitlines())}
    except OSError, ValueError, subprocess.SubprocessError:
        return {}
