"""Starts and stops server processes, and reads their CPU time."""

import contextlib
import ctypes
import os
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from signal import SIGKILL

from ticketing.operate.local import cluster

HOST = "127.0.0.1"
PROJECT = Path(__file__).parents[2]
START_S = 60.0
_PR_SET_PDEATHSIG = 1
_libc = ctypes.CDLL(None, use_errno=True)


class ServerProcess:
    """A server process with its own log file. The kernel kills it if its parent dies."""

    def __init__(
        self,
        command: Sequence[str],
        log: Path,
        *,
        folder: Path | None = None,
        sources: Path = PROJECT,
    ) -> None:
        """`sources`: where it finds the project's modules."""
        self.log = log
        with log.open("ab") as output:
            self._process = subprocess.Popen(
                list(command),
                cwd=folder,
                env={**os.environ, "PYTHONPATH": str(sources)},
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                preexec_fn=die_with_parent,  # noqa: PLW1509 - no threads run here
            )

    @property
    def pid(self) -> int:
        return self._process.pid

    def signal(self, number: int) -> None:
        self._process.send_signal(number)

    def check(self) -> None:
        """Raise RuntimeError with the end of the log if the process has exited."""
        status = self._process.poll()
        if status is not None:
            words = self.log.read_text(errors="replace").splitlines()[-20:]
            raise RuntimeError("\n".join([f"{self._process.args!r} ended with status {status}:", *words]))

    def exited(self) -> bool:
        return self._process.poll() is not None

    def kill(self, number: int = SIGKILL) -> None:
        self._process.send_signal(number)
        self._process.wait()


def die_with_parent() -> None:
    _libc.prctl(_PR_SET_PDEATHSIG, SIGKILL)


def python_module(module: str, *words: str) -> list[str]:
    """A command that runs a module of ours with this interpreter."""
    return [sys.executable, "-m", module, *words]


def free_ports(count: int) -> list[int]:
    """Return unused loopback ports that no outgoing connection can take first."""
    return list(cluster.free_ports(count))


def port_answers(port: int, host: str = HOST) -> bool:
    with contextlib.suppress(OSError), socket.create_connection((host, port), timeout=1):
        return True
    return False


def wait_until(
    condition: Callable[[], bool], what: str, processes: Sequence[ServerProcess], within_s: float = START_S
) -> None:
    """Wait for `condition`. Raise an error on timeout or if a process exits."""
    deadline = time.monotonic() + within_s
    while not condition():
        for process in processes:
            process.check()
        if time.monotonic() > deadline:
            raise TimeoutError(f"{what}: not within {within_s:.0f} s; see {processes[0].log.parent}")
        time.sleep(0.02)


def cpu_clock(pid: int) -> int:
    """The clock of the CPU time of another process, for `time.clock_gettime_ns` (clock_getcpuclockid(3))."""
    return ~pid << 3 | 2


def cpu_ns(pids: Sequence[int]) -> int:
    """Return the total CPU time of these processes, including finished threads."""
    return sum(time.clock_gettime_ns(cpu_clock(pid)) for pid in pids)
