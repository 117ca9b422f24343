"""Write numbered grants to a store, and read them back."""

import os
import subprocess
import sys
from pathlib import Path
from random import Random
from types import SimpleNamespace

from tests.server.history.random_history import START_MS, searched
from ticketing.server.history import store as store_module
from ticketing.server.locks.table.record import Ended, LockRecord
from ticketing.server.locks.token_names import holder_label
from ticketing.server.node.management.history import Search
from ticketing.server.node.management.recorder import RELEASED, REVOKED, Batch, Cause

FIRST_TOKEN = 1 << 51


def at(number):
    """Grants end ten to the second."""
    return START_MS + 100 * number


def grant(number, key, note=""):
    return LockRecord(key, FIRST_TOKEN + number, 0, 1, holder_label("n" * 64, "", note), 30, at(number), 0)


def release(held, number=None):
    """End a grant at once, or just after another one was granted."""
    number = held.token - FIRST_TOKEN if number is None else number
    return Ended(held, 0, FIRST_TOKEN + number + 1, at(number), expired=False, by="")


def batch_of(first, end, ends=(), running=()):
    return Batch(str(first), at(first), str(end), at(end), list(ends), list(running), reached_ms=at(end))


def write(store, first, count=1, outcome=RELEASED, key=None, note=""):
    """Write grants number `first` and up, with the longest keys and names."""
    rng, end = Random(first), first + count
    grants = [grant(number, key or rng.randbytes(64).hex().encode(), note) for number in range(first, end)]
    batch = batch_of(first, end, map(release, grants))
    if outcome == REVOKED:
        batch.revocations = {held.token: Cause("operator", "stuck") for held in grants}
    store.write([batch], at(end))


def found(store, **filters):
    return searched(store, Search(**{"kinds": ("released", "revoked")} | filters), at(10**6))


def set_free(monkeypatch, free):
    monkeypatch.setattr(store_module.shutil, "disk_usage", lambda _path: SimpleNamespace(free=free))


_NAMES_UP_TO_2_0 = {
    "ticketing.server.locks": "ticketing.locks",
    "ticketing.server.node.management": "ticketing.node.admin",
    "ticketing.server.shell.settings": "ticketing.server.settings",
}


def run_in(program, module, argument):
    """Run a module of these tests with an earlier release of the package."""
    source = Path(module.__file__).read_text()
    if (program / "ticketing/locks").exists():
        for name, old_name in _NAMES_UP_TO_2_0.items():
            source = source.replace(name, old_name)
    environment = os.environ | {"PYTHONPATH": str(program), "PYTHONSAFEPATH": "1"}
    return subprocess.check_output([sys.executable, "-c", source, argument], env=environment, timeout=1_200)
