"""`resize` with real nodes, while an application that has only the first `client.toml` takes locks."""

import contextlib
import json
import os
import shutil
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.waiting import until_sync
from ticketing import TicketBroker
from ticketing.common.inputs.client_file import ConnectionFlags
from ticketing.operate.api_client.client import fetch_statuses, statuses_of
from ticketing.operate.local.processes import node_pid
from ticketing.operate.lookup import admin_access
from ticketing.protocol.reports.diagnosis import serving_leader

pytestmark = [pytest.mark.process, pytest.mark.slow]


@contextlib.contextmanager
def application(config):
    """Contend for one key from three threads, and yield the fencing tokens in the order of their use."""
    tokens, stop, inside = [], threading.Event(), threading.Lock()

    def work():
        while not stop.is_set():
            with broker.lock("contended", wait=60, lease=30) as ticket:
                assert inside.acquire(blocking=False), "two holders"
                tokens.append(ticket.token)
                time.sleep(0.005)
                inside.release()

    with TicketBroker.from_config(config) as broker, ThreadPoolExecutor(3) as pool:
        workers = [pool.submit(work) for _ in range(3)]
        try:
            yield tokens
        finally:
            stop.set()
        for worker in workers:
            worker.result()
    assert tokens == sorted(set(tokens))


def status(cluster):
    return json.loads(cluster.ok("status", "-o", "json"))


def resize(cluster, *options, kill_after):
    """Run the command. If it prints `kill_after`, kill the leader of that moment, and start it again if it stays."""
    with cluster.start("resize", *options, "--yes") as command:
        lines = []
        for line in command.stderr:
            lines.append(line)
            if kill_after and kill_after in line:
                kill_after, victim = None, leader(cluster)
                with contextlib.suppress(TypeError, ProcessLookupError):  # It has just been removed.
                    os.kill(node_pid(cluster.path / victim), signal.SIGKILL)
                if victim not in options:
                    until_sync(lambda: node_pid(cluster.path / victim) is None)  # noqa: B023
                    cluster.run("node", "start", victim, "--detach", "--wait", "0")
        assert command.wait() == 0, "".join(lines)
    assert not kill_after
    until_sync(lambda: cluster.run("status", "--check")[0] == 0)


def leader(cluster):
    """Ask in this process, because the change takes less time than the start of a command."""
    access = admin_access(ConnectionFlags(config=str(cluster.path)))
    return until_sync(lambda: serving_leader(statuses_of(fetch_statuses(access)))).place


def test_three_five_three_fails_no_lock(cluster):
    cluster.ok("node", "start", "--all", "--detach")
    first, held = status(cluster), cluster.ok("acquire", "held", "--lease", "250")
    with application(shutil.copy(cluster.path / "client.toml", cluster.path.parent / "first.toml")) as tokens:
        until_sync(lambda: tokens)
        resize(cluster, "--nodes", "5", "--start", kill_after="started node-5")
        assert status(cluster)["redundancy"] == 2

        cluster.ok("node", "transfer-leader", "--to", "4")
        resize(
            cluster,
            "--nodes",
            "3",
            "--remove",
            "node-1",
            "--remove",
            "node-4",
            kill_after="accepted",
        )
        count = len(tokens)
        until_sync(lambda: len(tokens) > count)
    after = status(cluster)
    assert [node["place"] for node in after["nodes"]] == ["node-2", "node-3", "node-5"]
    assert (after["domain"], after["redundancy"]) == (first["domain"], 1)
    cluster.ok("release", "held", held)
    for former in cluster.path.glob("former/*"):
        assert cluster.run("node", "start", "--config", former)[0] == 12
    until_sync(lambda: cluster.run("doctor")[0] == 0)
