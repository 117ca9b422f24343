"""`node restart` on real local nodes: interrupted, repeated, and run by root for another user."""

import json
import os
import pwd
import signal
import sys
from pathlib import Path
from unittest import mock

import pytest

from tests.support.cli_process import TIMEOUT_S
from tests.support.needs import missing
from tests.support.new_user import public_python
from tests.support.waiting import until_sync
from ticketing.cli.commands.node import restart
from ticketing.operate.config.directory.journal import lock_directory

pytestmark = pytest.mark.process
START = ("node", "start", "--all", "--detach")


def test_restart_checks_first_and_survives_interruption(cluster, run_cli):
    cluster.ok(*START)
    token, pids = cluster.ok("acquire", "key", "--lease", "250"), cluster.pids()

    file = cluster.path / "node-3/node.toml"
    valid = file.read_text()
    file.write_text("nonsense")
    assert (cluster.run("node", "restart", "--rolling")[0], cluster.pids()) == (2, pids)
    file.write_text(valid)

    with lock_directory(cluster.path):
        assert (cluster.run("node", "restart", "--rolling")[0], cluster.pids()) == (2, pids)

    # The command dies between the stop and the start.
    with mock.patch.object(restart, "start_nodes", side_effect=SystemExit), pytest.raises(SystemExit):
        run_cli("node", "restart", "2", "--config", str(cluster.path))
    assert cluster.pids()[1] is None
    assert [
        row["place"] for row in json.loads(cluster.ok("node", "restart", "2", "--json"))["restarted"]
    ] == ["node-2"]
    assert not list(cluster.path.glob(f"*/{restart.MARKER}"))
    assert '"event"' not in (cluster.path / "node-2/node.log").read_text()

    # A signal at the same point takes effect after the start.
    with cluster.start("node", "restart", "3") as process:
        until_sync(lambda: cluster.pids()[2] != pids[2])
        process.terminate()
        assert process.wait(TIMEOUT_S) == -signal.SIGTERM
    assert all(cluster.pids())
    cluster.ok("release", "key", token)


@pytest.fixture
def owner(cluster, monkeypatch):
    """Give the cluster to `nobody`, and run commands with an interpreter that this user can execute."""
    if os.geteuid() != 0:
        missing("running nodes as another user needs root")
    uid = pwd.getpwnam("nobody").pw_uid
    for path in (cluster.path.parent, *cluster.path.parent.rglob("*")):
        os.chown(path, uid, -1)
    packages = [
        str(Path(__file__).parents[3]),
        *(path for path in sys.path if path.endswith("site-packages")),
    ]
    cluster.environment["PYTHONPATH"] = os.pathsep.join(packages)
    monkeypatch.setattr(sys, "executable", str(public_python()))
    return uid


def test_root_runs_nodes_as_their_owner(cluster, owner):
    def assert_owned():
        assert all(
            f"Uid:\t{owner}\t{owner}\t{owner}\t" in Path(f"/proc/{pid}/status").read_text()
            for pid in cluster.pids()
        )
        assert {path.stat().st_uid for path in cluster.path.rglob("*")} == {owner}

    foreground = cluster.start("node", "start", "1", stdout=None, stderr=None)
    until_sync(lambda: cluster.pids()[0])
    cluster.ok(*START)
    assert_owned()
    cluster.ok("node", "restart", "--rolling")
    assert foreground.wait(TIMEOUT_S) == 0
    assert_owned()

    # Nothing is stopped that its owner could not start again.
    pids = cluster.pids()
    os.chown(cluster.path / "node-3/node.toml", 0, 0)
    assert (cluster.run("node", "restart", "--rolling")[0], cluster.pids()) == (2, pids)
