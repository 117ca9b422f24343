"""The single-machine commands of docs/operations. tests/deploy/lab runs those for several hosts."""

import json
import os
import re
import shutil
import signal
import subprocess
import time

import pytest

from tests.support.cli_process import alive
from tests.support.runbook import section
from tests.support.waiting import until_sync

pytestmark = [pytest.mark.process, pytest.mark.slow]
START = ("node", "start", "--all", "--detach")


def follow(cluster, page, title, **variables):
    """Run a section's command."""
    (line,) = re.findall(r"^\$ ticketing (.*)", section(page, title), re.MULTILINE)
    words = subprocess.check_output(["sh", "-c", f"echo {line}"], env=variables, text=True).split()
    cluster.ok(*words)


def kill(pids):
    for pid in pids:
        os.kill(pid, signal.SIGKILL)
    until_sync(lambda: not any(map(alive, pids)))


def kill_all(cluster):
    kill(cluster.pids())
    until_sync(lambda: cluster.pids() == [None] * 3)


def test_replace_a_node_whose_directory_is_lost(cluster):
    cluster.ok(*START)
    token = cluster.ok("acquire", "key", "--lease", "250")
    kill([cluster.pids()[1]])
    until_sync(lambda: cluster.run("status")[0] == 0)
    shutil.rmtree(cluster.path / "node-2")
    follow(cluster, "replace-a-node", "On one machine")
    until_sync(lambda: cluster.run("status", "--check")[0] == 0)
    cluster.ok("release", "key", token)


def test_replacing_every_node_in_turn_keeps_the_locks_the_history_and_the_events(cluster):
    def export():
        rows = cluster.ok("locks", "history", "-o", "jsonl", "--since", "1h").splitlines()
        return [(row["token"], row["key"], row["outcome"], row["why"]) for row in map(json.loads, rows)]

    cluster.ok(*START)
    token = cluster.ok("acquire", "key", "--lease", "250")
    cluster.ok("locks", "revoke", "payroll", cluster.ok("acquire", "payroll"), "--reason", "hung", "--yes")
    before, first_stop_ms = [], time.time() * 1_000
    for node in "123":
        cluster.ok("run", f"job-{node}", "--", "true")
        assert export()[: len(before)] == before
        before = export()
        cluster.ok("node", "stop", node)
        cluster.ok("node", "replace", node, "--start", "--yes")
        until_sync(lambda: cluster.run("status", "--check")[0] == 0)
    assert (export(), len(before)) == (before, 5)
    assert len(json.loads(cluster.ok("locks", "stats", "--json"))["rows"]) == 5
    events = map(json.loads, cluster.ok("events", "--since", "1h", "--json").splitlines())
    assert "domain" in [event.get("what") for event in events if event["time_ms"] < first_stop_ms]
    cluster.ok("release", "key", token)


def test_doctor_reports_a_dead_node_once_and_its_hint_repairs_the_cluster(cluster):
    cluster.ok(*START)
    kill([cluster.pids()[2]])
    until_sync(lambda: cluster.run("status")[0] == 0)
    code, out, err = cluster.run("doctor")
    assert (code, out.endswith(", 1 failed\n"), err.count("hint:")) == (9, True, 1), out + err
    cluster.ok(*re.search("`ticketing (.*)`", err)[1].split())
    until_sync(lambda: cluster.run("doctor")[0] == 0)


def test_replacing_a_running_local_node_names_both_steps(cluster):
    cluster.ok(*START)
    code, _, err = cluster.run("node", "replace", "2", "--yes", "--no-wait")
    assert code == 0
    assert err.index("ticketing node stop node-2") < err.index("ticketing node start --config")


def test_recover_on_one_machine_and_end_the_wait(cluster):
    cluster.ok(*START)
    cluster.ok("node", "stop", "--all", "--yes")
    follow(cluster, "quorum-loss", "All nodes on one machine")
    token = cluster.ok("acquire", "key", "--lease", "250")

    kill_all(cluster)
    with cluster.start(*START) as starting:
        assert any("waiting for leases" in line for line in starting.stderr)
        follow(cluster, "quorum-loss", "End the wait early")
        assert "is serving" in starting.communicate()[0]
    assert int(cluster.ok("acquire", "key")) > int(token)


def test_recover_without_any_state(cluster):
    for number in (1, 2, 3):
        shutil.rmtree(cluster.path / f"node-{number}/state")
        # One at a time, as on separate hosts: --all would form the domain by itself.
        assert cluster.run("node", "start", number, "--detach", "--wait", "0")[0] == 7
    until_sync(lambda: "majority lost" in cluster.run("status")[1])
    highest = int(time.time() + 86_400) << 20  # Above what the wall clock would give.
    follow(cluster, "incidents/recover-by-hand", "If every `state/` directory is lost", HIGHEST=str(highest))
    follow(cluster, "quorum-loss", "End the wait early")
    assert int(cluster.ok("acquire", "key")) > highest
