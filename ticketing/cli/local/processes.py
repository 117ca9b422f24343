"""Find, start and stop node processes on this machine."""

from __future__ import annotations

import contextlib
import os
import select
import signal
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

from ticketing.cli.errors import CommandFailed
from ticketing.cli.polling import attempts
from ticketing.cli.process_control import die_with_parent
from ticketing.config.directory.ownership import give_to_owner
from ticketing.config.directory.replacement import default_folder
from ticketing.config.load import load_node
from ticketing.inputs.layout import NODE_FILE, STATE_FOLDER
from ticketing.inputs.problems import ConfigError
from ticketing.server.state_dir import running_pid

LOG = "node.log"
"""The log of a background node, in the node's directory."""

START_S = 20.0
STOP_S = 1.5
"""Nodes that have not exited this long after the first signal are killed."""

_TAIL_BYTES = 16_384

# Popen warns if it is garbage collected while its process runs.
_detached: list[subprocess.Popen[bytes]] = []


class NodeProcess:
    """A node as a child process. It has its own session, so a terminal's Ctrl-C reaches only the parent."""

    process: subprocess.Popen[bytes]

    def __init__(self, name: str, file: Path) -> None:
        self.name = name
        self.file = file.absolute()
        self.log = self.file.parent / LOG

    @property
    def pid(self) -> int:
        """The process id."""
        return self.process.pid

    def start(
        self, *options: str, detach: bool = False, output: int | None = None, pass_fds: Sequence[int] = ()
    ) -> None:
        """Start the node. Unless it is detached, it dies with this process. `output` defaults to its log file."""
        with contextlib.ExitStack() as cleanup:
            if output is None:
                output = _open_log(self.log.parent)
                cleanup.callback(os.close, output)
            self.process = subprocess.Popen(  # noqa: S603
                [sys.executable, "-m", "ticketing", "node", "start", "--config", str(self.file), *options],
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=subprocess.STDOUT,
                pass_fds=pass_fds,
                start_new_session=True,
                preexec_fn=None if detach else die_with_parent(),  # noqa: PLW1509
            )
        if detach:
            _detached.append(self.process)

    def running(self) -> bool:
        """Return whether the process is alive."""
        return self.process.poll() is None

    def send(self, number: int) -> None:
        """Send a signal if the process is alive."""
        self.process.send_signal(number)

    def failure(self) -> CommandFailed:
        """Describe an unexpected exit, with the end of the log."""
        return CommandFailed(f"{self.name} exited with code {self.process.wait()}:\n{last_lines(self.log)}")


def stop_nodes(nodes: Sequence[NodeProcess]) -> None:
    """Stop nodes cleanly, without waiting for the leader's approval."""
    for node in nodes:
        # A second stop signal skips the approval. The two differ, because equal pending signals merge.
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGCONT):
            node.send(number)
    for _ in attempts(STOP_S, 0.02):
        if not any(node.running() for node in nodes):
            return
    for node in nodes:
        node.send(signal.SIGKILL)
        node.process.wait()


def start_detached(folder: Path) -> int:
    """Start a directory's node in the background, and return its pid once it listens."""
    node = NodeProcess(f"the node in {folder}", folder / NODE_FILE)
    read, write = os.pipe()
    with os.fdopen(read, "rb", buffering=0) as ready:
        with os.fdopen(write, "wb"):
            node.start("--ready-fd", str(write), detach=True, pass_fds=[write])
        if not select.select([ready], [], [], START_S)[0]:
            message = (
                f"{node.name} is running as process {node.pid}, but is not listening after {START_S:g} s"
            )
            raise CommandFailed(message, hint=f"see {node.log}")
        if not ready.read(1):
            raise node.failure()
    return node.pid


def node_pid(folder: Path) -> int | None:
    """Return the pid of the node that runs from a directory: None if there is none, 0 if the pid is unreadable."""
    with contextlib.suppress(ConfigError, OSError):
        return running_pid(load_node(folder / NODE_FILE).settings.state_dir)
    return running_pid(folder / STATE_FOLDER)


def running_directory(cluster: Path, name: str) -> Path | None:
    """Return the directory from which the named node or its replacement runs on this machine, if any."""
    folders = (cluster / name, default_folder(cluster, name))
    return next((folder for folder in folders if node_pid(folder) is not None), None)


def last_lines(log: Path, count: int = 5) -> str:
    """Return the end of a log, for an error message."""
    with contextlib.suppress(OSError), log.open("rb") as file:
        file.seek(max(log.stat().st_size - _TAIL_BYTES, 0))
        return "\n".join(file.read(_TAIL_BYTES).decode(errors="replace").splitlines()[-count:])
    return ""


def _open_log(folder: Path) -> int:
    flags = os.O_WRONLY | os.O_APPEND
    try:
        log = os.open(folder / LOG, flags | os.O_CREAT | os.O_EXCL, 0o600)
    except FileExistsError:
        # A symbolic link in another user's directory could make root write to any file.
        foreign = os.geteuid() == 0 and folder.stat().st_uid != 0
        return os.open(folder / LOG, flags | (os.O_NOFOLLOW if foreign else os.O_CREAT), 0o600)
    give_to_owner(log, folder)
    return log
