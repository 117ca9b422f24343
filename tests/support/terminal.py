"""Run code with standard output and error on a pseudo-terminal."""

import contextlib
import errno
import os
import re
import subprocess
import sys
import termios
import threading
from dataclasses import dataclass
from unittest import mock

from rich.text import Text

from tests.support.cluster import COMMAND, environment
from ticketing.cli.main import main
from ticketing.operate import confirm
from ticketing.operate.console.ownership import Ownership


@dataclass
class Shown:
    """What was written to the terminal. It is complete after the `with` block."""

    raw: str = ""
    code: int | None = None

    @property
    def lines(self):
        """The lines without their styles."""
        return [Text.from_ansi(line).plain for line in self.raw.splitlines()]

    @property
    def steps(self):
        """The lines that stay after each frame is erased, without blank ones and without the times."""
        screen = []
        for line in self.raw.split("\n"):
            del screen[len(screen) - sum(map(int, re.findall(r"\x1b\[(\d+)A", line))) :]
            screen.append(Text.from_ansi(line.rpartition("\x1b[J")[2]).plain)
        return [re.sub(r" \(\d[\d.ms]*\)$", "", line) for line in screen if line]


def read_until_closed(screen):
    """Yield everything that is written to a pseudo-terminal, until its other end is closed."""
    # Linux reports the closed end as EIO. A read that overlaps the last write and the close can get that error
    # before the written bytes. The reads that begin after it cannot.
    for _ in range(2):
        try:
            while chunk := os.read(screen, 1 << 16):
                yield chunk
        except OSError as error:
            if error.errno != errno.EIO:
                raise


@contextlib.contextmanager
def terminal(columns=80, *, shared=False, background=False, **variables):
    """Unless it is `shared`, code in this process takes the terminal for its own."""
    screen, device = os.openpty()
    termios.tcsetwinsize(device, (24, columns))
    shown, chunks = Shown(), []
    reader = threading.Thread(target=lambda: chunks.extend(read_until_closed(screen)))
    reader.start()
    usual = {"TERM": "xterm-256color", "LC_ALL": "C.UTF-8", "NO_COLOR": "", "COLUMNS": ""}
    try:
        with (
            os.fdopen(device, "w", encoding="utf-8") as stream,
            contextlib.redirect_stdout(stream),
            contextlib.redirect_stderr(stream),
            mock.patch.dict(os.environ, usual | variables),
            mock.patch.object(confirm, "_named", False),
            mock.patch.object(Ownership, "is_exclusive", return_value=not shared),
            mock.patch.object(Ownership, "is_foreground", return_value=not background),
        ):
            yield shown
    finally:
        reader.join()
        os.close(screen)
        shown.raw = b"".join(chunks).decode().replace("\r\n", "\n")


def on_terminal(*words, columns=80, **variables):
    """Run a command, and return what it showed with its exit code."""
    with terminal(columns, **variables) as shown:
        shown.code = main(words)
    return shown


def process_on_terminal(*words, folder, columns=80):
    """Like `on_terminal`, but in a process of its own, whose standard input is empty. It must share the terminal."""
    with terminal(columns) as shown:
        streams = {"stdin": subprocess.DEVNULL, "stdout": sys.stdout, "stderr": sys.stdout}
        shown.code = subprocess.call([*COMMAND, *words], cwd=folder, env=environment(), timeout=60, **streams)
    return shown
