"""`ticketing.testing`, used as an application's tests would use it."""

import asyncio
import os
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.runbook import examples
from ticketing import BrokerClosed
from ticketing.testing import TemporaryNode

pytestmark = pytest.mark.process

ROOT = Path(__file__).parents[2]
OWN_PACKAGE = """
import sys

assert "ticketing" not in sys.modules
import ticketing

def test_unrelated():
    assert ticketing.PRICE == 12

def test_with_the_fixture(ticketing_node):
    pass
"""
FROM_CONFIG = """
from ticketing import TicketBroker

def test_from_config_finds_the_node(ticketing_node):
    with TicketBroker.from_config() as broker:
        ticket = broker.acquire_sync("key", 5, 30, 0)
        assert ticketing_node.expire("key") == ticket.token
        assert not ticket.release_sync()
"""


@pytest.fixture(scope="module")
def node():
    with TemporaryNode() as running:
        yield running


@pytest.mark.parametrize("key", ["seat", "a/b/revoke", "좌석?#%2F", "..", "{user}:1"])
async def test_expire_hands_the_key_to_the_next_caller(node, key):
    broker = node.broker()
    first = await broker.acquire(key, 30, 250, 0)
    waiter = asyncio.ensure_future(broker.acquire(key, 30, 250, 0))
    assert node.expire(key) == first.token
    async with await waiter as second:
        assert second.token > first.token
        assert not first.lost
        assert not await first.extend()
        assert not await first.release()
    with pytest.raises(LookupError):
        node.expire(key)


def test_nodes_are_independent_and_clean_up_after_an_error(node):
    other = TemporaryNode()
    with pytest.raises(ZeroDivisionError), other:  # noqa: PT012
        config, (host, port) = other.config, other.address.split(":")
        with node.broker().acquire_sync("key", 5, 30, 0), other.broker().acquire_sync("key", 5, 30, 0):
            raise ZeroDivisionError
    assert not config.parent.exists()
    socket.create_server((host, int(port))).close()
    with pytest.raises(RuntimeError):
        other.broker()


def run_pytest(project, plugin, **variables):
    """Run pytest as `python -m pytest` does, with the project first on the import path."""
    variables |= {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTHONPATH": str(ROOT)}
    command = [sys.executable, "-m", "pytest", "-q", "-p", plugin]
    return subprocess.run(
        command, cwd=project, env=os.environ | variables, capture_output=True, text=True, timeout=100
    ).stdout


def test_the_guide_runs_in_another_project_despite_inherited_settings(tmp_path, node):
    tests = examples("clients/python/README.md", "Test your code")
    (tmp_path / "test_app.py").write_text("\n".join([*tests, FROM_CONFIG]))
    (tmp_path / "uvloop.py").write_text("raise SystemExit('the node imported from the project')")
    assert "5 passed" in run_pytest(
        tmp_path, "pytest_ticketing", TICKETING_ADDRS=node.address, TICKETING_TOKEN=node.token
    )


def test_the_fixtures_load_without_autoloading_and_use_a_node_that_already_runs(tmp_path, node):
    same_node = (
        f"def test_same_node(ticketing_node):\n    assert ticketing_node.address == {node.address!r}\n"
    )
    (tmp_path / "test_app.py").write_text(FROM_CONFIG + same_node)
    assert "2 passed" in run_pytest(
        tmp_path, "ticketing.testing.plugin", TICKETING_TEST_CONFIG=str(node.config)
    )


def test_a_project_keeps_its_own_package_named_ticketing(tmp_path):
    (tmp_path / "ticketing").mkdir()
    (tmp_path / "ticketing/__init__.py").write_text("PRICE = 12")
    (tmp_path / "test_app.py").write_text(OWN_PACKAGE)
    output = run_pytest(tmp_path, "pytest_ticketing")
    assert "1 passed, 1 error" in output
    assert f"{tmp_path}/ticketing/__init__.py'> hides the lock service's package" in output


def test_loading_the_plugin_imports_no_server_dependency():
    program = "import sys, ticketing.testing.plugin; print(*sys.modules)"
    loaded = subprocess.check_output([sys.executable, "-c", program], text=True).split()
    assert not {"msgspec", "aiohttp", "typer", "cryptography", "ticketing.cli"} & set(loaded)


async def test_leaving_the_block_in_an_async_test_closes_its_brokers():
    with TemporaryNode() as node:
        broker = node.broker()
        async with broker.lock("key"):
            pass
    with pytest.raises(BrokerClosed):
        await broker.acquire("key", 0, 30, 0)


WITH_WORKERS = """
import multiprocessing
from concurrent.futures import ProcessPoolExecutor

import pytest
from ticketing import TicketBroker

def holder_seen_by(broker):
    return (broker or TicketBroker.from_config()).inspect_sync("key").holders[0].token

@pytest.fixture(scope="module")
def lasting_pool():
    with new_pool() as pool:
        yield pool

def new_pool():
    return ProcessPoolExecutor(1, multiprocessing.get_context("forkserver"))

if EARLY:
    def test_that_starts_the_workers_without_a_node(lasting_pool):
        lasting_pool.submit(int).result()

@pytest.mark.parametrize("turn", ["first", "second"])
def test_workers_reach_this_tests_node(ticketing_broker, lasting_pool, turn):
    with ticketing_broker.lock("key") as ticket, TicketBroker.from_config() as own, new_pool() as pool:
        # A worker's own call of `from_config` needs the environment of a test with a node.
        for broker in [ticketing_broker, own] + [None] * (not EARLY):
            for each in pool, lasting_pool:
                assert each.submit(holder_seen_by, broker).result() == ticket.token
"""


@pytest.mark.parametrize("early", [False, True], ids=["started with a node", "started before"])
def test_the_fixtures_reach_workers_that_outlive_a_test(tmp_path, early):
    (tmp_path / "test_app.py").write_text(f"EARLY = {early}{WITH_WORKERS}")
    assert f"\n{2 + early} passed" in run_pytest(tmp_path, "pytest_ticketing")
