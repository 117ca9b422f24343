"""Clients that predate scopes work inside one, and get a final refusal outside it."""

import asyncio
import subprocess
import sys

import pytest

from tests.processes.access.running_node import running_node
from tests.support.cluster import environment
from tests.support.releases import RELEASES

pytestmark = pytest.mark.slow

JOB = """
import asyncio, os, sys
import {module} as library

async def main():
    assert library.__file__.startswith(os.getcwd())
    broker = library.TicketBroker([sys.argv[1]], token="scoped")
    assert await broker.wait_ready(30)
    ticket = await broker.acquire("billing/a", {times})
    try:
        await broker.acquire("shop/a", {times})
    except library.TicketError as error:
        print(str(error.kind).lower().rpartition(".")[2])
    print(await ticket.release())

asyncio.run(main())
"""


@pytest.mark.parametrize("commit", [RELEASES["0.1.0"]])
@pytest.mark.parametrize(
    ("fixture", "module", "times", "kind"),
    [
        ("previous", "ticketing", "250, 250, 0", "busy"),
        ("published", "saro_ticketing", "250, 250", "timeout"),
    ],
)
async def test_an_old_client_fails_without_waiting_or_retrying(
    request, tmp_path, commit, fixture, module, times, kind
):
    folder = request.getfixturevalue(fixture)
    async with running_node(tmp_path) as (service, _):
        clients = service.node.clients
        done = await asyncio.to_thread(
            subprocess.run,
            [sys.executable, "-c", JOB.format(module=module, times=times), service.spec.client],
            cwd=folder,
            env=environment(PYTHONPATH=str(folder)),
            capture_output=True,
            text=True,
            timeout=60,
        )
        assert done.stdout.split() == [kind, "True"], done.stderr
        assert clients.access.denied == {"scoped": 1}
