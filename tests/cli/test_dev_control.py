"""`ticketing dev --control-stdin`, as the test helpers of the other languages use it."""

import contextlib
import json
import os
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.cli_process import TIMEOUT_S, Ticketing, alive
from tests.support.waiting import until_sync
from ticketing import TicketBroker

pytestmark = pytest.mark.process

COMMAND = [sys.executable, "-m", "ticketing", "dev", "--nodes", "1", "--json", "--control-stdin"]
PIPES = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}


class Dev:
    def __init__(self, process):
        self.process = process
        self.ready = json.loads(process.stdout.readline())
        self.folder = Path(self.ready["config"]).parents[1]
        self.pid = self.ready["nodes"][0]["pid"]
        self.address = self.ready["nodes"][0]["client"]
        self.port = int(self.address.rpartition(":")[2])

    def broker(self):
        return TicketBroker([self.address], token=self.ready["token"])

    def send_line(self, line):
        self.process.stdin.write(line + b"\n")
        self.process.stdin.flush()
        return json.loads(self.process.stdout.readline())

    def send(self, command, **fields):
        return self.send_line(json.dumps({"command": command, **fields}).encode())

    def gone(self):
        return not alive(self.pid) and not self.folder.exists()


@contextlib.contextmanager
def started(command=COMMAND):
    with subprocess.Popen(command, start_new_session=True, **PIPES) as process:
        try:
            yield Dev(process)
        finally:
            process.kill()


def test_a_test_expires_a_lease_and_causes_an_outage():
    with started() as dev, dev.broker() as broker:
        first = broker.acquire_sync("a/b", 30, 250, 0)
        assert dev.send("expire", key="a/b") == {"ok": True, "token": str(first.token)}
        assert dev.send("expire", key="a/b")["error"]["code"] == "not_held"
        assert not first.release_sync()

        broker.close()
        assert dev.send("stop") == dev.send("stop") == {"ok": True}
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(("127.0.0.1", dev.port))
        assert dev.send("expire", key="held")["error"]["code"] == "stopped"
        assert dev.send("start") == dev.send("start") == {"ok": True}
        with dev.broker() as after, after.acquire_sync("other", 30, 30, 0) as later:
            assert later.token > first.token

        assert dev.process.communicate(timeout=TIMEOUT_S) == (b"", b"")
        assert dev.process.returncode == 0
        assert dev.gone()


def test_a_test_creates_a_pool_and_pauses_a_key():
    with started() as dev:
        ticketing = Ticketing(dev.ready["config"])
        assert dev.send("set_pool", name="gpu", limit=2) == {"ok": True}
        assert dev.send("pause", key="deploy", reason="incident") == {"ok": True}
        assert ticketing.run("acquire", "gpu", "--wait", "0")[0] != 0, "a lock cannot have a pool's name"
        assert ticketing.run("acquire", "deploy", "--wait", "0")[0] != 0
        assert dev.send("resume", key="deploy") == dev.send("resume", key="deploy") == {"ok": True}
        ticketing.ok("acquire", "deploy", "--wait", "0")

        assert dev.send("set_pool", name="gpu", limit=0)["error"]["code"] == "bad_request"
        assert dev.send("pause", key="a b", reason="incident")["error"]["code"] == "bad_request"
        assert dev.send("pause", key="deploy", reason="")["error"]["code"] == "bad_request"
        assert dev.send("stop") == {"ok": True}
        assert dev.send("resume", key="deploy")["error"]["code"] == "stopped"


def test_start_after_a_crash_does_not_wait_for_old_leases():
    with started() as dev:
        held = json.loads(Ticketing(dev.ready["config"]).ok("acquire", "key", "--lease", "250", "--json"))
        os.kill(dev.pid, signal.SIGKILL)
        assert dev.send("stop") == dev.send("start") == {"ok": True}
        with dev.broker() as broker, broker.acquire_sync("key", 30, 30, 0) as later:
            assert later.token > int(held["token"])


def test_bad_commands_get_one_reply_each():
    expire = b'{"command": "expire", "key": %s}'
    lines = [
        b"stop",
        b"[]",
        b"{}",
        b'{"command": "pause"}',
        b'{"command": "expire"}',
        b"\xff",
        b"[" * 200_000,
    ]
    lines += [expire % key for key in (b"7", b'""', b'"\xff"', b'"\\ud800"', b'"%s"' % (b"k" * 5000))]
    with started() as dev:
        for line in lines:
            assert dev.send_line(line)["error"]["code"] == "bad_request", line[:50]
        assert dev.send("start") == {"ok": True}


@pytest.mark.parametrize("kill", [os.kill, os.killpg])
def test_nothing_is_left_after_dev_is_killed(kill):
    with started() as dev:
        kill(dev.process.pid, signal.SIGKILL)
        until_sync(dev.gone)


def test_nothing_is_left_after_the_test_process_is_killed():
    helper = "import subprocess, sys; subprocess.Popen(sys.argv[1:], stdin=subprocess.PIPE).wait()"
    with started([sys.executable, "-c", helper, *COMMAND]) as dev:
        dev.process.kill()
        until_sync(dev.gone)


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has more than one loopback address")
def test_expose_accepts_clients_on_other_addresses():
    with started() as dev, pytest.raises(ConnectionRefusedError):
        socket.create_connection(("127.0.0.2", dev.port))
    with (
        started([*COMMAND, "--expose"]) as dev,
        TicketBroker([f"127.0.0.2:{dev.port}"], token=dev.ready["token"]) as broker,
    ):
        assert broker.acquire_sync("key", 30, 30, 0).release_sync()


@pytest.mark.parametrize(
    "options", [["--expose"], ["--control-stdin", "--json"], ["--control-stdin", "--nodes", "1"]]
)
def test_options_that_need_a_standalone_node_say_so(options):
    code, _, error = Ticketing().run("dev", *options)
    assert code == 2
    assert "needs --nodes 1" in error
