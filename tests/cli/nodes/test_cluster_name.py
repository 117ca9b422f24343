"""The cluster's name goes from `init` through the nodes to `status` and the confirmations."""

import asyncio
import io

import pytest

from tests.support.cli_in_process import run
from tests.support.terminal import on_terminal
from ticketing import TicketBroker


@pytest.mark.process
async def test_name_is_shown_and_changes_without_a_restart(make_cluster, monkeypatch):
    monkeypatch.setattr("sys.stdin", io.StringIO())
    cluster = make_cluster(3, ("--name", "prod-eu"))
    cluster.start()
    leader = await cluster.wait_healthy()

    async def command(line, code=0):
        return await asyncio.to_thread(run, cluster.folder, line, code)

    await command("token add --name support --read-only")
    assert (await command("status --config tokens/support")).startswith("cluster prod-eu\n")
    async with TicketBroker.from_config(cluster.folder) as broker, broker.lock("seat") as ticket:
        for line in (
            f"locks revoke seat {ticket.token} --reason test",
            "node stop --all",
            "token remove --name support",
            "resize --nodes 5",
        ):
            assert "Cluster: prod-eu\n" in await command(line, 2)

    for line in (
        "locks show seat",
        "locks list",
        "locks history",
        "clients",
        "events",
        "clock",
        "token list",
    ):
        shown = await asyncio.to_thread(on_terminal, *line.split(), "--config", str(cluster.folder))
        assert shown.lines[0] == "Cluster: prod-eu", line
        assert "prod-eu" not in await command(line, None)
    for line in ("status", "node list", "top --once"):
        shown = await asyncio.to_thread(on_terminal, *line.split(), "--config", str(cluster.folder))
        assert "prod-eu" in shown.lines[0]
        assert "Cluster:" not in shown.raw

    leader.config.write_text(leader.config.read_text().replace("prod-eu", "live"))
    await leader.admin_request("POST", "/v1/reload", {})
    assert (await command("status -o json"))["name"] == "live, prod-eu"
    assert (await leader.status())["process"]["restart_needed"] == []


@pytest.mark.parametrize("name", ["a/b", "x" * 33])
def test_invalid_name_is_refused_as_an_option_and_in_a_file(tmp_path, name):
    assert "--name must be at most 32" in run(tmp_path, f"init --name {name}", 2)
    run(tmp_path, "init --nodes 1")
    file = tmp_path / "ticketing-cluster/node-1/node.toml"
    file.write_text(file.read_text().replace('# name = "production"', f'name = "{name}"'))
    assert "cluster.name: must be at most 32" in run(tmp_path, f"config check {file}", 2)
