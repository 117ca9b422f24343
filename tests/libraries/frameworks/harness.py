"""Run applications as real processes against a real cluster."""

import contextlib
import http.client
import os
import signal
import socket
import subprocess
import sys
from pathlib import Path

PROJECT = Path(__file__).parents[3]


def post(port, path):
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=40)) as connection:
        connection.request("POST", path)
        response = connection.getresponse()
        return response.status, response.read().decode()


class Processes(contextlib.ExitStack):
    """Starts programs in one folder, and kills them with their workers on exit."""

    def __init__(self, folder, **variables):
        super().__init__()
        self.folder = folder
        inherited = {name: value for name, value in os.environ.items() if not name.startswith("TICKETING_")}
        self._environment = {**inherited, "PYTHONPATH": str(PROJECT), **variables}

    def write(self, **modules):
        for name, source in modules.items():
            (self.folder / f"{name}.py").write_text(source)

    def start(self, *command, **options):
        process = self.enter_context(
            subprocess.Popen(
                command, cwd=self.folder, env=self._environment, start_new_session=True, text=True, **options
            )
        )
        self.callback(lambda: process.poll() is None and os.killpg(process.pid, signal.SIGKILL))
        return process

    def python(self, *arguments):
        """Run Python to completion and return its output."""
        process = self.start(sys.executable, *arguments, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
        output, errors = process.communicate(timeout=30)
        assert process.returncode == 0, f"exit code {process.returncode}: {errors}"
        assert "Traceback" not in errors, errors
        return output

    def serve(self, command):
        """Run a server module on an inherited socket, which `{fd}` names, and return its port."""
        with socket.create_server(("127.0.0.1", 0)) as listener:
            self.start(
                sys.executable,
                "-m",
                *command.format(fd=listener.fileno()).split(),
                pass_fds=[listener.fileno()],
            )
            return listener.getsockname()[1]
