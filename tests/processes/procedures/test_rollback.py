"""A node rolls back to an older version, which comes from the git history."""

import pytest

from tests.support.cluster import checkout, wait_status
from tests.support.releases import restart
from tests.support.waiting import until_async
from ticketing import TicketBroker, Unsupported
from ticketing.config.edit import set_values

pytestmark = [pytest.mark.process, pytest.mark.slow]


async def test_older_node_rejoins_once_readers_and_mixed_limits_are_gone(make_cluster):
    cluster = make_cluster()
    cluster.start()
    node = cluster.others(await cluster.wait_healthy())[0]
    async with TicketBroker(cluster.addresses, token=cluster.token) as broker:
        reader = await broker.lock("report", shared=True).acquire()
        small, large = [await broker.semaphore("pool", n, allow_other_limits=True).acquire() for n in (3, 5)]
        noted = await broker.lock("leader", note="10.0.3.7:8080").acquire()
        node.terminate()
        assert await node.ended() == 0
        node.program = checkout("6077f92")
        node.start()

        async def readers_are_refused():
            try:
                await (await broker.lock("other", shared=True).acquire()).release()
            except Unsupported:
                return True
            return False

        await until_async(readers_are_refused, "the leader to refuse new readers")
        assert await reader.release()
        assert (await wait_status(node))["role"] == "waiting"
        assert await small.release()
        leader = await cluster.wait_healthy()
        assert await readers_are_refused()

        await leader.admin_request("POST", "/v1/transfer", {"to": node.place, "reason": "a test"})

        async def older_node_leads():
            return await cluster.leader() is node

        await until_async(older_node_leads, "the older node to lead")
        async with broker.semaphore("pool", 5) as permit:
            assert permit.slot == small.slot
        assert [await large.release(), await noted.release()] == [True, True]


async def test_version_1_2_suspends_recovery_by_a_majority_until_it_is_upgraded(make_cluster):
    cluster = make_cluster(options=["--auto-recover", "--recover-with", "majority"])
    cluster.start()
    await cluster.wait_healthy()
    absent, other, node = cluster.nodes

    async def counts(*nodes):
        return all([not (await wait_status(each))["membership"]["majority"]["obstacle"] for each in nodes])

    set_values(node.config, {"cluster.recover_with": None})
    await restart(node, checkout("f5aab883"))
    await cluster.wait_healthy()
    assert not await counts(absent)
    assert not await counts(other)

    set_values(node.config, {"cluster.recover_with": "majority"})
    await restart(node, absent.program)
    before = await wait_status(await cluster.wait_healthy())
    await until_async(lambda: counts(node, other), "the covers are open")
    await absent.pause()
    for each in (node, other):
        each.kill()
        each.start()
    after = await wait_status(await cluster.leader(among=[node, other]))
    assert int(after["locks"]["next_token"]) > int(before["locks"]["next_token"])
    absent.resume()
    assert (await wait_status(await cluster.wait_healthy()))["domain"] == after["domain"]
