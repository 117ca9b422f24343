"""Host name resolution and IPv6."""

import asyncio
import socket

import pytest

from tests.client.support.fake_server import Server, run_pending, stop_listening, until
from tests.client.support.lock_table import FakeLockTable
from ticketing.client import TicketBroker
from ticketing.client.net import resolver

Places = list[tuple[str, int]]


@pytest.fixture
def names(monkeypatch):
    """Fake DNS records. The entry "asked" counts the lookups."""
    known: dict[str, Places] = {"asked": []}
    real = resolver._look_up

    def look_up(host, port, flags):
        if flags & socket.AI_NUMERICHOST:
            return real(host, port, flags)
        known["asked"].append((host, port))
        if host not in known:
            raise socket.gaierror(socket.EAI_NONAME, "no such name")
        return [(socket.AF_INET, socket_address) for socket_address in known[host]]

    monkeypatch.setattr(resolver, "_look_up", look_up)
    return known


def socket_address(server):
    host, _, port = server.address.rpartition(":")
    return host, int(port)


@pytest.fixture
async def closed_port():
    """Return a port without a listener."""
    with socket.create_server(("127.0.0.1", 0)) as listening:
        host, port = listening.getsockname()
        return host, port


@pytest.fixture
def named_broker(new_broker):
    def make(address):
        stand_in = Server()
        stand_in.address = address
        return new_broker(stand_in)

    return make


async def test_unreachable_ip_is_skipped(
    new_server,
    named_broker,
    names,
    closed_port,
):
    server = await new_server()
    names["locks.example"] = [closed_port, socket_address(server)]
    broker = named_broker("locks.example:5225")
    assert await broker.wait_ready(5)


async def test_two_connections_start_with_different_ips(new_server, named_broker, names):
    servers = [await new_server(), await new_server()]
    names["locks.example"] = [socket_address(server) for server in servers]
    broker = named_broker("locks.example:5225")
    assert await broker.wait_ready(5)
    await until(lambda: all(len(server.open_sessions) == 1 for server in servers))


async def test_name_is_resolved_again_on_reconnect(new_server, named_broker, names):
    first, second = await new_server(), await new_server()
    names["locks.example"] = [socket_address(first)]
    broker = named_broker("locks.example:5225")
    assert await broker.wait_ready(5)
    await until(lambda: len(first.open_sessions) == 2)
    asked = len(names["asked"])
    # The node has moved, as pods do.
    names["locks.example"] = [socket_address(second)]
    await first.stop()
    await until(lambda: len(second.open_sessions) == 2)
    assert len(names["asked"]) >= asked + 2
    assert not first.open_sessions


async def test_unknown_name_is_retried_during_the_wait(new_server, named_broker, names):
    server = await new_server()
    broker = named_broker("locks.example:5225")
    assert await broker.wait_ready(0.05) is False
    names["locks.example"] = [socket_address(server)]
    assert await broker.wait_ready(5)


async def test_ipv6_literal_connects(named_broker):
    try:
        listening = socket.create_server(("::1", 0), family=socket.AF_INET6)
    except OSError:
        pytest.skip("this machine has no IPv6 loopback")
    dialled = asyncio.Event()

    def greet(_, writer):
        dialled.set()
        writer.close()

    accepting = await asyncio.start_server(greet, sock=listening)
    broker = named_broker(f"[::1]:{listening.getsockname()[1]}")
    assert await broker.wait_ready(0) is False
    async with asyncio.timeout(5):
        await dialled.wait()
    await broker.aclose()
    await stop_listening(accepting)


@pytest.mark.parametrize("host", ["node-2..example.com", ".example.com", "a" * 64 + ".example.com"])
async def test_invalid_host_does_not_affect_other_addresses(new_server, clock, host):
    server = await new_server()
    FakeLockTable(server)
    async with TicketBroker([f"{host}:5225", server.address], clock=clock.now_ns) as broker:
        assert await broker.wait_ready(5)
        await run_pending()
        async with await broker.acquire("key", 5, 30, 0) as ticket:
            assert ticket.token


async def test_thread_shortage_fails_only_one_attempt(
    new_server,
    named_broker,
    names,
    clock,
    monkeypatch,
):
    server = await new_server()
    names["locks.example"] = [socket_address(server)]
    refused = []

    def start(target, name):
        refused.append(name)
        raise RuntimeError("can't start new thread")

    with monkeypatch.context() as limited:
        limited.setattr(resolver, "start_thread", start)
        broker = named_broker("locks.example:5225")
        assert await broker.wait_ready(0.05) is False
    assert refused
    await clock.jump(3.3)
    assert await broker.wait_ready(5)
