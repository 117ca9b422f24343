"""Reach the pods of a Kubernetes cluster from a machine where their names do not resolve."""

import atexit
import os
import re
import shlex
import subprocess
import threading
import time
lazy import tempfile

from ticketing.common.advice.programs import KUBECTL
from ticketing.protocol.reports.platforms import Pod, pod_at

START_S = 20.0
"""The time that `kubectl port-forward` gets to open its port."""


def kubectl(namespace: str) -> list[str]:
    """Return the start of a kubectl command line, or raise `OSError` if the variable is malformed."""
    try:
        return [*shlex.split(os.environ[KUBECTL]), "--namespace", namespace]
    except ValueError as error:
        raise OSError(f"{KUBECTL} is not a command line: {error}") from None


def is_forwarded(host: str) -> bool:
    """Return whether connections to this host go through kubectl."""
    return bool(os.environ.get(KUBECTL)) and pod_at(host) is not None


def forwarded_port(host: str, port: int) -> int:
    """Return a port on 127.0.0.1 that leads to a pod's port, or raise `OSError`. The first call blocks."""
    pod = pod_at(host)
    assert pod is not None, host
    return _forwards.setdefault((pod, port), _Forward(pod, port)).local_port()


class _Forward:
    """One `kubectl port-forward`, which starts again after its pod has gone."""

    def __init__(self, pod: Pod, port: int) -> None:
        self._pod, self._port = pod, port
        self._lock = threading.Lock()
        self._process: subprocess.Popen[bytes] | None = None
        self._local = 0

    def local_port(self) -> int:
        with self._lock:
            if self._process is None or self._process.poll() is not None:
                self._local = self._start()
            return self._local

    def stop(self) -> None:
        if self._process is not None:
            self._process.kill()
            self._process.wait()

    def _start(self) -> int:
        target = (f"pod/{self._pod.name}", f":{self._port}")
        command = [*kubectl(self._pod.namespace), "port-forward", "--address", "127.0.0.1", *target]
        # kubectl prints a line for each connection, which would fill a pipe.
        with tempfile.TemporaryFile() as output:
            try:
                self._process = subprocess.Popen(  # noqa: S603 - the operator's own command
                    command, stdin=subprocess.DEVNULL, stdout=output, stderr=output
                )
            except OSError as error:
                raise OSError(f"cannot run {command[0]}, which {KUBECTL} names: {error.strerror}") from None
            deadline_s = time.monotonic() + START_S
            while True:
                ended = self._process.poll() is not None or time.monotonic() >= deadline_s
                text = os.pread(output.fileno(), 4096, 0).decode(errors="replace")
                if match := re.search(r"Forwarding from 127\.0\.0\.1:(\d+) ", text):
                    return int(match[1])
                if ended:
                    self.stop()
                    raise OSError(f"kubectl port-forward failed: {' '.join(text.split()) or 'no response'}")
                time.sleep(0.02)


_forwards: dict[tuple[Pod, int], _Forward] = {}


@atexit.register
def stop_forwards() -> None:
    """End the kubectl processes. Call this before an exit that skips `atexit`."""
    for forward in list(_forwards.values()):
        forward.stop()
