"""Acquire requests and their responses."""

import asyncio
import socket
from datetime import timedelta

import pytest

from tests.support.client_steps import acquiring, dispatcher_of
from tests.support.fake_server import DOMAIN, Request, run_pending
from tests.support.lock_table import FakeLockTable
from ticketing.client import Ticket, TicketError
from ticketing.client.calls import acquire
from ticketing.protocol import frames


async def test_grant_becomes_a_ticket_that_can_be_released(new_server, new_broker):
    server = await new_server()
    broker = new_broker(server)
    call = asyncio.ensure_future(acquiring(broker))
    request = await server.next(frames.Q)
    assert (request.wait, request.lease, request.key) == (5, 30, b"key")
    assert request.ident >> 63 == 1
    request.grant(77)
    ticket = await call
    assert (ticket.key, ticket.token, ticket.domain) == ("key", 77, DOMAIN)
    assert 29 < ticket.conservative_remaining() <= 30 * 0.998
    assert not ticket.lost
    release = asyncio.ensure_future(ticket.release())
    request = await server.next(frames.RELEASE)
    assert (request.ident, request.key) == (77, b"key")
    request.released()
    assert await release is True
    assert await ticket.release() is True
    assert server.quiet


async def test_responses_are_matched_by_owner_and_key(new_server, new_broker):
    server = await new_server()
    broker = new_broker(server)
    assert await broker.wait_ready(5)
    calls = [asyncio.ensure_future(broker.acquire(f"k{n}", 5, 30, 0)) for n in range(4)]
    request = [await server.next(frames.Q) for _ in range(4)]
    assert len({one.ident for one in request}) == 4
    assert len({one.session for one in request}) == 1
    for number, one in reversed(list(enumerate(request))):
        one.grant(100 + number)
    tickets = [await call for call in calls]
    assert [(ticket.key, ticket.token) for ticket in tickets] == [(f"k{n}", 100 + n) for n in range(4)]
    for ticket in tickets:
        ticket.close()
    for _ in tickets:
        (await server.next(frames.RELEASE)).released()


@pytest.mark.parametrize(("answer", "kind"), [("timeout", "timeout"), ("busy", "busy")])
async def test_refusal_is_raised_without_retry(new_server, new_broker, answer, kind):
    server = await new_server()
    broker = new_broker(server)
    call = asyncio.ensure_future(acquiring(broker))
    getattr(await server.next(frames.Q), answer)()
    with pytest.raises(TicketError) as caught:
        await call
    assert caught.value.kind == kind
    assert server.quiet


async def test_block_exit_waits_for_the_release(new_server, new_broker):
    server = await new_server()
    broker = new_broker(server)

    async def work():
        async with await acquiring(broker) as ticket:
            assert ticket.token == 5
            raise ValueError("of the body")

    call = asyncio.ensure_future(work())
    (await server.next(frames.Q)).grant(5)
    request = await server.next(frames.RELEASE)
    await run_pending()
    assert not call.done()
    request.released()
    with pytest.raises(ValueError, match="of the body"):
        await call


async def test_remaining_wait_is_sent_rounded_up(new_server, new_broker, clock):
    server = await new_server(leader=None)
    broker = new_broker(server)
    assert not await broker.wait_ready(0)
    await run_pending()
    for session in server.open_sessions:
        session.send(frames.encode_leader("127.0.0.1:1"))
    await run_pending()
    call = asyncio.ensure_future(acquiring(broker, wait=5))
    await clock.advance(2.3, server)
    assert server.quiet
    server.broadcast(frames.encode_leader(server.address))
    request = await server.next(frames.Q)
    assert request.wait == 3
    request.timeout()
    with pytest.raises(TicketError):
        await call


async def test_durations_are_rounded_up_to_seconds(new_server, new_broker):
    server = await new_server()
    broker = new_broker(server)
    assert await broker.wait_ready(5)
    call = asyncio.ensure_future(broker.acquire("key", timedelta(milliseconds=1500), 0.2, timedelta(0)))
    request = await server.next(frames.Q)
    assert (request.wait, request.lease) == (2, 1)
    request.timeout()
    with pytest.raises(TicketError):
        await call


async def test_many_tasks_are_sent_in_order_and_before_the_last_has_run(new_server, new_broker):
    server = await new_server()
    broker = new_broker(server)
    call = asyncio.ensure_future(acquiring(broker))
    first = await server.next(frames.Q)
    keys = [f"k{number:02}" for number in range(40)]

    async def block_the_loop_until_input_arrives():
        with first.session._transport.get_extra_info("socket").dup() as peer:
            peer.settimeout(5)
            return peer.recv(4096, socket.MSG_PEEK)

    calls = [call, *(asyncio.ensure_future(broker.acquire(key, 5, 30, 0)) for key in keys)]
    assert b"k00\n" in await asyncio.ensure_future(block_the_loop_until_input_arrives())
    requests = [await server.next(frames.Q) for _ in keys]
    assert [request.key.decode() for request in requests] == keys
    for request in (first, *requests):
        request.busy()
    assert {error.kind for error in await asyncio.gather(*calls, return_exceptions=True)} == {"busy"}


async def test_wait_expires_while_the_write_buffer_is_full(new_server, new_broker, clock):
    server = await new_server()
    broker = new_broker(server)
    assert await broker.wait_ready(5)
    dispatcher = dispatcher_of(broker)
    for session in dispatcher.pool.sessions:
        session.pause_writing()  # as a transport does whose buffer is full
    calls = [asyncio.ensure_future(acquiring(broker, wait=wait)) for wait in (0, 1, 100)]
    await run_pending()
    await clock.advance(1.1, server)
    assert [call.done() for call in calls] == [False, True, False]
    await clock.advance(4, server)
    assert [call.done() for call in calls] == [True, True, False]
    for call, kind in zip(calls, ("not_connected", "timeout"), strict=False):
        with pytest.raises(TicketError, match="write buffer") as caught:
            await call
        assert caught.value.kind == kind
    for session in dispatcher.pool.sessions:
        session.resume_writing()
    (await server.next(frames.Q)).grant(1)
    assert server.quiet
    server.answer = Request.released
    assert await (await calls[2]).release()


async def test_busy_event_loop_only_delays_a_call(new_server, new_broker, clock):
    server = await new_server()
    broker = new_broker(server)
    await broker.wait_ready(5)
    first = asyncio.ensure_future(acquiring(broker, wait=5))
    await server.next(frames.Q)
    second = asyncio.ensure_future(acquiring(broker, wait=0.001))
    await asyncio.sleep(0)
    clock.time_ns += 505_000_000
    (await server.next(frames.Q)).grant(7)
    assert (await second).token == 7
    (await second).detach()
    first.cancel()
    with pytest.raises(asyncio.CancelledError):
        await first


async def test_fencing_token_is_an_int(new_server, new_broker):
    server = await new_server()
    FakeLockTable(server)
    broker = new_broker(server)
    async with await broker.acquire("key", 5, 30, 0) as ticket:
        assert type(ticket.token) is int
        assert isinstance(ticket, Ticket)


async def test_locks_are_not_reentrant(new_server, new_broker):
    server = await new_server()
    FakeLockTable(server)
    broker = new_broker(server)
    async with await broker.acquire("key", 5, 30, 0):
        with pytest.raises(TicketError) as caught:
            await broker.acquire("key", 0, 30, 0)
        assert caught.value.kind == "timeout"


async def test_acquires_without_a_session_are_bounded(new_server, new_broker, monkeypatch):
    monkeypatch.setattr(acquire, "WAITING_MAX", 3)
    server = await new_server(refuse_connections=True)
    broker = new_broker(server)
    waiting = [asyncio.ensure_future(broker.acquire("key", 5, 30, 0)) for _ in range(3)]
    await run_pending()
    with pytest.raises(TicketError) as caught:
        await broker.acquire("key", 5, 30, 0)
    assert caught.value.kind == "busy"
    for call in waiting:
        call.cancel()
    await asyncio.wait(waiting)
