"""The interface of a measured system and its clients."""

import datetime
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from pathlib import Path
from typing import Any, ClassVar, Self

from benchmarks.systems.processes import HOST, PROJECT, ServerProcess
from ticketing.operate.config.directory.create import write_secret
from ticketing.operate.config.issuing import make_ca, make_node_certificate

LEASE_S = 30
LockFactory = Callable[[str], Any]
"""Returns a context manager that holds a key. It is asynchronous if the client is."""


class System:
    """Servers that run between entering and leaving the context."""

    name: ClassVar[str]
    """In results and on the command line."""
    title: ClassVar[str]
    """In tables."""
    storage: ClassVar[Path] = Path("/dev/shm")
    """Where the servers keep their files."""
    stop_signal: ClassVar[int] = signal.SIGKILL
    pooled_in_a_rush: ClassVar[bool] = True
    """In a rush, a worker's buyers share a pool of one lock call."""
    max_waiting: ClassVar[int] = 0
    """The limit of ticketing's lock calls in a fleet's rush. 0 sets none."""
    short_lease_s = 0
    """If set, the locks of an asynchronous client end this long after it falls silent."""
    ca: str
    """The certificate file that clients trust."""

    def __init__(
        self,
        hosts: Sequence[str] = (HOST,) * 3,
        prefix: Callable[[str], Sequence[str]] = lambda _host: (),
        options: Sequence[str] = (),
    ) -> None:
        """`hosts` has one address per server, and `prefix` gives the command prefix that runs a program there.

        `options` are further settings for the servers of etcd, ZooKeeper or Hazelcast.
        """
        self.hosts, self.options = hosts, options
        self._prefix = prefix
        self.processes: list[ServerProcess] = []

    def __enter__(self) -> Self:
        self.storage.mkdir(exist_ok=True)
        self.folder = Path(tempfile.mkdtemp(prefix="ticketing-bench-", dir=self.storage))
        try:
            self.start()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_error: object) -> None:
        for process in self.processes:
            process.kill(self.stop_signal)
        shutil.rmtree(self.folder)

    def run(self, *command: str, sources: Path = PROJECT) -> None:
        """Start a server on the next host."""
        number = len(self.processes)
        words = [*self._prefix(self.hosts[number]), *command]
        log = self.folder / f"{number}.log"
        self.processes.append(ServerProcess(words, log, folder=self.folder, sources=sources))

    def issue_certificate(self) -> tuple[str, str]:
        """Return a certificate file and a key file for all hosts, of the kind that `ticketing init` makes."""
        now = datetime.datetime.now(datetime.UTC)
        ca = make_ca("benchmark", now)
        server = make_node_certificate(ca, self.name, list(dict.fromkeys(self.hosts)), now)
        files = {"ca.pem": ca.certificate, "server.pem": server.certificate, "server.key": server.key}
        for name, content in files.items():
            write_secret(self.folder / name, content)
        self.ca, certificate, key = (str(self.folder / name) for name in files)
        return certificate, key

    def pids(self) -> list[int]:
        return [process.pid for process in self.processes]

    def start(self) -> None:
        """Start the servers, and wait until they serve."""
        raise NotImplementedError

    def leader(self) -> int | None:
        """Return the index of a replicated system's leader, if it has one."""
        raise NotImplementedError

    def blocking(self, client: str) -> AbstractContextManager[LockFactory]:
        """Connect the named client, for use by one thread."""
        raise NotImplementedError

    def asynchronous(self, client: str) -> AbstractAsyncContextManager[LockFactory]:
        """Connect the named client, for use by tasks."""
        raise NotImplementedError

    def for_a_rush(self) -> AbstractAsyncContextManager[LockFactory]:
        """Connect the client that suits a rush, for use by tasks."""
        return self.asynchronous("")

    def version(self) -> str:
        """Return a third-party system's server and client versions."""
        return ""


def first_line(*command: str) -> str:
    """Return the first line of a command's output."""
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout.splitlines()[0].strip()
