"""The commands against real node processes."""

import json
import os
import re
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.cli_process import TIMEOUT_S, Ticketing, command
from tests.support.cluster import free_client_port
from tests.support.waiting import until_sync
from ticketing.operate.local.cluster import DevCluster
from ticketing.operate.local.processes import _detached, start_detached
from ticketing.server.shell.state_dir import running_pid

pytestmark = pytest.mark.process


@pytest.fixture(scope="module")
def cluster() -> Iterator[DevCluster]:
    with DevCluster(3) as running:
        running.wait_for(running.view, "a leader", within_s=TIMEOUT_S)
        yield running


@pytest.fixture
def ticketing(cluster: DevCluster) -> Ticketing:
    return Ticketing(cluster.config)


def test_lock_outlives_acquire_until_released(ticketing: Ticketing) -> None:
    code, out, err = ticketing.run("acquire", "plain", "--wait", "0")
    assert (code, err) == (0, "")
    token = out.strip()
    assert int(token) > 0
    code, out, err = ticketing.run("acquire", "plain", "--wait", "0")
    assert (code, out) == (3, "")
    assert re.fullmatch(rf"error: plain is held by ticketing \S+ \d+ \(fencing token {token}, .*\)\n", err)
    code, out, err = ticketing.run("acquire", "plain", "--wait", "1")
    assert (code, out) == (3, "")
    assert err.startswith("error: plain was not granted within 1 s: it is held by ticketing ")
    assert ticketing.run("release", "plain", token) == (0, "released\n", "")
    code, out, _ = ticketing.run("release", "plain", token, "-o", "json")
    assert code == 10
    assert json.loads(out) == {"key": "plain", "token": token, "released": False}


def test_json_has_tokens_as_strings(ticketing: Ticketing) -> None:
    code, out, _ = ticketing.run("acquire", "--key", "-json", "--lease", "240", "-o", "json")
    result = json.loads(out)
    assert (code, result["key"]) == (0, "-json")
    assert result["token"].isdigit()
    assert 120 < result["lease_seconds"] <= 240
    assert result["domain"].split(".")[0].isdigit()
    assert ticketing.run("release", result["token"], "--key", "-json")[0] == 0


def test_lock_is_released_after_the_command(ticketing: Ticketing) -> None:
    show = "echo $TICKETING_KEY $TICKETING_FENCING_TOKEN; exit 5"
    code, out, err = ticketing.run("acquire", "job", "--", "sh", "-c", show)
    key, token = out.split()
    assert (code, key, err) == (5, "job", "")
    code, out, _ = ticketing.run("acquire", "job", "--wait", "0", "--", "sh", "-c", show)
    assert code == 5
    assert int(out.split()[1]) > int(token)


def test_fail_code_replaces_exit_code_3(ticketing: Ticketing) -> None:
    assert ticketing.run("acquire", "taken", "--wait", "0")[0] == 0
    code, out, err = ticketing.run(
        "acquire", "taken", "--wait", "0", "--fail-code", "44", "--", "echo", "ran"
    )
    assert (code, out) == (44, "")
    assert "taken is held by ticketing " in err


def test_ctrl_c_leaves_the_queue(ticketing: Ticketing, cluster: DevCluster) -> None:
    key = "queue"
    token = ticketing.run("acquire", key, "--wait", "0")[1].strip()
    waiting = ticketing.start("acquire", key, "--wait", "60", "--", "echo", "ran")
    until_sync(lambda: any(s.locks.waiting for s in cluster.statuses().values()))
    waiting.send_signal(signal.SIGINT)
    out, err = waiting.communicate(timeout=TIMEOUT_S)
    assert (waiting.returncode, out) == (-signal.SIGINT, "")
    assert "Traceback" not in err
    assert ticketing.run("release", key, token)[0] == 0
    assert ticketing.run("acquire", key, "--wait", "0")[0] == 0


def test_interrupted_acquire_prints_json(ticketing: Ticketing, cluster: DevCluster) -> None:
    assert ticketing.run("acquire", "interrupted", "--wait", "0")[0] == 0
    waiting = ticketing.start("acquire", "interrupted", "--wait", "60", "--json")
    until_sync(lambda: any(s.locks.waiting for s in cluster.statuses().values()))
    waiting.terminate()
    error = json.loads(waiting.communicate(timeout=TIMEOUT_S)[0])["error"]
    assert (waiting.returncode, error["exit_code"], error["code"]) == (143, 143, "interrupted")


def test_lock_is_released_if_the_disk_is_full(ticketing: Ticketing) -> None:
    with Path("/dev/full").open("w") as full:
        done = subprocess.run(
            command("acquire", "full"),
            stdout=full,
            stderr=subprocess.PIPE,
            text=True,
            timeout=TIMEOUT_S,
            check=False,
            env=ticketing.environment,
        )
    assert done.returncode == 1
    assert ticketing.run("acquire", "full", "--wait", "0")[0] == 0


def test_wrong_client_token_is_refused_and_not_printed(ticketing: Ticketing) -> None:
    code, _, err = ticketing.run("acquire", "x", TICKETING_TOKEN="wrong-but-secret")
    assert code == 8
    assert "wrong-but-secret" not in err


def test_status_lists_every_node(ticketing: Ticketing, cluster: DevCluster) -> None:
    code, out, _ = ticketing.run("status", "-o", "json")
    result = json.loads(out)
    assert (code, result["served"], result["redundancy"]) == (0, True, 1)
    assert [node["place"] for node in result["nodes"]] == ["node-1", "node-2", "node-3"]
    assert all(isinstance(node["node_id"], str) for node in result["nodes"])
    code, out, _ = ticketing.run("status")
    assert code == 0
    assert result["domain"] in out


def test_node_command_lines_contain_no_secret(cluster: DevCluster) -> None:
    planned = cluster.cluster
    for node in cluster.nodes:
        line = Path(f"/proc/{node.pid}/cmdline").read_text()
        for secret in (planned.client_token, planned.peer_secret, planned.admin_token):
            assert secret not in line


def test_waiting_command_survives_a_leader_crash(ticketing: Ticketing, cluster: DevCluster) -> None:
    """This test kills a node, so it must be the last one that uses the shared cluster."""
    token = ticketing.run("acquire", "survivor", "--wait", "0")[1].strip()
    waiting = ticketing.start(
        "acquire", "survivor", "--wait", "60", "--", "sh", "-c", "echo $TICKETING_FENCING_TOKEN"
    )
    until_sync(lambda: any(s.locks.waiting for s in cluster.statuses().values()))
    leader = next(name for name, status in cluster.statuses().items() if status.serving)
    next(node for node in cluster.nodes if node.name == leader).send(signal.SIGKILL)
    until_sync(lambda: any(status.serving for other, status in cluster.statuses().items() if other != leader))
    assert ticketing.run("release", "survivor", token)[0] == 0
    out, err = waiting.communicate(timeout=TIMEOUT_S)
    assert waiting.returncode == 0, err
    assert int(out) > int(token)
    code, out, _ = ticketing.run("status", "--check", "-o", "json")
    assert code == 9
    assert [node["reachable"] for node in json.loads(out)["nodes"]].count(False) == 1


@pytest.mark.slow
def test_operations_keep_a_held_lock(tmp_path: Path) -> None:
    """With TLS: rotate tokens and certificates, restart every node, move one, and stop the cluster."""
    base = free_client_port(3)
    folder = tmp_path / "c"
    ticketing = Ticketing(folder / "client.toml")
    made = ticketing.run("init", "--tls", "--client-port", str(base), "--dir", str(folder), "-o", "json")
    assert json.loads(made[1])["tls"] == str(folder / "ca" / "ca.pem")
    try:
        for n in (1, 2, 3):
            start_detached(folder / f"node-{n}")
        code, token, err = ticketing.run("acquire", "kept", "--wait", "20", "--lease", "250")
        assert code == 0, err
        for words in (
            ("token", "add"),
            ("token", "remove", "--old", "--yes"),
            ("token", "add", "--kind", "peer"),
            ("token", "remove", "--kind", "peer", "--old", "--yes"),
            ("token", "add", "--kind", "admin"),
            ("token", "remove", "--kind", "admin", "--old", "--yes"),
            ("cert", "renew"),
            ("cert", "add-ca"),
            ("cert", "use-ca", "--yes"),
            ("cert", "remove-ca", "--yes"),
            ("node", "restart", "--rolling"),
            ("node", "replace", "--node", "2", "--host", "127.0.0.2", "--start", "--yes"),
            ("status", "--check"),
            ("doctor",),
        ):
            code, out, err = ticketing.run(*words)
            assert code == 0, f"{words}: {out}{err}"
        shown = json.loads(ticketing.run("locks", "show", "kept", "-o", "json")[1])
        assert shown["lock"]["token"] == token.strip()
        nodes = json.loads(ticketing.run("node", "list", "-o", "json")[1])["nodes"]
        assert sorted(node["node_id"] for node in nodes) == ["1", "3", "4"], (
            "only the replacement is a new member"
        )
        code, _, err = ticketing.run("locks", "revoke", "kept", token.strip(), "--reason", "test", "--yes")
        assert code == 0, err
        assert ticketing.run("release", "kept", token.strip())[0] == 10
        code, out, err = ticketing.run("node", "stop", "--all", "--yes")
        assert (code, out) == (0, "node-1 has stopped\nnode-2 has stopped\nnode-3 has stopped\n")
        assert re.fullmatch(
            r"A holder keeps its lock only until its lease expires\. .* at [\d:]{8} UTC\.\n", err
        )
        assert ticketing.run("status")[0] == 7
    finally:
        for state in folder.rglob("state"):
            if pid := running_pid(state):
                os.kill(pid, signal.SIGKILL)
        while _detached:
            with _detached.pop() as process:
                process.kill()


@pytest.mark.slow
def test_demo_passes_its_checks() -> None:
    done = subprocess.run(command("demo"), capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 0, done.stderr
    assert done.stdout.splitlines()[-1].startswith("All checks passed")
