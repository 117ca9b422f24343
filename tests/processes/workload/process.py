"""Runs the workload as a process on one machine of a test network. Each restart gets a new name and history file."""

import signal
import subprocess
import sys
import time
from pathlib import Path

from tests.support.cluster import PROJECT, environment
from tests.support.namespaces import Network
from tests.support.supervised import Supervised, start


class Client(Supervised):
    """The workload process of one client machine."""

    def __init__(
        self, name: str, folder: Path, network: Network, client_file: Path, dsn: str = "", seed: int = 0
    ) -> None:
        super().__init__()
        self.name = name
        self.network = network
        self.address = network.address(name)
        self.files: list[Path] = []
        self.errors: list[str] = []
        self._folder = folder
        self._client_file = client_file
        self._dsn = dsn
        self._seed = seed
        self._killed = False

    @property
    def _errors(self) -> Path:
        return self._folder / f"{self.name}.err"

    def start(self) -> None:
        """Start a new process."""
        assert not self.running
        process_name = f"{self.name}-{len(self.files) + 1}"
        history = self._folder / f"{process_name}.jsonl"
        history.touch()
        self.files.append(history)
        self._killed = self.paused = False
        self.wanted = True
        words = [
            process_name,
            str(self._client_file),
            str(history),
            f"{self._seed}/{process_name}",
            self._dsn,
        ]
        with self._errors.open("ab") as errors:
            command = [
                *self.network.prefix(self.name),
                sys.executable,
                "-m",
                "tests.processes.workload",
                *words,
            ]
            self._process = start(
                command, folder=PROJECT, environment=environment(), output=errors, errors=errors
            )

    def supervise(self) -> None:
        """Record an unexpected exit and restart the process."""
        if (
            self.wanted
            and not self._killed
            and self._process is not None
            and self._process.poll() is not None
        ):
            stderr = self._errors.read_text(errors="replace")[-2000:]
            self.errors.append(
                f"{self.name} exited unexpectedly with status {self._process.returncode}:\n{stderr}"
            )
            self.start()

    def kill(self) -> None:
        if self.running:
            assert self._process is not None
            self._killed = True
            self._process.kill()
            self._process.wait(10)

    def tell_to_reopen(self) -> None:
        """Ask the process to read its client file again."""
        assert self._process is not None
        self._process.send_signal(signal.SIGHUP)

    def tell_to_finish(self) -> None:
        """Ask the process to release its locks and exit."""
        self.wanted = False
        if self.running:
            assert self._process is not None
            self._process.send_signal(signal.SIGTERM)

    def finished(self, deadline: float) -> None:
        """Record an error unless the process exits cleanly by the deadline."""
        if self._process is None or self._killed:
            return
        try:
            status = self._process.wait(max(0.1, deadline - time.monotonic()))
        except subprocess.TimeoutExpired:
            self.errors.append(f"{self.name} did not end")
            return
        if status:
            stderr = self._errors.read_text(errors="replace")[-2000:]
            self.errors.append(f"{self.name} ended with status {status}:\n{stderr}")
