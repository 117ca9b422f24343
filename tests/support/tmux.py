"""A real terminal for commands that keep running. `Window.drawn` is the only way to read its screen."""

import contextlib
import os
import shutil
import subprocess
import tempfile
import termios

from tests.support.needs import missing
from tests.support.waiting import until_sync

SHELL = "exec env HISTFILE= PS1='shell>' bash --norc"


class Window:
    def __init__(self, folder):
        self._command = ["tmux", "-u", "-f", os.devnull, "-S", f"{folder}/socket"]

    def tmux(self, *words, check=True, **popen):
        command = [*self._command, *map(str, words)]
        return subprocess.run(command, check=check, capture_output=True, encoding="utf-8", **popen).stdout

    def drawn(self, *texts, without=None):
        """Wait until the screen has these texts and has stopped changing, and return it."""
        screen = None

        def ready():
            nonlocal screen
            before, screen = screen, self.tmux("capture-pane", "-p")
            return (
                screen == before
                and all(text in screen for text in texts)
                and not (without and without in screen)
            )

        try:
            until_sync(ready, f"the screen shows {texts}", step_s=0.05)
        except AssertionError as error:
            error.add_note(screen)
            raise
        return screen

    def press(self, *keys):
        self.tmux("send-keys", *keys)

    def send_bytes(self, data):
        self.press("-H", *data.hex(" ").split())

    def resize(self, columns, lines):
        self.tmux("resize-window", "-x", columns, "-y", lines)

    def value(self, name):
        """Return one of tmux's format variables."""
        return self.tmux("display", "-p", f"#{{{name}}}").strip()

    def is_restored(self):
        return [*map(self.value, ("alternate_on", "cursor_flag", "mouse_any_flag"))] == ["0", "1", "0"]

    def stall(self):
        """Block every write, as an SSH server does once its client has lost the network."""
        device = os.open(self.value("pane_tty"), os.O_RDWR | os.O_NOCTTY)
        termios.tcflow(device, termios.TCOOFF)
        os.close(device)

    def hang_up(self):
        self.tmux("kill-server", check=False)


@contextlib.contextmanager
def window(script=SHELL, **variables):
    """Run a script on an 80x24 terminal without job control, as `ssh -t` does. The default starts a user's shell."""
    if shutil.which("tmux") is None:
        missing("tmux")
    usual = {
        name: value for name, value in os.environ.items() if name not in ("NO_COLOR", "COLUMNS", "LINES")
    }
    with tempfile.TemporaryDirectory() as folder:  # tmp_path can be too long for a socket.
        opened, environment = Window(folder), usual | {"LC_ALL": "C.UTF-8"} | variables
        opened.tmux("new-session", "-d", "-x", 80, "-y", 24, "sh", "-c", script, env=environment)
        try:
            yield opened
        finally:
            opened.hang_up()
