"""Starts the processes of a run at raised priority, and ties their lifetime to the run.

Otherwise other load on the host would cause elections of its own. A whole run needs about a third of one core.
"""

import contextlib
import os
import signal
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import IO

from tests.support.cluster import die_with_parent

NICE = -10


def start(
    words: Sequence[str],
    *,
    folder: Path,
    environment: Mapping[str, str],
    output: int | IO[bytes],
    errors: int | IO[bytes] | None = None,
    input_from: int = subprocess.DEVNULL,
) -> subprocess.Popen[bytes]:
    """Start a process in a new session. The kernel kills it if this process dies."""
    return subprocess.Popen(
        words,
        cwd=folder,
        env=environment,
        stdin=input_from,
        stdout=output,
        stderr=errors,
        start_new_session=True,
        preexec_fn=_prepare,
    )


def _prepare() -> None:
    die_with_parent()
    raise_priority()


def raise_priority() -> None:
    """Raise this process's priority, if permitted."""
    with contextlib.suppress(OSError):
        os.setpriority(os.PRIO_PROCESS, 0, NICE)
    # With autogroup scheduling, the session's nice value is the one that matters.
    if os.getsid(0) == os.getpid():
        with contextlib.suppress(OSError):
            Path("/proc/self/autogroup").write_text(str(NICE))


class Supervised:
    """A service with at most one running process."""

    def __init__(self) -> None:
        self.paused = False
        self.wanted = False
        """The supervisor should restart the process when it exits."""
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def running(self) -> bool:
        return self._process is not None and self._process.poll() is None

    def pause(self) -> None:
        """SIGSTOP."""
        if self.running:
            assert self._process is not None
            self._process.send_signal(signal.SIGSTOP)
            self.paused = True

    def resume(self) -> None:
        """SIGCONT."""
        if self.running and self.paused:
            assert self._process is not None
            self._process.send_signal(signal.SIGCONT)
        self.paused = False

    def end(self) -> None:
        """Kill the process and do not restart it."""
        self.wanted = False
        if self._process is not None:
            if self._process.poll() is None:
                self._process.kill()
            self._process.wait(10)
