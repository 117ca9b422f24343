import os
import signal
import tempfile
from pathlib import Path

import pytest

from tests.support.cli_process import Ticketing
from ticketing.operate.config.directory.create import write_cluster
from ticketing.operate.local.cluster import DevCluster
from ticketing.operate.local.processes import node_pid


class ClusterDirectory(Ticketing):
    """A fresh three-node cluster directory, and commands that run beside it."""

    def __init__(self, parent):
        super().__init__(cwd=parent)
        self.path = parent / "ticketing-cluster"
        self.plan = DevCluster(3).cluster
        write_cluster(self.plan, self.path)

    def pids(self):
        return [node_pid(self.path / f"node-{number}") for number in (1, 2, 3)]


@pytest.fixture
def cluster():
    # Not tmp_path, whose parent another user cannot enter.
    with tempfile.TemporaryDirectory() as parent:
        made = ClusterDirectory(Path(parent))
        yield made
        directories = (
            *made.path.glob("node-*"),
            *made.path.glob("replacements/*"),
            *made.path.glob("former/*"),
        )
        for pid in set(map(node_pid, directories)) - {None, 0, os.getpid()}:
            os.kill(pid, signal.SIGKILL)
