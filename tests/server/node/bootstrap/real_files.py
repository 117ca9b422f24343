"""In-memory nodes on virtual time whose `state/` is a real directory."""

import fcntl
import json
import os
from functools import partial

from tests.server.node import fake_shell
from ticketing.common.durable import write_atomically
from ticketing.server.node.state_files import PERMIT
from ticketing.server.shell import state_dir


class Host(fake_shell.Machine):
    """A machine whose disk is a directory."""

    folder = None
    boots = moves = writes = 0

    def install(self, root):
        self.folder = root / self.spec.name / "state"
        self.folder.mkdir(parents=True)
        permit = {"permit": "permit", "made_ms": self.settings.permit_made_ms}
        (self.folder / PERMIT).write_text(json.dumps(permit))

    def read_state(self):
        state_dir.boot_identity = lambda: f"boot {self.boots}"
        state_dir.host_identity = lambda: f"host {self.moves}"
        self.folder.mkdir(exist_ok=True)
        self.leases = state_dir.LeaseFile(self.folder)
        return state_dir.read_state(self.folder, self.elapsed_ns).applied_to(self.settings)

    def store(self, name, content, done):
        self.write_later(partial(write_atomically, self.folder / name, content), done)

    def store_lease_bound(self, bound, done, *, final=False):
        self.write_later(partial(self.leases.write, bound, self.elapsed_ns(), final=final), done, wait=final)

    def write_later(self, write, done, *, wait=False):
        def counted():
            write()
            self.writes += 1

        super().write_later(counted, done, wait=wait)


def use_real_files(monkeypatch):
    """Make `VirtualCluster` build `Host` objects."""
    monkeypatch.setattr(fake_shell, "Machine", Host)
    monkeypatch.setattr(state_dir, "boot_identity", None)
    monkeypatch.setattr(state_dir, "host_identity", None)
    monkeypatch.setattr(state_dir, "hardware_identity", str)
    monkeypatch.setattr(os, "fsync", lambda _descriptor: None)
    monkeypatch.delattr(fcntl, "F_FULLFSYNC", raising=False)
