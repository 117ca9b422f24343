"""The inspecting commands against nodes of 1.1, and during an upgrade from it."""

import asyncio

import pytest

from tests.support.cli_in_process import run
from tests.support.cluster import PROJECT
from tests.support.releases import restart
from tests.support.waiting import until_async
from ticketing import TicketBroker


@pytest.mark.parametrize("commit", ["0817268"])
async def test_commands_work_or_name_the_upgrade(make_cluster, previous, tmp_path):
    cluster = make_cluster(program=previous)
    cluster.start()
    leader = await cluster.wait_healthy()
    first, second = cluster.others(leader)
    nodes = "".join(
        f'[[nodes]]\nname = "{node.place}"\nadmin = "{node.admin}"\n' for node in (first, second, leader)
    )
    (tmp_path / "admin.toml").touch(mode=0o600)
    (tmp_path / "admin.toml").write_text(f'token = "{leader.admin_token}"\n{nodes}')

    async def cli(command, code=0):
        return await asyncio.to_thread(run, tmp_path, f"{command} --admin-config admin.toml", code)

    def broker(name):
        return TicketBroker([node.client for node in cluster.nodes], token=cluster.token, name=name)

    async with broker("payroll") as payroll, broker("colleague") as colleague:
        tickets = [
            await each.lock(key, wait=20, lease=200).acquire()
            for each, key in ((payroll, "a/2"), (colleague, "a/1"))
        ]
        listed = await cli("locks list a/ --sort age -o json")
        assert [(lock["key"], lock["waiting"]) for lock in listed["locks"]] == [("a/2", 0), ("a/1", 0)]
        assert "revoked 1 of 1 grant" in await cli("locks revoke --holder colleague --reason r --yes")
        assert "a/1 revoked" in await cli("events --all")
        assert "revoked" in await cli("locks history a/1")
        for command in ("clients", "locks history --since 1h"):
            assert "upgrade the nodes" in await cli(command, 1)

        await restart(first, PROJECT)
        if (leader := await cluster.wait_healthy()) is not first:
            await leader.admin_request("POST", "/v1/transfer", {"to": first.place})
        await cluster.leader([first])
        assert await colleague.release("a/2", tickets[0].token)
        for ticket in tickets:
            ticket.detach()

    async def old_node_has_applied_it():
        return (await second.admin_request("GET", "/v1/status"))["locks"]["held"] == 0

    await until_async(old_node_has_applied_it, "the release", 20)
    assert "by colleague" in await cli("locks history a/2")
    assert "need nodes of version 1.2" in await cli("locks history --holder payroll")
