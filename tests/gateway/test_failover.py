"""HTTP callers through the loss of a leader, and then of the majority."""

import asyncio
import json
import os

import pytest

from tests.gateway.support import gateway_process, program, queued
from tests.support.waiting import eventually, until_sync
from ticketing import TicketBroker
from ticketing.operate.local.cluster import DevCluster

pytestmark = pytest.mark.process

CURL_LOOP = """
call() { curl -sS --noproxy '*' "$URL/v1/$1" -H "Authorization: Bearer $TOKEN" --json "$2" $3; }
until [ -e stop ]; do
  grant=$(call acquire '{"key": "seat", "wait": 50, "lease": 250}' --fail) || exit 1
  echo "enter curl $grant" >> history
  sleep 0.01
  echo "leave curl $grant" >> history
  while call release "$grant" | grep -qE 'indeterminate|unavailable'; do :; done
done
"""


def kill_leader(cluster):
    name = until_sync(lambda: [name for name, status in cluster.statuses().items() if status.serving])[0]
    process = next(node.process for node in cluster.nodes if node.name == name)
    process.kill()
    process.wait()


async def readiness(api):
    return (await api.request("GET", "/readyz")).code


@pytest.fixture
def three():
    with DevCluster(3) as cluster:
        cluster.wait_for(cluster.view, "a leader")
        with gateway_process(cluster) as (api, _):
            yield cluster, api


async def test_curl_and_python_never_overlap_through_a_leader_kill(three, tmp_path):
    program("curl")
    (cluster, api), history, stop = three, tmp_path / "history", tmp_path / "stop"
    history.touch()

    def record(step, ticket):
        with history.open("a") as file:
            file.write(f'{step} python {{"token": {ticket.token}}}\n')

    async def python_loop():
        async with TicketBroker([node.spec.client for node in cluster.nodes], token=api.token) as broker:
            while not stop.exists():
                async with broker.lock("seat", wait=50, lease=250) as ticket:
                    record("enter", ticket)
                    await asyncio.sleep(0.01)
                    record("leave", ticket)

    async def curl_loop():
        env = os.environ | {"URL": str(api.url), "TOKEN": api.token}
        shell = await asyncio.create_subprocess_shell(CURL_LOOP, cwd=tmp_path, env=env)
        assert await shell.wait() == 0

    async def both_make_progress():
        async def enough():
            return all(history.read_text()[start:].count(f"leave {who}") >= 15 for who in ("curl", "python"))

        start = len(history.read_text())
        await eventually(enough, True)

    async with asyncio.TaskGroup() as tasks:
        for loop in (python_loop, curl_loop) * 2:
            tasks.create_task(loop())
        try:
            await both_make_progress()
            await asyncio.to_thread(kill_leader, cluster)
            await both_make_progress()
        finally:
            stop.touch()
    lines = history.read_text().splitlines()
    assert [line.replace("enter", "leave") for line in lines[::2]] == lines[1::2]
    tokens = [int(json.loads(line.split(" ", 2)[2])["token"]) for line in lines[::2]]
    assert tokens == sorted(set(tokens))


async def test_errors_stay_distinct_as_nodes_fail(three):
    cluster, api = three
    grant = await api.ok("acquire", key="seat", lease=250)
    waiter = asyncio.create_task(api.ok("acquire", key="seat", wait=50))
    await queued(cluster, "seat", 1)
    state = await api.ok("inspect", key="seat")
    watcher = asyncio.create_task(api.ok("watch", **state, wait=50))
    kill_leader(cluster)
    await queued(cluster, "seat", 1)
    assert await api.using("wrong").code("acquire", key="free") == "auth"
    assert await readiness(api) == "ok"
    await api.ok("release", **grant)
    grant = await waiter
    assert [holder["token"] for holder in (await watcher)["holders"]] == [grant["token"]]
    kill_leader(cluster)
    assert await api.code("release", **grant) == "indeterminate"
    # The release's last attempt may still close the session, which makes an acquire on it indeterminate.
    await eventually(lambda: api.code("acquire", key="free", wait=0), "unavailable")
    await eventually(lambda: api.code("acquire", key="free", wait=0.1), "unavailable")
    await eventually(lambda: readiness(api), "unavailable")
