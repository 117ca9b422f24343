"""Starting and stopping a local cluster of real processes."""

import json
import os
import signal
import socket
import time

import pytest

from tests.support.cli_process import TIMEOUT_S, command, on_terminal
from tests.support.waiting import until_sync
from ticketing.common.inputs.addresses import parse_address

pytestmark = pytest.mark.process
START = ("node", "start", "--all", "--detach", "--json")
STOP = ("node", "stop", "--all", "--yes")


def test_an_empty_restart_waits_only_for_leases_that_were_not_released(cluster):
    cluster.ok(*START)
    # This lease is far longer than a command's timeout, so waiting for it would fail the test.
    first = cluster.ok("acquire", "key", "--wait", "5", "--lease", "250")
    cluster.ok("release", "key", first)
    cluster.ok(*STOP, "--no-resume")
    assert cluster.pids() == [None] * 3
    cluster.ok(*START)
    requested = time.monotonic()
    second = cluster.ok("acquire", "key", "--wait", "0", "--lease", "10")
    cluster.ok(*STOP, "--no-resume")
    cluster.ok(*START)
    assert time.monotonic() - requested >= 10
    assert int(first) < int(second) < int(cluster.ok("acquire", "key", "--wait", "0"))


def test_concurrent_and_repeated_starts_form_one_domain(cluster):
    cluster.ok(*START)
    cluster.ok(*STOP)
    starts = [cluster.start(*START) for _ in range(2)]
    results = [json.loads(start.communicate(timeout=TIMEOUT_S)[0]) for start in starts]
    results.append(json.loads(cluster.ok(*START)))
    assert [start.returncode for start in starts] == [0, 0]
    assert len({result["domain"] for result in results}) == 1
    assert [node["pid"] for result in results for node in result["started"]] == cluster.pids()


def test_two_killed_nodes_need_a_new_domain_and_one_rejoins(cluster):
    def kill_and_start(pids):
        for pid in pids:
            os.kill(pid, signal.SIGKILL)
        until_sync(lambda: cluster.pids().count(None) == len(pids))
        return json.loads(cluster.ok(*START))["domain"]

    domain = json.loads(cluster.ok(*START))["domain"]
    survivor, *others = cluster.pids()
    token = cluster.ok("acquire", "key", "--lease", "5")
    new_domain = kill_and_start(others)
    assert new_domain != domain
    assert cluster.pids()[0] == survivor
    assert int(cluster.ok("acquire", "key", "--wait", "0")) > int(token)
    assert kill_and_start([survivor]) == new_domain


def test_detach_says_which_nodes_are_missing_and_can_be_continued(cluster):
    code, out, _ = cluster.run("node", "start", "2", "--detach", "--wait", "0", "--json")
    assert code == 7
    assert all(name in json.loads(out)["error"]["message"] for name in ("node-1", "node-3"))
    assert [node["place"] for node in json.loads(cluster.ok(*START))["started"]] == ["node-1", "node-3"]


def test_taken_port_is_reported_and_no_node_is_left_running(cluster):
    address = cluster.plan.places[1].client
    with socket.create_server(tuple(parse_address(address))):
        code, _, err = cluster.run(*START)
    assert (code, cluster.pids()) == (1, [None] * 3)
    assert address in err


@pytest.mark.parametrize(("options", "typed"), [(["--all"], b""), ([], b"\n")], ids=["all", "offer accepted"])
def test_one_ctrl_c_is_a_clean_stop(cluster, tmp_path, options, typed):
    log, words = tmp_path / "log", command("node", "start", *options)
    with (
        log.open("w") as stderr,
        on_terminal(words, cwd=cluster.path.parent, stderr=stderr) as (process, keyboard),
    ):
        until_sync(lambda: cluster.pids()[0])
        os.write(keyboard, typed)
        cluster.ok("acquire", "key", "--wait", "50", "--lease", "250", "--", "true")
        os.write(keyboard, b"\x03")
        assert process.wait(TIMEOUT_S) == 0
    assert cluster.pids() == [None] * 3
    assert all(f"node-{n} | " in log.read_text() for n in (1, 2, 3))
    cluster.ok(*START)  # After a kill, this would wait for the 250 s lease.


def test_declined_offer_leaves_one_node(cluster, tmp_path):
    log, words = tmp_path / "log", command("node", "start")
    with (
        log.open("w") as stderr,
        on_terminal(words, cwd=cluster.path.parent, stderr=stderr) as (process, keyboard),
    ):
        os.write(keyboard, b"n\n\n")
        until_sync(lambda: "waiting for nodes" in log.read_text())
        assert cluster.pids()[1:] == [None, None]
        os.write(keyboard, b"\x03")
        assert process.wait(TIMEOUT_S) == 0


def test_without_a_terminal_the_command_itself_is_the_node(cluster):
    process = cluster.start("node", "start")
    until_sync(lambda: cluster.pids() == [process.pid, None, None])
    process.terminate()
    assert "node-2, node-3" in process.communicate(timeout=TIMEOUT_S)[1]
