"""The client in programs that replace parts of `time` or `ssl`."""

import subprocess
import sys

import pytest

from tests.support.self_signed import certificate, server_context
from tests.support.threaded_server import ThreadedServer

pytestmark = pytest.mark.process

FROZEN_DATE = """
import asyncio, sys, threading, freezegun
from ticketing import TicketBroker
from ticketing.testing import TemporaryNode

async def lock():
    async with node.broker() as broker, broker.lock("key"):
        pass

extended = threading.Event()
with freezegun.freeze_time(sys.argv[1]), TemporaryNode() as node:
    asyncio.run(lock())
    broker = TicketBroker.from_config(node.config, on_event=lambda e: e.kind == "extended" and extended.set())
    with broker.lock("key", lease=4):
        print(extended.wait(30))
    print(broker.drain_sync(30))
"""
EARLIER_PATCHES = """
import sys, freezegun, ticketing
from unittest import mock

with freezegun.freeze_time("2020-01-01"):
    print("ticketing.client" in sys.modules)
with mock.patch("ticketing.client.TicketBroker"):
    ticketing.TicketBroker()
print(isinstance(ticketing.TicketBroker, mock.Mock))
"""
TRUSTSTORE = """
import pathlib, sys, truststore
truststore.inject_into_ssl()
from ticketing import TicketBroker, TicketError

address, own, other = sys.argv[1], *map(pathlib.Path, sys.argv[2:])
for options in ({"tls": "system-roots"}, {"tls": own}, {"tls": other}, {"ca_pem": other.read_text()}):
    try:
        with TicketBroker([address], **options) as broker:
            for _ in range(100):  # enough for a direct connection
                broker.lock("key").acquire_sync().release_sync()
        print("trusted")
    except TicketError as error:
        print("refused" if "certificate" in str(error) else error)
"""


def words(program, *arguments):
    return subprocess.check_output(
        [sys.executable, "-c", program, *arguments], text=True, timeout=120
    ).split()


@pytest.mark.parametrize("date", ["2020-01-01", "2090-01-01"])
def test_a_temporary_node_starts_locks_and_extends_under_a_frozen_date(date):
    assert words(FROZEN_DATE, date) == ["True", "True"]


def test_truststore_adds_no_system_root_to_a_named_ca(tmp_path_factory, monkeypatch, request):
    own, other = (certificate(tmp_path_factory.mktemp(name), name) for name in ("own", "other"))
    monkeypatch.setenv("SSL_CERT_FILE", str(own))
    server = ThreadedServer(server_context(own))
    request.addfinalizer(server.stop)
    assert words(TRUSTSTORE, server.address, own, other) == ["trusted", "trusted", "refused", "refused"]


def test_an_earlier_tests_freeze_or_mock_leaves_no_trace_in_the_package():
    """A library that is first imported under a freeze keeps the frozen clock, and its later calls hang."""
    assert words(EARLIER_PATCHES) == ["False", "False"]
