"""The operator's machine and the cluster's hosts, in network namespaces.

The shell, ssh, sshd and the nodes are real. `systemctl` is simulated from the shipped unit file.
"""

from __future__ import annotations

import contextlib
import shlex
import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Iterable
from pathlib import Path

from tests.e2e.cluster import COMMAND, PROJECT, environment
from tests.namespaces import Network, network
from tests.operations.needs import faketime_library, libfaketime, need_namespaces
from tests.operations.runbook import Line
from tests.operations.sshd import SERVICE_UID, start_sshd, write_ssh_files
from tests.operations.unit import Unit, read_unit

OPERATOR = "ops"
UNIT = PROJECT / "ticketing" / "deploy" / "templates" / "ticketing@.service"
LIBRARY = "/var/lib/ticketing"
DIE_WITH_PARENT = ("setpriv", "--pdeathsig", "KILL")

_TICKETING = f"""#!/bin/sh
exec {shlex.quote(sys.executable)} -m ticketing "$@"
"""


class Host:
    """A machine with its disk, its wall clock and the services that run on it."""

    def __init__(self, name: str, folder: Path, network: Network) -> None:
        self.name = name
        self.folder = folder
        self.network = network
        self._services: dict[str, _Service] = {}
        self._processes: list[subprocess.Popen[bytes]] = []
        self._clock = folder / "clock"
        (folder / LIBRARY[1:]).mkdir(parents=True)
        self.set_clock("+0")

    def set_clock(self, offset: str) -> None:
        """Offset the wall clock, for example by `+3600s`. Processes notice within two seconds."""
        self._clock.write_text(offset + "\n")

    def path(self, path: str) -> Path:
        """Translate a path on this host into a path of the test."""
        return self.folder / path.lstrip("/")

    def log(self, name: str) -> Path:
        return self.folder / f"{name}.log"

    def systemctl(self, verb: str, unit: str) -> None:
        """Simulate `systemctl VERB ticketing@NAME`."""
        name = unit.removeprefix("ticketing@")
        assert name != unit, unit
        match verb:
            case "start" | "enable --now":
                self._start(name)
            case "reload":
                self._services[name].process.send_signal(signal.SIGHUP)
            case "stop":
                self._services[name].stop()
            case "restart":
                self._services[name].stop()
                self._start(name)
            case _:
                raise AssertionError(f"systemctl {verb} is not simulated")

    def power_off(self, name: str) -> None:
        """Kill a node and its supervisor."""
        self._services[name].kill()

    def exit_code(self, name: str, within_s: float = 15.0) -> int:
        """Wait for a service to exit without being restarted, and return its exit code."""
        service = self._services[name]
        service.supervisor.join(within_s)
        assert not service.supervisor.is_alive(), f"{name} is still running"
        assert service.process.returncode is not None
        return service.process.returncode

    def _start(self, name: str) -> None:
        existing = self._services.get(name)
        if existing is not None and existing.supervisor.is_alive():
            return  # Starting a running service does nothing.
        unit = read_unit(UNIT, name)
        self._services[name] = _Service(unit, lambda: self._process(name, unit))

    def _process(self, name: str, unit: Unit) -> subprocess.Popen[bytes]:
        user = ["--reuid", str(SERVICE_UID), "--regid", str(SERVICE_UID), "--clear-groups"]
        # The interpreter and the checkout may be in a private home directory. Writes are still checked.
        user += ["--inh-caps", "+dac_read_search", "--ambient-caps", "+dac_read_search"]
        clock = [f"{key}={value}" for key, value in faked_wall_clock(self._clock).items()]
        return self.spawn(name, [*DIE_WITH_PARENT, *user, "env", *clock, *COMMAND, *unit.start[1:]])

    def spawn(self, name: str, words: list[str]) -> subprocess.Popen[bytes]:
        """Start a program that sees this host's /var/lib. `ip netns exec` keeps the mount private."""
        mount = ["sh", "-c", 'mount --bind "$0" /var/lib && exec "$@"', self.path("/var/lib")]
        with self.log(name).open("ab") as log:
            process = subprocess.Popen(
                [*self.network.prefix(self.name), *mount, *DIE_WITH_PARENT, *words],
                cwd="/",
                env=environment(),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        self._processes.append(process)
        return process

    def kill(self) -> None:
        """Kill every process on this host."""
        for service in self._services.values():
            service.kill()
        for process in self._processes:
            process.kill()
            process.wait()
            forget_faked_clock(process.pid)


class _Service:
    """One started service, supervised as its unit says."""

    def __init__(self, unit: Unit, start: Callable[[], subprocess.Popen[bytes]]) -> None:
        self._unit = unit
        self._start = start
        self._stopping = threading.Event()
        self.process = start()
        self.supervisor = threading.Thread(target=self._supervise, daemon=True)
        self.supervisor.start()

    def _supervise(self) -> None:
        while True:
            status = self.process.wait()
            if self._stopping.is_set() or not self._unit.starts_again(status):
                return
            if self._stopping.wait(self._unit.restart_s):
                return
            self.process = self._start()

    def stop(self) -> None:
        """Send SIGTERM and wait, as `systemctl stop` does."""
        self._stopping.set()
        self.process.send_signal(signal.SIGTERM)
        self.supervisor.join(self._unit.stop_s)
        assert not self.supervisor.is_alive(), "the service exceeded TimeoutStopSec"

    def kill(self) -> None:
        self._stopping.set()
        while self.supervisor.is_alive():
            self.process.kill()  # Repeated in case the supervisor has just started another.
            self.supervisor.join(0.2)


def faked_wall_clock(file: Path) -> dict[str, str]:
    """Return variables that offset the wall clock by the value in `file`. Elapsed time is unaffected."""
    return {
        "LD_PRELOAD": faketime_library(),
        "FAKETIME_TIMESTAMP_FILE": str(file),
        "FAKETIME_CACHE_DURATION": "1",
        "FAKETIME_DONT_FAKE_MONOTONIC": "1",
        # Otherwise condition waits return at once, and threads spin for the GIL.
        "FAKETIME_FORCE_MONOTONIC_FIX": "0",
    }


def forget_faked_clock(pid: int) -> None:
    """Remove the shared memory that libfaketime leaves after a killed process."""
    for name in (f"faketime_shm_{pid}", f"sem.faketime_sem_{pid}"):
        (Path("/dev/shm") / name).unlink(missing_ok=True)


class Machines:
    """The operator's machine and all hosts."""

    def __init__(self, folder: Path, network: Network, hosts: Iterable[str]) -> None:
        self.network = network
        self.hosts = {name: Host(name, folder / "hosts" / name, network) for name in hosts}
        self.home, self.bin = folder / "ops", folder / "bin"
        self.home.mkdir()
        self.bin.mkdir()
        (self.bin / "ticketing").write_text(_TICKETING)
        (self.bin / "ticketing").chmod(0o755)

    def execute(self, line: Line) -> None:
        """Run one documented command, once. It must succeed."""
        if line.host == OPERATOR:
            result = self.run("bash", "-ec", line.command)
            assert result.returncode == 0, result
        else:
            program, *verb, unit = shlex.split(line.command, comments=True)
            assert program == "systemctl", line
            self.hosts[line.host].systemctl(" ".join(verb), unit)

    def run(self, *words: str) -> subprocess.CompletedProcess[str]:
        """Run a program on the operator's machine, and print a transcript for failure reports."""
        result = subprocess.run(
            [*self.prefix(), "timeout", "120", *words],
            cwd=self.home,
            env=self.environment(),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
        )
        print(f"$ {shlex.join(words)} -> {result.returncode}\n{result.stderr[-2000:]}{result.stdout[-2000:]}")
        assert "Traceback" not in result.stderr
        return result

    def environment(self) -> dict[str, str]:
        kept = environment()
        return kept | {"PATH": f"{self.bin}:{kept['PATH']}"}

    def prefix(self) -> list[str]:
        return self.network.prefix(OPERATOR)


@contextlib.contextmanager
def running_machines(folder, hosts):
    """Create the network and start sshd on every host. Print the end of each log afterwards."""
    need_namespaces()
    libfaketime()
    with network([OPERATOR, *hosts]) as created:
        machines = Machines(folder, created, hosts)
        try:
            write_ssh_files(machines.bin, created, machines.hosts.values())
            for host in machines.hosts.values():
                start_sshd(machines.bin, host)
            yield machines
        finally:
            for host in machines.hosts.values():
                host.kill()
                for log in sorted(host.folder.glob("*.log")):
                    print(f"--- {host.name} {log.name}", *log.read_text().splitlines()[-20:], sep="\n")
