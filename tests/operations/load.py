"""Run `load_job` on the operator's machine and check its history."""

from __future__ import annotations

import json
import signal
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

from tests.e2e.load import Grant, Released, check_history
from tests.operations.load_job import HELD
from tests.operations.machines import DIE_WITH_PARENT, PROJECT, Machines


def _grant(key, token, requested, granted, released, left_s, held, **_others) -> Grant:
    # With no time left, the lease ended at some unknown time after the grant.
    end = released + left_s if left_s > 0 else granted
    return Grant(
        key.encode(),
        token,
        requested,
        granted,
        end,
        released,
        Released("N" if held is False else "R", 1, released),
    )


class Load:
    """One `load_job` process."""

    def __init__(self, machines: Machines, client_file: Path, log: Path) -> None:
        self._log = log
        self._errors = log.with_suffix(".err")
        with log.open("wb") as out, self._errors.open("wb") as errors:
            self._process = subprocess.Popen(
                [
                    *machines.prefix(),
                    *DIE_WITH_PARENT,
                    sys.executable,
                    "-m",
                    "tests.operations.load_job",
                    str(client_file),
                ],
                cwd=PROJECT,
                env=machines.environment(),
                stdin=subprocess.DEVNULL,
                stdout=out,
                stderr=errors,
            )

    def events(self, what: str | None = None) -> list[dict[str, Any]]:
        """Return the events so far, ignoring an incomplete last line."""
        lines = self._log.read_text().split("\n")[:-1]
        events = [json.loads(line) for line in lines]
        return [event for event in events if what in (None, event["what"])]

    def await_event(self, what: str, within_s: float = 20.0, count: int = 1) -> dict[str, Any]:
        """Wait for `count` events of a kind and return the last."""
        deadline = time.monotonic() + within_s
        while len(found := self.events(what)) < count:
            assert self._process.poll() is None, self._errors.read_text()
            assert time.monotonic() < deadline, f"no {what!r} of the load within {within_s:g} s"
            time.sleep(0.05)
        return found[-1]

    def await_grant(self, within_s: float = 30.0) -> None:
        """Wait until a request made after this call is granted."""
        now = time.monotonic()
        deadline = now + within_s
        while not any(event["requested"] > now for event in self.events("cycle")):
            assert time.monotonic() < deadline, f"no grant within {within_s:g} s"
            time.sleep(0.05)

    def reopen(self) -> None:
        """Make the workload reconnect with its current configuration file."""
        count = len(self.events("reopened"))
        self._process.send_signal(signal.SIGHUP)
        self.await_event("reopened", count=count + 1)

    def finish(self, within_s: float = 30.0) -> None:
        """Make the workload release its locks and exit."""
        self._process.send_signal(signal.SIGTERM)
        assert self._process.wait(within_s) == 0, self._errors.read_text()

    def kill(self) -> None:
        if self._process.poll() is None:
            self._process.kill()
        self._process.wait(10)

    def check(self) -> None:
        """Check mutual exclusion, rising fencing tokens, and that no lock was lost."""
        cycles = self.events("cycle")
        assert len(cycles) > 100, cycles
        check_history([_grant(**cycle) for cycle in cycles])
        assert not self.events("not reopened")
        self._check_long_locks()

    def _check_long_locks(self) -> None:
        """Check that the long-held locks lasted until their release or the end of their lease."""
        held = {event["key"]: event["token"] for event in self.events("held")}
        assert len(held) == HELD
        released = self.events("released")
        assert {event["key"]: event["token"] for event in released} == held
        lost = [event for event in released if not event["held"] and event["left_s"] > 0]
        assert not lost, lost
