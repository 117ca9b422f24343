"""What a waiting command prints."""

import asyncio
import contextlib

import pytest

from tests.support.cli_process import TIMEOUT_S
from tests.support.waiting import until
from ticketing.cli.locking import wait_report
from ticketing.cli.locking.connection import LockRequest, open_broker, request_lock
from ticketing.cli.locking.wait_report import QueuePosition
from ticketing.client import Holder, KeyState
from ticketing.common.inputs.client_file import read_client_file


@pytest.mark.parametrize(
    ("states", "numbers"),
    [
        ([(1, 3), (1, 9), (2, 8), (3, 8), (4, 8)], [3, 3, 2, 1, 1]),
        ([(1, 3), (1, 2), (1, 2)], [3, 3, 2]),
        ([(1, 3), (1, 1), (1, 3)], [3, 3, 3]),
        ([(1, 0), (1, 4)], [0, 4]),
    ],
    ids=["others join and are served", "one ahead leaves", "a new leader", "not queued yet"],
)
def test_position_follows_the_holders_and_the_queues_length(states, numbers):
    position, found = QueuePosition(), []
    for token, waiting in states:
        holder = Holder(token, "job", "", 1, 29, 30, ("k",), shared=False, limit=None, slot=None)
        position.update(KeyState("k", (holder,), 1, waiting, None, token))
        found.append(position.number)
    assert found == numbers


@contextlib.asynccontextmanager
async def waiting_step(node):
    access = read_client_file(node.config)
    async with open_broker(access) as broker:
        step = asyncio.create_task(
            request_lock(broker, access, LockRequest(("k",), 3600, 30, 0, logs_wait=True))
        )
        try:
            yield
        finally:
            step.cancel()
            await asyncio.wait([step])


@pytest.fixture
def printed(monkeypatch):
    lines = []
    monkeypatch.setattr(wait_report, "say", lines.append)
    monkeypatch.setattr(wait_report, "REMIND_S", 0.05)
    monkeypatch.setattr(wait_report, "SHOW_WAIT_S", 0.05)

    async def reminded(text):
        def count():
            return sum(line.startswith("Still waiting after") and text in line for line in lines)

        await until(lambda: count() >= 2, f"{text!r} is repeated", TIMEOUT_S)

    return reminded


@pytest.mark.process
async def test_waiting_step_repeats_its_position(ticketing_node, ticketing_broker, printed):
    async with ticketing_broker.lock("k"), contextlib.AsyncExitStack() as first:
        await first.enter_async_context(waiting_step(ticketing_node))
        await printed("about number 1 in the queue")
        async with waiting_step(ticketing_node):
            await printed("2 waiting); this request is about number 2 in the queue")
            await printed("2 waiting); this request is about number 1 in the queue")


@pytest.mark.process
async def test_waiting_step_is_not_silent_in_an_outage(ticketing_node, printed):
    ticketing_node.stop()
    async with waiting_step(ticketing_node):
        await printed("no leader has answered")
