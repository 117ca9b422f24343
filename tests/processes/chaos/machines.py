"""Node hosts, each with a folder, an adjustable clock, resource limits and a supervised node process.

Only processes started here are signalled. The kernel kills them if the run itself is killed.
"""

import contextlib
import resource
import shutil
import time
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from tests.support.cluster import COMMAND, environment
from tests.support.faked_clock import faked_wall_clock, forget_faked_clock
from tests.support.namespaces import Network
from tests.support.needs import faketime_library
from tests.support.supervised import Supervised, start

REMOVED = 12
"""The exit status of a replaced process, which must not be restarted."""
WRONG_CONFIGURATION = 2
RESTART_AFTER_S = 0.5


class ProcessExit(NamedTuple):
    """The exit of a node process."""

    machine: str
    pid: int
    status: int
    """Negative: the signal."""
    cause: str
    """The injected faults that explain the exit; empty if it was unexpected."""
    at: float


class Machine(Supervised):
    """One host. `node_name` is None for a spare host."""

    def __init__(self, name: str, folder: Path, network: Network) -> None:
        super().__init__()
        self.name = name
        self.folder = folder
        self.network = network
        self.address = network.address(name)
        self.node_name: str | None = None
        self.causes: list[str] = []
        """Injected faults that may make the current process exit."""
        self.offset_s = 0.0
        """The injected wall-clock offset."""
        self.clock_set_at = 0.0
        self.rate = 1.0
        """The rate of all clocks of the current process."""
        self._limits: dict[int, tuple[int, int]] = {}
        """The original resource limits."""
        self.limited = False
        """A resource limit is being injected."""
        self.starts = 0
        self._ended_at: float | None = None
        self._clock = folder / "clock"
        folder.mkdir(parents=True)
        self.set_clock(0.0)

    def __repr__(self) -> str:
        return f"{self.name} ({self.node_name or 'spare'})"

    @property
    def log(self) -> Path:
        return self.folder / "node.log"

    @property
    def home(self) -> Path:
        """The folder of the node."""
        assert self.node_name is not None
        return self.folder / self.node_name

    @property
    def pid(self) -> int:
        assert self._process is not None
        return self._process.pid

    def receive(self, node_name: str, source: Path) -> None:
        """Replace this host's node folder with a copy of `source`."""
        assert not self.running
        if self.node_name is not None:
            shutil.rmtree(self.home)
        self.node_name = node_name
        shutil.copytree(source, self.home)

    def give_up(self) -> None:
        """Turn this host into a spare."""
        assert not self.running
        self.wanted = False
        if self.node_name is not None:
            shutil.rmtree(self.home)
        self.node_name = None

    # --- the service

    def start(self, rate: float = 1.0) -> None:
        """Start the node with all its clocks running at `rate`."""
        assert not self.running, f"{self} runs already"
        self.wanted = True
        self.paused = self.limited = False
        self._limits.clear()
        self.causes = []
        self.rate = rate
        if rate == 1.0:
            clocks = faked_wall_clock(self._clock)
        else:
            clocks = {"LD_PRELOAD": faketime_library(), "FAKETIME": f"+0 x{rate}"}
        with self.log.open("ab") as log:
            words = [*self.network.prefix(self.name), *COMMAND, "node", "start", "--config", str(self.home)]
            self._process = start(
                words, folder=self.home, environment=environment(**clocks), output=log, errors=log
            )
        self.starts += 1
        self._ended_at = None

    def supervise(self, now: float) -> ProcessExit | None:
        """Report an exit once, and restart the process after a short delay."""
        if self._process is None or self._process.poll() is None:
            return None
        if self._ended_at is None:
            self._ended_at = now
            forget_faked_clock(self._process.pid)
            status = self._process.returncode
            ending = ProcessExit(self.name, self._process.pid, status, ", ".join(self.causes), now)
            if status in (REMOVED, WRONG_CONFIGURATION):
                self.wanted = False
            return ending
        if self.wanted and now > self._ended_at + RESTART_AFTER_S:
            self.start()
        return None

    @contextlib.contextmanager
    def may_end(self, cause: str) -> Iterator[None]:
        """Accept `cause` as the explanation of an exit within the block."""
        self.causes.append(cause)
        try:
            yield
        finally:
            # A restarted process never had the cause, and an exited one needs it until `supervise` reports it.
            if self.running and cause in self.causes:
                self.causes.remove(cause)

    def kill(self, cause: str = "killed") -> None:
        """Send SIGKILL and wait for the exit."""
        if self.running:
            assert self._process is not None
            self.causes.append(cause)
            self._process.kill()
            self._process.wait(10)

    def signal(self, number: int, cause: str) -> None:
        if self.running:
            assert self._process is not None
            self.causes.append(cause)
            self._process.send_signal(number)

    def end(self) -> None:
        super().end()
        if self._process is not None:
            forget_faked_clock(self._process.pid)

    # --- clocks and limits

    def set_clock(self, offset_s: float) -> None:
        """Offset the wall clock. The process notices within two seconds."""
        self.offset_s = offset_s
        self.clock_set_at = time.monotonic()
        # Replace the file atomically, because a partial one would read as a different offset.
        draft = self._clock.with_suffix(".new")
        draft.write_text(f"{offset_s:+.3f}s\n")
        draft.rename(self._clock)

    def limit_files(self, headroom: int) -> None:
        """Allow the process only `headroom` more open files."""
        open_now = len(list(Path(f"/proc/{self.pid}/fd").iterdir()))
        self._limit(resource.RLIMIT_NOFILE, open_now + headroom)

    def limit_memory(self, headroom: int) -> None:
        """Allow the process only `headroom` more bytes of address space."""
        pages = int(Path(f"/proc/{self.pid}/statm").read_text().split()[0])
        self._limit(resource.RLIMIT_AS, pages * resource.getpagesize() + headroom)

    def lift_limits(self) -> None:
        """Restore the limits, if the same process is still running."""
        if self.limited and self.running:
            for what, former in self._limits.items():
                with contextlib.suppress(ProcessLookupError):
                    resource.prlimit(self.pid, what, former)
        self.limited = False
        self._limits.clear()

    def _limit(self, what: int, value: int) -> None:
        former = self._limits[what] = resource.prlimit(self.pid, what)
        resource.prlimit(self.pid, what, (value, former[1]))
        self.limited = True

    def log_tail(self, lines: int = 30) -> str:
        """Return the last lines of the node's log."""
        text = self.log.read_text(errors="replace") if self.log.exists() else ""
        return "\n".join(text.splitlines()[-lines:])
