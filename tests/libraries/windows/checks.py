"""These tests run inside the Windows interpreter, over TLS."""

import asyncio
import sqlite3
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from ticketing import TicketBroker
from ticketing.cli.main import main
from ticketing.fencing import advance_mark, create_marks
from ticketing.testing import TemporaryNode


def test_the_interpreter_is_for_windows():
    assert sys.platform == "win32"


def test_threads_take_turns(ticketing_broker):
    tokens = []

    def take(_):
        with ticketing_broker.lock("threads", wait=60) as ticket:
            tokens.append(ticket.token)

    # This many blocking calls also open a direct connection.
    with ThreadPoolExecutor(4) as threads:
        list(threads.map(take, range(200)))
    assert tokens == sorted(set(tokens))
    assert len(tokens) == 200


@pytest.mark.parametrize("loop", ["ProactorEventLoop", "SelectorEventLoop"])
def test_tasks_take_turns(ticketing_node, loop):
    tokens = []

    async def take(broker):
        async with broker.lock(loop, wait=60) as ticket:
            await asyncio.sleep(0)
            tokens.append(ticket.token)

    async def contend():
        async with TicketBroker.from_config() as broker:
            await asyncio.gather(*(take(broker) for _ in range(20)))

    with asyncio.Runner(loop_factory=getattr(asyncio, loop)) as runner:
        runner.run(contend())
    assert tokens == sorted(set(tokens))
    assert len(tokens) == 20


def test_a_lease_is_extended_and_fences_a_write(ticketing_broker):
    with (
        ticketing_broker.lock("extended", lease=3) as ticket,
        closing(sqlite3.connect(":memory:")) as database,
    ):
        time.sleep(4)
        assert ticketing_broker.inspect_sync("extended").holders[0].token == ticket.token
        create_marks(database)
        advance_mark(database, "extended", ticket.token)


def test_the_helper_and_the_command_name_the_variable(monkeypatch, capsys):
    monkeypatch.delenv("TICKETING_TEST_CONFIG")
    with pytest.raises(RuntimeError, match="set TICKETING_TEST_CONFIG"), TemporaryNode():
        pass
    assert main(["dev"]) == 2
    assert "TICKETING_TEST_CONFIG" in capsys.readouterr().err
