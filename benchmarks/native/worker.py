"""The harness side of the worker protocol, which benchmarks/README.md defines."""

import json
import select
import subprocess
from collections.abc import Sequence
from typing import Any

from benchmarks.systems.processes import PROJECT, cpu_ns, die_with_parent

REPLY_S = 120.0


class Worker:
    """A connected worker process, with one caller for each element of `settings["keys"]`."""

    def __init__(self, command: Sequence[str], settings: dict[str, Any]) -> None:
        self._name = settings["client"]
        self._process = subprocess.Popen(
            [*command, json.dumps(settings)],
            cwd=PROJECT,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            preexec_fn=die_with_parent,  # noqa: PLW1509 - no threads run here
        )
        self.pid = self._process.pid
        try:
            self._expect_ready()
        except BaseException:
            self.close()
            raise

    def prepare(self, callers: Sequence[Sequence[str]], **operation: object) -> None:
        """Replace the callers with one for each list of keys, and say what they repeat."""
        self.begin(callers=callers, **operation)
        self._expect_ready()

    def begin(self, **command: object) -> None:
        """Start the callers for `seconds`, for a number of `pairs`, or at a `rate`."""
        print(json.dumps(command), file=self._process.stdin, flush=True)

    def result(self) -> dict[str, float]:
        """Wait until the callers have finished."""
        return json.loads(self._line())

    def measure(self, seconds: float, **command: object) -> dict[str, float]:
        """Return pairs per second, the p99 wait, and the process's CPU time per pair."""
        before = cpu_ns([self._process.pid])
        self.begin(seconds=seconds, **command)
        result = self.result()
        used_ns = cpu_ns([self._process.pid]) - before
        if not result["pairs"]:
            raise RuntimeError(f"{self._name} finished no pair in {seconds:g} s; measure for longer")
        return {
            "rate": round(result["pairs"] / result["seconds"], 1),
            "p99_us": round(result["p99_us"], 1),
            "client_cpu_us": round(used_ns / result["pairs"] / 1000, 1),
        }

    def close(self) -> None:
        self._process.kill()
        self._process.communicate()

    def _expect_ready(self) -> None:
        if (line := self._line()) != "ready":
            raise RuntimeError(f"the {self._name} worker printed {line!r} instead of `ready`")

    def _line(self) -> str:
        output = self._process.stdout
        assert output is not None
        if not select.select([output], [], [], REPLY_S)[0]:
            raise RuntimeError(f"the {self._name} worker did not answer within {REPLY_S:.0f} s")
        if not (line := output.readline()):
            raise RuntimeError(f"the {self._name} worker exited; see its error above")
        return line.strip()
