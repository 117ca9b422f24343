"""Run a command under a fake lock: `supervised.py OPTIONS-AS-JSON CMD...`.

Every extension and release is appended to the file that the `log` option names.
"""

import asyncio
import json
import sys
import time
from pathlib import Path

from ticketing.cli.locking import process_tree
from ticketing.cli.locking.lease_watch import Job
from ticketing.cli.locking.signal_relay import SignalRelay
from ticketing.cli.locking.supervisor import Supervisor
from ticketing.operate.console.errors import report_error


class FakeTicket:
    """A ticket whose lease runs on this process's clock."""

    key = "a/key"
    keys = (key,)
    slot = None
    slots = ()
    token = 1_850_000_000_000_000
    domain = "1850000000000000.00112233445566ff"

    def __init__(self, log: Path, lease_s: float, *, lost_after_s: float, extends: bool) -> None:
        self._log = log
        self._lease_s = lease_s
        self._end_s = time.monotonic() + lease_s
        self._lost_s = time.monotonic() + lost_after_s
        self._extends = extends

    def note(self, word: str) -> None:
        with self._log.open("a") as log:
            log.write(f"{word}\n")

    @property
    def lost(self) -> bool:
        return time.monotonic() >= self._lost_s

    lost_while_held = lost

    def conservative_remaining(self) -> float:
        return 0 if self.lost else self._end_s - time.monotonic()

    async def extend(self, lease_s=None) -> bool:
        if not self._extends:
            self.note("not-extended")
            raise OSError("no answer")
        self._end_s = time.monotonic() + (lease_s or self._lease_s)
        self.note(f"final-{lease_s}" if lease_s else "extended")
        return True

    async def release(self) -> bool:
        self.note("released" if self.conservative_remaining() > 0 else "late")
        return not self.lost


async def main(options, command):
    log, lost_after_s, extends = (
        Path(options.pop("log")),
        options.pop("lost_after", 1000),
        options.pop("extends", False),
    )
    if options.pop("without_proc", False):
        process_tree.has_proc = bool
    if options.pop("unkillable", False):
        process_tree._send = lambda *_: None  # as if the job belonged to another user
    margin_s = options.pop("margin_s", None)
    job = Job(command, **options)
    ticket = FakeTicket(log, job.lease_s, lost_after_s=lost_after_s, extends=extends)
    supervisor = Supervisor(job)
    if margin_s is not None:
        supervisor._watch._margin_s = margin_s  # How long before the lease's end SIGKILL is sent.
    with supervisor, SignalRelay(supervisor.signals, print) as relay:
        try:
            return await supervisor.run(ticket, relay)
        except Exception as error:
            return report_error(error)


if __name__ == "__main__":
    sys.exit(asyncio.run(main(json.loads(sys.argv[1]), sys.argv[2:])))
