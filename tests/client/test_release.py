"""Releases, their retries, and `settled`."""

import asyncio
import gc
import warnings

import pytest

from tests.support.client_steps import acquiring, dispatcher_of, held, two_nodes
from tests.support.fake_server import run_pending
from ticketing.client import Indeterminate, IndeterminateCancelledError, TicketError
from ticketing.client.net import retries as release
from ticketing.client.net.requests import UNANSWERED
from ticketing.protocol import frames


async def test_release_returns_false_if_not_held(new_server, new_broker):
    server = await new_server()
    broker = new_broker(server)
    ticket = await held(server, broker)
    call = asyncio.ensure_future(ticket.release())
    (await server.next(frames.RELEASE)).not_held()
    assert await call is False
    assert ticket.lost
    assert await ticket.release() is False


async def test_release_is_retried_for_five_seconds(new_server, new_broker, clock):
    server = await new_server()
    broker = new_broker(server)
    ticket = await held(server, broker)
    call = asyncio.ensure_future(ticket.release())
    began_ns = clock.now_ns()
    tries = 0
    while not call.done():
        await clock.advance(0.3, server)
        while not server.quiet:
            assert (await server.next(frames.RELEASE)).ident == 7
            tries += 1
    assert tries == 4
    assert clock.now_ns() - began_ns >= 5e9
    with pytest.raises(TicketError) as caught:
        await call
    assert caught.value.kind == "io"
    # The call can be repeated, and late responses to earlier attempts are ignored.
    call = asyncio.ensure_future(ticket.release())
    request = await server.next(frames.RELEASE)
    request.released()
    assert await call is True
    request.not_held()
    await run_pending()
    assert not request.session.lost


async def test_release_moves_to_another_session(new_server, new_broker):
    first, second, broker = await two_nodes(new_server, new_broker)
    ticket = await held(first, broker)
    call = asyncio.ensure_future(ticket.release())
    (await first.next(frames.RELEASE)).session.send(frames.encode_moved(second.address))
    (await second.next(frames.RELEASE)).released()
    assert await call is True


async def test_release_without_a_server_fails_and_can_be_repeated(new_server, new_broker, clock):
    server = await new_server()
    broker = new_broker(server)
    ticket = await held(server, broker)
    server.refuse_connections = True
    for session in server.open_sessions:
        session.end()
    await run_pending()
    call = asyncio.ensure_future(ticket.release())
    await clock.advance(4.9)
    assert not call.done()
    await clock.advance(0.2)
    with pytest.raises(TicketError) as caught:
        await call
    assert caught.value.kind == "io"
    server.refuse_connections = False
    call = asyncio.ensure_future(ticket.release())
    await clock.jump(3.3)
    (await server.next(frames.RELEASE)).released()
    assert await call is True


async def test_cancelled_release_continues(new_server, new_broker):
    server = await new_server()
    broker = new_broker(server)
    ticket = await held(server, broker)
    call = asyncio.ensure_future(ticket.release())
    await asyncio.sleep(0)
    call.cancel()
    with pytest.raises(asyncio.CancelledError):
        await call
    again = asyncio.ensure_future(ticket.release())
    request = await server.next(frames.RELEASE)
    await run_pending()
    assert server.quiet
    request.released()
    assert await again is True


async def test_a_cancellation_during_a_blocks_release_reaches_the_caller(new_server, new_broker):
    async def work():
        async with broker.lock("key"):
            pass
        pytest.fail("the cancelled task went on")

    server = await new_server()
    broker = new_broker(server)
    call = asyncio.ensure_future(work())
    (await server.next(frames.Q)).grant(7)
    request = await server.next(frames.RELEASE)
    call.cancel()
    await run_pending()
    request.released()
    with pytest.raises(asyncio.CancelledError):
        await call


async def test_concurrent_calls_share_one_release(new_server, new_broker):
    server = await new_server()
    broker = new_broker(server)
    ticket = await held(server, broker)
    calls = [asyncio.ensure_future(ticket.release()) for _ in range(3)]
    (await server.next(frames.RELEASE)).released()
    assert [await call for call in calls] == [True] * 3
    assert server.quiet


async def test_full_queue_fails_at_once(new_server, new_broker, monkeypatch):
    server = await new_server()
    broker = new_broker(server)
    monkeypatch.setattr(release, "OPEN_MAX", 1)
    tickets = [await held(server, broker, token) for token in (1, 2)]
    first = asyncio.ensure_future(tickets[0].release())
    await run_pending()
    with pytest.raises(TicketError) as caught:
        await tickets[1].release()
    assert caught.value.kind == "io"
    (await server.next(frames.RELEASE)).released()
    assert await first
    second = asyncio.ensure_future(tickets[1].release())
    (await server.next(frames.RELEASE)).released()
    assert await second


async def test_unsettled_after_a_full_queue_refuses_a_background_release(
    new_server, new_broker, clock, monkeypatch
):
    server = await new_server()
    broker = new_broker(server)
    ticket = await held(server, broker, lease=20)
    monkeypatch.setattr(release, "OPEN_MAX", 0)
    ticket.close()
    assert not await broker.settled(0)
    await clock.jump(19)
    assert not await broker.settled(0)
    await clock.jump(12)
    assert await broker.settled(0)


async def test_collected_ticket_is_released_with_a_warning(new_server, new_broker):
    server = await new_server()
    broker = new_broker(server)
    ticket = await held(server, broker, 33)
    await run_pending()  # the loop drops its reference to the last callback
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        del ticket
        gc.collect()
    assert [warning.category for warning in caught] == [ResourceWarning]
    assert "'key'" in str(caught[0].message)
    request = await server.next(frames.RELEASE)
    assert request.ident == 33
    request.released()


@pytest.mark.parametrize(
    "kind", [ValueError, KeyboardInterrupt, asyncio.CancelledError, SystemExit, GeneratorExit]
)
async def test_any_exception_in_the_block_releases(new_server, new_broker, kind):
    server = await new_server()
    server.answer = lambda request: request.grant(5) if request.opcode == frames.Q else request.released()
    broker = new_broker(server)
    with pytest.raises(kind):
        async with await acquiring(broker):
            raise kind
    assert server.log[-1].opcode == frames.RELEASE


async def test_release_error_does_not_hide_the_blocks_error(new_server, new_broker, clock):
    server = await new_server()
    server.answer = lambda request: request.grant(5) if request.opcode == frames.Q else None
    broker = new_broker(server)

    async def body(fails):
        async with await acquiring(broker):
            if fails:
                raise ValueError("of the body")

    fine = asyncio.ensure_future(body(False))
    failing = asyncio.ensure_future(body(True))
    await run_pending()
    await clock.advance(5.1, server)
    with pytest.raises(TicketError):
        await fine
    with pytest.raises(ValueError, match="of the body") as caught:
        await failing
    assert "could not be released" in caught.value.__notes__[0]


async def test_grant_below_the_budget_is_released(new_server, new_broker, clock):
    server = await new_server()
    broker = new_broker(server)
    assert await broker.wait_ready(5)
    call = asyncio.ensure_future(broker.acquire("key", 5, 5, 3))
    request = await server.next(frames.Q)
    await clock.advance(2.5, server)
    request.grant(8)
    with pytest.raises(TicketError) as caught:
        await call
    assert caught.value.kind == "insufficient_lease"
    given_back = await server.next(frames.RELEASE)
    assert given_back.ident == 8
    given_back.released()


async def test_release_by_token_needs_no_ticket(new_server, new_broker):
    server = await new_server()
    broker = new_broker(server)
    call = asyncio.ensure_future(broker.release("key", 99))
    request = await server.next(frames.RELEASE)
    assert (request.ident, request.key) == (99, b"key")
    request.not_held()
    assert await call is False
    with pytest.raises(TicketError):
        await broker.release("key", 1 << 62)


async def test_duplicate_releases_share_one_response(new_server, new_broker):
    server = await new_server()
    broker = new_broker(server)
    ticket = await held(server, broker, 7)
    calls = [asyncio.ensure_future(call) for call in (ticket.release(), broker.release("key", 7))]
    other_key = asyncio.ensure_future(broker.release("other", 7))
    first, second = await server.next(frames.RELEASE), await server.next(frames.RELEASE)
    assert {first.key, second.key} == {b"key", b"other"}
    for request in (first, second):
        if request.key == b"key":
            request.released()
        else:
            request.not_held()
    assert [await call for call in calls] == [True, True]
    assert await other_key is False
    await run_pending()
    assert server.quiet


async def test_duplicate_releases_are_retried_together(new_server, new_broker, clock):
    server = await new_server()
    broker = new_broker(server)
    ticket = await held(server, broker, 7)
    calls = [asyncio.ensure_future(call) for call in (ticket.release(), broker.release("key", 7))]
    await server.next(frames.RELEASE)
    await clock.advance(1.6, server)
    request = await server.next(frames.RELEASE)
    assert server.quiet
    request.session.end()
    request = await server.next(frames.RELEASE)
    request.released()
    assert [await call for call in calls] == [True, True]


async def test_settled_waits_for_open_releases(new_server, new_broker):
    server = await new_server()
    broker = new_broker(server)
    ticket = await held(server, broker)
    assert await broker.settled(0)
    ticket.close()
    request = await server.next(frames.RELEASE)
    assert not await broker.settled(0)
    waiting = asyncio.ensure_future(broker.settled(5))
    await run_pending()
    assert not waiting.done()
    request.released()
    assert await waiting


async def test_unsettled_until_an_unanswered_acquire_must_have_expired(new_server, new_broker, clock):
    server = await new_server()
    broker = new_broker(server)
    call = asyncio.ensure_future(acquiring(broker, wait=10, lease=20))
    await server.next(frames.Q)
    await server.stop()  # a grant may exist, and no server is reachable
    with pytest.raises((Indeterminate, IndeterminateCancelledError)):
        await call
    await clock.jump(5.1)
    assert not await broker.settled(0)
    await clock.jump(24)
    assert not await broker.settled(0)
    await clock.jump(12)
    assert await broker.settled(0)


async def test_unsettled_after_an_unanswered_background_release(new_server, new_broker, clock):
    server = await new_server()
    broker = new_broker(server)
    ticket = await held(server, broker)
    ticket.close()
    await clock.advance(5.1, server)
    assert not await broker.settled(0)
    await clock.advance(31, server)
    assert await broker.settled(0)


@pytest.mark.parametrize("closes", [False, True])
async def test_unsettled_after_a_cancelled_unanswered_release(new_server, new_broker, clock, closes):
    server = await new_server()
    broker = new_broker(server)
    ticket = await held(server, broker)
    call = asyncio.ensure_future(ticket.release())
    await server.next(frames.RELEASE)
    call.cancel()
    with pytest.raises(asyncio.CancelledError):
        await call
    if closes:
        ticket.close()
    await clock.advance(5.1, server)
    assert not await broker.settled(0)


async def test_unsettled_if_the_caller_is_cancelled_as_the_release_fails(new_server, new_broker, clock):
    server = await new_server()
    broker = new_broker(server)
    ticket = await held(server, broker)
    call = asyncio.ensure_future(ticket.release())
    await server.next(frames.RELEASE)
    assert ticket._lease.release is not None
    dispatcher_of(broker).retries.finish(ticket._lease.release, UNANSWERED)
    call.cancel()
    with pytest.raises(asyncio.CancelledError):
        await call
    assert not await broker.settled(0)
    await clock.advance(36, server)
    assert await broker.settled(0)


async def test_settled_accounts_for_an_unanswered_extension(new_server, new_broker, clock):
    server = await new_server()
    broker = new_broker(server)
    ticket = await held(server, broker, lease=10)
    call = asyncio.ensure_future(ticket.extend(250))
    await server.next(frames.EXTEND)
    await clock.advance(5.1, server)
    with pytest.raises(TicketError):
        await call
    ticket.close()
    await clock.advance(30, server)
    assert not await broker.settled(0)
