"""`TemporaryNode` stops and starts its node, uses one that already runs, and leaves nothing behind."""

import subprocess
import sys
import threading
from pathlib import Path

import pytest

from tests.support.cli_process import alive
from tests.support.waiting import until_sync
from ticketing import Unavailable
from ticketing.server.shell.state_dir import running_pid
from ticketing.testing import TemporaryNode

pytestmark = pytest.mark.process


@pytest.fixture(scope="module")
def node():
    with TemporaryNode() as running:
        yield running


def test_a_broker_sees_an_outage_until_the_node_starts_again(node):
    broker = node.broker()
    assert not node.external
    node.stop()
    with pytest.raises(Unavailable):
        broker.lock("key", wait=0.2).acquire_sync()
    with pytest.raises(RuntimeError, match="the node is stopped"):
        node.expire("key")
    thread = threading.Thread(target=node.start)
    thread.start()
    thread.join()
    with broker.lock("key", wait=30) as ticket:
        assert ticket.token


async def test_the_variable_names_a_node_that_already_runs(node, monkeypatch):
    monkeypatch.setenv("TICKETING_TEST_CONFIG", str(node.config.parent))
    monkeypatch.setenv("TICKETING_TOKEN", "of-a-real-cluster")
    with TemporaryNode() as external:
        assert external.external
        assert (external.address, external.token, external.config) == (node.address, node.token, node.config)
        ticket = await external.broker().acquire("shared", 30, 250, 0)
        assert external.expire("shared") == ticket.token
        assert not await ticket.extend()
        assert not await ticket.release()
        with pytest.raises(LookupError):
            external.expire("shared")
        for call in (external.stop, external.start):
            with pytest.raises(RuntimeError, match="this test did not start it"):
                call()
    assert await node.broker().wait_ready(30)


def test_a_missing_file_is_reported_with_the_variable(tmp_path, monkeypatch):
    monkeypatch.setenv("TICKETING_TEST_CONFIG", str(tmp_path / "client.toml"))
    with pytest.raises(RuntimeError, match=r"TICKETING_TEST_CONFIG names .*no such file"), TemporaryNode():
        pass


def test_windows_is_told_about_the_variable(monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(sys, "platform", "win32")
        with pytest.raises(RuntimeError, match="Linux or macOS; set TICKETING_TEST_CONFIG"), TemporaryNode():
            pass


def test_nothing_is_left_after_the_test_process_is_killed():
    program = (
        "from ticketing.testing import *\nwith TemporaryNode() as n: print(n.config, flush=True); input()"
    )
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([sys.executable, "-c", program], text=True, **pipes) as test:
        cluster = Path(test.stdout.readline().strip()).parent
        pid = running_pid(cluster / "node-1/state")
        assert alive(pid)
        test.kill()
    until_sync(lambda: not alive(pid) and not cluster.parent.exists())
