"""The base class for third-party systems, whose clients run in a separate environment."""

from __future__ import annotations

import subprocess
import tempfile
from collections.abc import Callable, Sequence
from pathlib import Path

from benchmarks.support.peers import PYTHON
from benchmarks.systems.processes import HOST, ServerProcess, memory_folder
from benchmarks.systems.system import System


class ThirdPartySystem(System):
    """Third-party servers. Their files are in memory unless `on_disk` is set."""

    on_disk = False

    def __init__(
        self, hosts: Sequence[str] = (HOST,) * 3, before: Callable[[str], Sequence[str]] = lambda _host: ()
    ) -> None:
        """`hosts` has one address per server, and `before` gives the command prefix for each."""
        self.hosts = hosts
        self._before = before
        self.processes: list[ServerProcess] = []
        self._folder = (
            tempfile.TemporaryDirectory(prefix="ticketing-bench-") if self.on_disk else memory_folder()
        )

    @property
    def folder(self) -> Path:
        return Path(self._folder.name)

    def run(self, *command: str) -> ServerProcess:
        """Start a server on the next host."""
        log = self.folder / f"{len(self.processes)}.log"
        prefix = self._before(self.hosts[len(self.processes)])
        process = ServerProcess([*prefix, *command], log, folder=self.folder)
        self.processes.append(process)
        return process

    def __exit__(self, *_error: object) -> None:
        for process in self.processes:
            process.kill()
        self._folder.cleanup()

    def pids(self) -> list[int]:
        return [process.pid for process in self.processes]

    def interpreter(self) -> str:
        return str(PYTHON)


def first_line(command: Sequence[str]) -> str:
    """Return the first line of a command's output."""
    done = subprocess.run(list(command), capture_output=True, text=True, check=True)
    return (done.stdout or done.stderr).splitlines()[0].strip()
