"""Starting one node process."""

import re
import signal
import socket
import time
from pathlib import Path

import pytest

from ticketing.operate.config.directory.create import make_cluster, plan_cluster, write_cluster
from ticketing.operate.config.edit import set_values
from ticketing.operate.console.errors import CommandFailed
from ticketing.operate.local.cluster import free_ports
from ticketing.operate.local.processes import _detached, node_pid, start_detached
from ticketing.server.node.settings import NodeSpec


def test_start_leaves_the_tls_warning_to_the_node(
    run_cli, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    cluster = plan_cluster(nodes=3, hosts=("10.0.0.1", "10.0.0.2", "10.0.0.3"), tls=False, now_ms=1)
    write_cluster(cluster, tmp_path / "c")
    monkeypatch.setattr("ticketing.operate.local.in_process.run_node", lambda *_, **__: 0)
    assert run_cli("node", "start", "--config", str(tmp_path / "c/node-1")) == (0, "", "")


def test_slow_start_is_not_reported_as_an_exit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ticketing.operate.local.processes.START_S", 0.0)
    client, admin = free_ports(2)
    spec = NodeSpec("node-1", f"127.0.0.1:{client}", "", f"127.0.0.1:{admin}")
    write_cluster(make_cluster([spec], tls=False, now_ms=time.time_ns() // 1_000_000), tmp_path / "c")
    with pytest.raises(CommandFailed, match=r"process \d+") as failed:
        start_detached(tmp_path / "c/node-1")
    pid = int(re.findall(r"process (\d+)", str(failed.value))[0])
    process = _detached.pop()
    process.kill()
    assert (process.pid, process.wait()) == (pid, -signal.SIGKILL)


@pytest.mark.costly
def test_failed_start_shows_the_log(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        cluster = plan_cluster(nodes=1, client_port=min(port, 63_000), now_ms=1)
        write_cluster(cluster, tmp_path / "c")
        file = tmp_path / "c/node-1/node.toml"
        set_values(file, {"cluster.nodes[1].client": f"127.0.0.1:{port}"})
        with pytest.raises(CommandFailed, match="exited with code 1") as failed:
            start_detached(tmp_path / "c/node-1")
    assert "in use" in str(failed.value)
    assert node_pid(tmp_path / "c/node-1") is None
