"""Run the `ticketing` command as a real process."""

import contextlib
import fcntl
import json
import os
import signal
import subprocess
import sys
import termios
from pathlib import Path

from ticketing.common import macos

TIMEOUT_S = 60.0


def command(*words):
    return [sys.executable, "-m", "ticketing", *map(str, words)]


def alive(pid):
    if macos.PRESENT:
        return macos.start_time(int(pid)) is not None
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] not in "ZX"
    except OSError:
        return False


@contextlib.contextmanager
def on_terminal(words, **popen):
    """Run a process in the foreground of a new terminal, and yield it with the descriptor for typing."""
    keyboard, terminal = os.openpty()

    def attach():
        fcntl.ioctl(0, termios.TIOCSCTTY, 0)
        signal.signal(signal.SIGINT, signal.SIG_DFL)

    process = subprocess.Popen(words, stdin=terminal, start_new_session=True, preexec_fn=attach, **popen)
    try:
        yield process, keyboard
    finally:
        process.kill()
        process.wait()
        os.close(keyboard)
        os.close(terminal)


class Ticketing:
    """Runs commands against one cluster, without the user's own TICKETING_ variables."""

    def __init__(self, config="", **popen):
        clean = {name: value for name, value in os.environ.items() if not name.startswith("TICKETING_")}
        self.environment = {**clean, "TICKETING_CONFIG": str(config)}
        self._popen = {
            "stdin": subprocess.DEVNULL,
            "stdout": subprocess.PIPE,
            "stderr": subprocess.PIPE,
            "text": True,
            **popen,
        }

    def run(self, *words, **variables):
        done = subprocess.run(
            command(*words), timeout=TIMEOUT_S, env=self.environment | variables, **self._popen
        )
        return done.returncode, done.stdout, done.stderr

    def ok(self, *words, **variables):
        code, out, err = self.run(*words, **variables)
        assert code == 0, (words, out, err)
        return out.strip()

    def start(self, *words, **popen):
        return subprocess.Popen(command(*words), env=self.environment, **self._popen | popen)


@contextlib.contextmanager
def dev(*options):
    with Ticketing().start("dev", "--nodes", "1", "--json", *options) as process:
        try:
            yield process, json.loads(process.stdout.readline())
        finally:
            process.kill()


def full_pipe() -> tuple[int, int]:
    """Return the reading and the writing end of a pipe on which the next write blocks."""
    reader, writer = os.pipe()
    os.set_blocking(writer, False)
    with contextlib.suppress(BlockingIOError):
        while os.write(writer, b"\n" * 4096):
            pass
    os.set_blocking(writer, True)
    return reader, writer
