"""Connections, leader tracking and domains."""

import asyncio
import logging
import time

import pytest

from tests.support.client_steps import acquiring, failure, held, two_nodes
from tests.support.fake_server import DOMAIN, FIRST_TOKEN, Server, run_pending
from tests.support.waiting import soon
from ticketing.client import TicketBroker, TicketError
from ticketing.client.net import connection
from ticketing.client.net.connection import Backoff
from ticketing.protocol import frames


async def test_single_address_gets_two_connections(new_server, new_broker):
    alone = await new_server()
    assert await new_broker(alone).wait_ready(5)
    await soon(lambda: len(alone.open_sessions) == 2)
    first, second, _ = await two_nodes(new_server, new_broker)
    await run_pending()
    assert (first.connections, second.connections) == (1, 1)


async def test_spare_session_takes_over_at_once(new_server, new_broker):
    server = await new_server()
    broker = new_broker(server)
    ticket = await held(server, broker)
    await soon(lambda: len(server.open_sessions) == 2)
    server.refuse_connections = True
    server.log[0].session.end()
    await run_pending()
    call = asyncio.ensure_future(ticket.release())
    (await server.next(frames.RELEASE)).released()
    assert await call is True


async def test_broken_connection_reconnects(new_server, new_broker):
    server = await new_server()
    broker = new_broker(server)
    assert await broker.wait_ready(5)
    await soon(lambda: len(server.open_sessions) == 2)
    for session in server.open_sessions:
        session.end()
    await run_pending()
    call = asyncio.ensure_future(acquiring(broker))
    (await server.next(frames.Q)).busy()
    assert (await failure(call)).kind == "busy"
    assert server.connections >= 3


def test_backoff_doubles_to_a_cap_with_jitter():
    pauses = [[backoff.pause_s() for _ in range(12)] for backoff in [Backoff() for _ in range(200)]]
    for number in range(12):
        cap = min(0.1 * 2**number, 3.2)
        column = [row[number] for row in pauses]
        assert all(cap / 2 <= pause <= cap for pause in column)
        assert max(column) - min(column) > cap * 0.4
    backoff = Backoff()
    for _ in range(9):
        backoff.pause_s()
    backoff.reset()
    assert backoff.pause_s() <= 0.1


def test_loop_that_ends_during_a_dial_logs_no_warning(threaded, caplog, monkeypatch):
    async def main():
        assert not await broker.wait_ready(0.01)

    monkeypatch.setattr(connection.Connection, "_connect_any", lambda _: asyncio.Event().wait())
    with TicketBroker([threaded.address]) as broker:
        asyncio.run(main())
    assert [record.message for record in caplog.records if record.levelno >= logging.WARNING] == []


async def test_requests_follow_the_latest_hint(new_server, new_broker):
    first, second, broker = await two_nodes(new_server, new_broker)
    for server, other in ((first, second), (second, first), (first, second)):
        other.broadcast(frames.encode_leader(server.address))
        await run_pending()
        call = asyncio.ensure_future(acquiring(broker))
        (await server.next(frames.Q)).busy()
        assert (await failure(call)).kind == "busy"
        assert other.quiet


async def test_follower_gets_no_requests(new_server, new_broker, clock):
    server = await new_server(leader="127.0.0.1:1")
    broker = new_broker(server)
    assert not await broker.wait_ready(0.2)
    await soon(lambda: len(server.open_sessions) == 2)
    call = asyncio.ensure_future(acquiring(broker, wait=1))
    await run_pending()
    assert server.quiet
    await clock.advance(1.1, server)
    assert (await failure(call)).kind == "timeout"


async def test_nodes_without_a_leader_are_tried_round_robin(new_server, new_broker):
    servers = [await new_server(leader=None) for _ in range(3)]
    broker = new_broker(*servers)
    ready = asyncio.ensure_future(broker.wait_ready(60))
    await soon(lambda: all(server.open_sessions for server in servers))
    assert not ready.done()
    calls = [asyncio.ensure_future(broker.acquire(f"k{n}", 5, 5, 0)) for n in range(6)]
    await run_pending()
    assert [len(server.log) for server in servers] == [2, 2, 2]
    for server in servers:
        for request in server.log:
            request.timeout()
    for call in calls:
        assert (await failure(call)).kind == "timeout"
    servers[1].broadcast(frames.encode_leader(servers[1].address))
    assert await ready is True


async def test_node_without_membership_gets_no_requests(new_server, new_broker):
    server = await new_server(domain=None, leader=None)
    broker = new_broker(server)
    assert not await broker.wait_ready(0)
    await soon(lambda: len(server.open_sessions) == 2)
    call = asyncio.ensure_future(acquiring(broker))
    await run_pending()
    assert not server.log
    # The node joins a domain, so the client must read a new banner.
    server.domain = DOMAIN
    server.broadcast(frames.encode_leader(server.address))
    server.leader = server.address
    request = await server.next(frames.Q)
    request.grant(9)
    ticket = await call
    assert ticket.domain == DOMAIN
    ticket.close()
    (await server.next(frames.RELEASE)).released()


def later(by, ident=0xBB):
    return f"{FIRST_TOKEN + by}.{ident:016x}"


async def test_newer_serving_domain_replaces_the_current_one(new_server, new_broker):
    old = await new_server()
    new = await new_server(domain=later(1), leader=None)
    broker = new_broker(old, new)
    ticket = await held(old, broker)
    await soon(lambda: bool(new.open_sessions))
    assert broker.domain == DOMAIN  # a banner alone changes nothing
    lost = asyncio.ensure_future(ticket.lost.wait())
    await run_pending()
    assert not ticket.lost
    waiting = asyncio.ensure_future(acquiring(broker, wait=100))
    await old.next(frames.Q)
    new.broadcast(frames.encode_leader(new.address))
    assert await lost is True
    assert (await failure(waiting)).kind == "indeterminate"
    assert ticket.lost
    assert broker.domain == later(1)
    # Its release is answered without being sent.
    assert await ticket.release() is False
    assert old.quiet
    assert new.quiet
    call = asyncio.ensure_future(acquiring(broker))
    (await new.next(frames.Q)).busy()
    assert (await failure(call)).kind == "busy"
    # The old domain is ignored even if it keeps serving.
    await soon(lambda: bool(old.open_sessions))
    old.broadcast(frames.encode_leader(old.address))
    await run_pending()
    assert broker.domain == later(1)


@pytest.mark.parametrize(
    "domain", [later(0), f"{(int(time.time()) + 61 * 86_400) << 20}.00000000000000cc"], ids=["same", "ahead"]
)
async def test_invalid_domain_closes_the_session(new_server, new_broker, domain):
    first = await new_server()
    strange = await new_server(domain=domain)
    broker = new_broker(first, strange)
    assert await broker.wait_ready(5)
    await soon(lambda: strange.connections > 0 and not strange.sessions and broker.domain is not None)
    if broker.domain == DOMAIN:
        call = asyncio.ensure_future(acquiring(broker))
        (await first.next(frames.Q)).busy()
        assert (await failure(call)).kind == "busy"
    assert strange.quiet


async def test_future_domain_can_be_allowed(new_server, new_broker):
    domain = f"{(int(time.time()) + 61 * 86_400) << 20}.00000000000000cc"
    server = await new_server(domain=domain)
    broker = new_broker(server, allow_future_domain=True)
    assert await broker.wait_ready(5)
    assert broker.domain == domain


async def test_cluster_is_preferred_to_a_standalone_node(new_server, new_broker):
    alone = await new_server(standalone=True, domain=later(1000))
    cluster = await new_server(leader=None)
    broker = new_broker(alone, cluster)
    assert await broker.wait_ready(5)
    assert broker.domain == later(1000)
    await soon(lambda: bool(cluster.open_sessions))
    cluster.broadcast(frames.encode_leader(cluster.address))
    await soon(lambda: broker.domain == DOMAIN)
    await soon(lambda: bool(alone.open_sessions))
    await run_pending()
    assert broker.domain == DOMAIN


@pytest.mark.parametrize(
    ("banner", "kind"),
    [
        (b"HTTP/1.1 400 Bad Request\n", "protocol"),
        (b"TICKETING/1 short\n", "protocol"),
        (b"x" * 300, "protocol"),
        (frames.encode_error(frames.AUTH_FAILED), "auth"),
    ],
)
async def test_foreign_protocol_fails_at_once(new_server, new_broker, banner, kind):
    server = await new_server(banner=banner)
    broker = new_broker(server)
    call = asyncio.ensure_future(acquiring(broker))
    assert (await failure(call)).kind == kind
    assert not server.open_sessions


@pytest.mark.parametrize("options", [{"silent": True}, {"hold_first_line": True}])
async def test_handshake_steps_time_out(new_server, new_broker, clock, options):
    server = await new_server(**options)
    broker = new_broker(server)
    ready = asyncio.ensure_future(broker.wait_ready(60))
    await soon(lambda: len(server.sessions) == 2)
    await run_pending()
    await clock.jump(2.9)
    assert len(server.sessions) == 2
    await clock.jump(0.2)
    await soon(lambda: not server.sessions)
    server.silent = server.hold_first_line = False
    await clock.jump(0.2)
    assert await ready


async def test_unreachable_server_fails_only_after_the_wait(new_server, new_broker, clock):
    server = await new_server()
    broker = new_broker(server)
    await server.stop()
    assert not await broker.wait_ready(0.05)
    call = asyncio.ensure_future(acquiring(broker, wait=2))
    await run_pending()
    assert not call.done()
    await clock.advance(2.1)
    error = await failure(call)
    assert error.kind == "timeout"
    assert f"{server.address}: cannot connect: " in str(error)


@pytest.mark.costly
async def test_error_names_an_unconfigured_leader(new_server, new_broker):
    server = await new_server(leader="10.1.2.3:5225")
    broker = new_broker(server)
    assert not await broker.wait_ready(0.05)
    error = await failure(asyncio.ensure_future(acquiring(broker, wait=0)))
    assert error.kind == "not_connected"
    assert "10.1.2.3:5225" in str(error)


async def test_hello_identifies_the_client(new_server, new_broker):
    server = await new_server()
    assert await new_broker(server, name="shop\nA").wait_ready(5)
    await run_pending()
    assert server.open_sessions[0].hello.startswith(b"shop?A ")


async def test_every_call_finishes_during_leader_changes(new_server, new_broker):
    first, second, broker = await two_nodes(new_server, new_broker)
    leader: list[Server] = [first]
    token = 0

    def answer(server):
        def on(request):
            nonlocal token
            if request.opcode != frames.Q:
                request.released()
            elif server is leader[0]:
                token += 1
                request.grant(token)
            else:
                request.not_leading()
                request.session.send(frames.encode_leader(leader[0].address))

        server.answer = on

    answer(first)
    answer(second)
    granted: list[int] = []

    async def caller(number):
        for _ in range(20):
            async with await broker.acquire(f"key-{number}", 5, 5, 0) as ticket:
                granted.append(ticket.token)
            await asyncio.sleep(0.001)

    async def changes():
        for _ in range(10):
            await asyncio.sleep(0.004)
            leader[0] = second if leader[0] is first else first

    await asyncio.gather(changes(), *(caller(number) for number in range(10)))
    assert len(granted) == len(set(granted)) == 200
    assert any(request.opcode == frames.Q for request in second.log)


async def test_close_is_idempotent(new_server, new_broker):
    server = await new_server()
    broker = new_broker(server)
    await broker.aclose()
    await broker.aclose()
    with pytest.raises(TicketError):
        await broker.wait_ready(1)
    assert server.connections == 0


async def test_short_session_does_not_reset_the_backoff(new_server, new_broker, clock, monkeypatch):
    resets = []
    monkeypatch.setattr(connection.Backoff, "reset", lambda backoff: resets.append(backoff))
    server = await new_server()
    broker = new_broker(server)
    assert await broker.wait_ready(5)
    for session in list(server.open_sessions):
        session.end()
    await run_pending()
    assert resets == []
    await clock.advance(1, server)
    assert await broker.wait_ready(5)
    await clock.advance(1.5, server)
    for session in list(server.open_sessions):
        session.end()
    await run_pending()
    assert resets


async def test_custom_logger_is_used(new_server, new_broker, caplog):
    server = await new_server()
    with caplog.at_level(logging.DEBUG, "shop.locks"):
        broker = new_broker(server, logger=logging.getLogger("shop.locks"))
        assert await broker.wait_ready(5)
    assert {record.name for record in caplog.records if "session open" in record.message} == {"shop.locks"}
