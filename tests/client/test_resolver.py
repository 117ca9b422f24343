"""Host name resolution and IPv6."""

import asyncio
import socket
import threading

import pytest

from tests.support.client_steps import failure
from tests.support.fake_server import Server, run_pending, stop_listening
from tests.support.lock_table import FakeLockTable
from tests.support.waiting import soon
from ticketing.client import TicketBroker
from ticketing.client.net import resolver
from ticketing.client.net.reasons import LookupFailed, LookupPending
from ticketing.protocol import frames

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
    monkeypatch.setattr(resolver, "_answers", {})
    return known


@pytest.fixture
def name_server(names, monkeypatch):
    """Lookups block while this event is clear."""
    answering, look_up = threading.Event(), resolver._look_up

    def slow(host, port, flags):
        assert flags & socket.AI_NUMERICHOST or answering.wait(30)
        return look_up(host, port, flags)

    monkeypatch.setattr(resolver, "_look_up", slow)
    yield answering
    answering.set()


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
    await soon(lambda: all(len(server.open_sessions) == 1 for server in servers))


async def test_name_is_resolved_again_on_reconnect(new_server, named_broker, names):
    first, second = await new_server(), await new_server()
    names["locks.example"] = [socket_address(first)]
    broker = named_broker("locks.example:5225")
    assert await broker.wait_ready(5)
    await soon(lambda: len(first.open_sessions) == 2)
    asked = len(names["asked"])
    # The node has moved, as pods do.
    names["locks.example"] = [socket_address(second)]
    await first.stop()
    await soon(lambda: len(second.open_sessions) == 2)
    assert len(names["asked"]) >= asked + 2
    assert not first.open_sessions


async def test_unknown_name_is_retried_during_the_wait(new_server, named_broker, names):
    server = await new_server()
    broker = named_broker("locks.example:5225")
    assert await broker.wait_ready(0.05) is False
    names["locks.example"] = [socket_address(server)]
    assert await broker.wait_ready(5)


async def test_try_lock_waits_for_a_slow_lookup(new_server, named_broker, names, name_server, clock):
    server = await new_server()
    FakeLockTable(server)
    names["locks.example"] = [socket_address(server)]
    broker = named_broker("locks.example:5225")
    call = asyncio.ensure_future(broker.lock("key", wait=0).acquire())
    short = asyncio.ensure_future(broker.lock("key", wait=2).acquire())
    await clock.advance(15)
    assert "the DNS lookup of locks.example has not finished" in str(await failure(short))
    assert isinstance(broker.connection_errors()["locks.example:5225"], LookupPending)
    name_server.set()
    assert await (await call).release()


@pytest.mark.parametrize("cause", ["no such name", "no answer within 20 s"])
async def test_failed_lookup_is_named(named_broker, name_server, clock, cause):
    broker = named_broker("locks.example:5225")
    call = asyncio.ensure_future(broker.lock("key", wait=0).acquire())
    if cause == "no such name":
        name_server.set()
    else:
        await clock.advance(20.5)
    assert f"the DNS lookup of locks.example failed: {cause}" in str(await failure(call))
    assert isinstance(broker.connection_errors()["locks.example:5225"], LookupFailed)


@pytest.mark.parametrize("trouble", ["slow", "failing"])
@pytest.mark.parametrize("user", ["same loop", "background thread"])
async def test_earlier_answer_is_used_in_a_dns_outage(
    new_server, named_broker, names, name_server, trouble, user
):
    server = await new_server()
    names["locks.example"] = [socket_address(server)]
    name_server.set()
    broker = named_broker("locks.example:5225")
    assert await broker.wait_ready(5)
    await soon(lambda: len(server.open_sessions) == 2)
    name_server.clear() if trouble == "slow" else names.pop("locks.example")
    if user == "same loop":
        for session in server.open_sessions:
            session.end()
        await soon(lambda: server.connections == 4)
    else:
        assert await asyncio.to_thread(broker.wait_ready_sync, 10)


@pytest.mark.costly
async def test_ip_that_never_answers_does_not_delay_the_next_for_long(
    new_server, named_broker, names, clock, monkeypatch
):
    server, loop = await new_server(), asyncio.get_running_loop()
    names["locks.example"] = [("127.0.0.1", 1)] * 5 + [socket_address(server)]
    connect, stuck = loop.sock_connect, []

    async def drop_packets(sock, address):
        if address[1] == 1:
            stuck.append(sock)
            await asyncio.Event().wait()
        await connect(sock, address)

    monkeypatch.setattr(loop, "sock_connect", drop_packets)
    assert await named_broker("locks.example:5225").wait_ready(2)
    await soon(lambda: len(server.open_sessions) == 2 and all(sock.fileno() < 0 for sock in stuck))


@pytest.mark.costly
@pytest.mark.parametrize("followers_know", [True, False])
async def test_first_try_lock_finds_the_third_node_behind_one_name(
    new_server, named_broker, names, followers_know
):
    leader = await new_server()
    FakeLockTable(leader)
    followers = [await new_server(leader=leader.address if followers_know else None) for _ in range(2)]
    names["locks.example"] = [socket_address(server) for server in (*followers, leader)]
    async with named_broker("locks.example:5225").lock("key", wait=0):
        assert [request.opcode for request in leader.log] == [frames.Q]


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
