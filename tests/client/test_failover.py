"""Which acquires are sent again after a redirect, a lost response or a closed session."""

import asyncio

import pytest

from tests.support.client_steps import acquiring, dispatcher_of, failure, two_nodes
from tests.support.fake_server import run_pending
from tests.support.frames import encode_granted_waited, encode_released
from tests.support.waiting import soon
from ticketing.client import TicketError
from ticketing.client.calls.acquire import retry_pause_ns
from ticketing.protocol import frames


async def test_redirected_request_goes_to_the_leader_with_a_new_owner(new_server, new_broker, clock):
    first, second, broker = await two_nodes(new_server, new_broker)
    call = asyncio.ensure_future(acquiring(broker, wait=10))
    request = await first.next(frames.Q)
    request.not_leading()
    await clock.advance(3, first, second)
    assert first.quiet
    assert second.quiet
    second.broadcast(frames.encode_leader(second.address))
    again = await second.next(frames.Q)
    assert again.ident != request.ident
    assert again.wait == 7
    again.grant(9)
    ticket = await call
    ticket.close()
    (await second.next(frames.RELEASE)).released()


async def test_redirected_request_skips_nodes_without_a_leader(new_server, new_broker):
    first = await new_server()
    second = await new_server(leader=None)
    broker = new_broker(first, second)
    assert await broker.wait_ready(5)
    await soon(lambda: bool(second.open_sessions))
    call = asyncio.ensure_future(acquiring(broker, wait=10))
    (await first.next(frames.Q)).not_leading()
    await run_pending()
    assert second.quiet
    # Another request, which nobody has refused yet, may try it.
    other = asyncio.ensure_future(broker.acquire("other", 10, 30, 0))
    (await second.next(frames.Q)).busy()
    assert (await failure(other)).kind == "busy"
    second.broadcast(frames.encode_leader(second.address))
    (await second.next(frames.Q)).busy()
    assert (await failure(call)).kind == "busy"


async def test_redirect_pause_doubles_up_to_200_ms(new_server, new_broker, clock):
    assert [retry_pause_ns(number) // 1_000_000 for number in range(1, 9)] == [
        0,
        10,
        20,
        40,
        80,
        160,
        200,
        200,
    ]
    server = await new_server()
    broker = new_broker(server)
    assert await broker.wait_ready(5)
    call = asyncio.ensure_future(acquiring(broker, wait=1))
    owners = []
    for _ in range(5):
        request = await server.next(frames.Q)
        owners.append(request.ident)
        request.not_leading()
        server.broadcast(frames.encode_leader(server.address))
    assert len(set(owners)) == 5
    await run_pending()
    await clock.advance(1.6, server)
    error = await failure(call)
    assert error.kind == "timeout"


@pytest.mark.costly
async def test_try_acquire_needs_a_leader_session(new_server, new_broker):
    server = await new_server(leader=None)
    broker = new_broker(server)
    error = await failure(asyncio.ensure_future(acquiring(broker, wait=0)))
    assert error.kind == "not_connected"
    await soon(lambda: bool(server.open_sessions))
    error = await failure(asyncio.ensure_future(acquiring(broker, wait=0)))
    assert error.kind == "not_connected"
    assert not server.log


@pytest.mark.costly
async def test_try_acquire_is_redirected_at_most_once(new_server, new_broker):
    first, second, broker = await two_nodes(new_server, new_broker)
    call = asyncio.ensure_future(acquiring(broker, wait=0))
    request = await first.next(frames.Q)
    assert request.wait == 0
    second.broadcast(frames.encode_leader(second.address))
    await run_pending()
    request.not_leading()
    request = await second.next(frames.Q)
    request.not_leading()
    assert (await failure(call)).kind == "not_connected"


async def test_nothing_is_sent_after_the_wait(new_server, new_broker, clock):
    server = await new_server(leader="127.0.0.1:1")
    broker = new_broker(server)
    call = asyncio.ensure_future(acquiring(broker, wait=2))
    await clock.advance(2.1, server)
    error = await failure(call)
    assert error.kind == "timeout"
    assert not server.log


async def test_unsent_requests_move_to_the_next_session(new_server, new_broker, clock):
    first, second, broker = await two_nodes(new_server, new_broker)
    sent = [asyncio.ensure_future(broker.acquire(f"sent-{n}", 60, 30, 0)) for n in range(10)]
    await run_pending()
    assert len(first.log) == 10
    dispatcher = dispatcher_of(broker)
    (session,) = [session for session in dispatcher.pool.sessions if session.acquires()]
    session.pause_writing()  # as its transport does when it is full
    unsent = [asyncio.ensure_future(broker.acquire(f"unsent-{n}", 60, 30, 0)) for n in range(10)]
    await run_pending()
    requests = session.acquires()[10:]
    first.refuse_connections = True
    first.open_sessions[0].end()
    await run_pending()
    for call in sent:
        assert (await failure(call)).kind == "indeterminate"
    assert not any(call.done() for call in unsent)
    second.broadcast(frames.encode_leader(second.address))
    request = [await second.next() for _ in range(20)]
    assert [one.key for one in request if one.opcode == frames.Q] == [b"unsent-%d" % n for n in range(10)]
    assert [one.ident for one in request if one.opcode == frames.Q] == [one.owner for one in requests]
    assert len(first.log) == 10
    for one in request:
        if one.opcode == frames.Q:
            one.timeout()
        else:
            one.not_held()
    for call in unsent:
        assert (await failure(call)).kind == "timeout"


async def test_lost_request_is_indeterminate_and_cancelled_elsewhere(new_server, new_broker):
    first, second, broker = await two_nodes(new_server, new_broker)
    call = asyncio.ensure_future(acquiring(broker))
    request = await first.next(frames.Q)
    request.session.end()
    assert (await failure(call)).kind == "indeterminate"
    first.refuse_connections = True
    second.broadcast(frames.encode_leader(second.address))
    cancel = await second.next(frames.CANCEL)
    assert (cancel.ident, cancel.key) == (request.ident, request.key)
    cancel.released()
    await run_pending()
    assert second.quiet


@pytest.mark.parametrize("reason", sorted(frames.ERROR_REASONS))
async def test_every_error_frame_closes_the_session(new_server, new_broker, reason):
    server = await new_server()
    broker = new_broker(server)
    call = asyncio.ensure_future(acquiring(broker))
    request = await server.next(frames.Q)
    request.session.send(frames.encode_error(reason))
    error = await failure(call)
    assert error.kind == ("auth" if reason == "auth_failed" else "indeterminate")
    await run_pending()
    assert request.session.lost


async def test_moved_frame_closes_the_session_without_resending(new_server, new_broker):
    first, second, broker = await two_nodes(new_server, new_broker)
    call = asyncio.ensure_future(acquiring(broker))
    request = await first.next(frames.Q)
    request.session.send(frames.encode_moved(second.address))
    assert (await failure(call)).kind == "indeterminate"
    await run_pending()
    assert request.session.lost
    # The frame is also a leader hint, and the cancel follows it.
    (await second.next(frames.CANCEL)).not_held()
    call = asyncio.ensure_future(acquiring(broker))
    (await second.next(frames.Q)).busy()
    assert (await failure(call)).kind == "busy"


async def test_response_to_a_try_times_out_after_five_seconds(new_server, new_broker, clock):
    server = await new_server()
    broker = new_broker(server)
    call = asyncio.ensure_future(acquiring(broker, wait=0))
    request = await server.next(frames.Q)
    await clock.advance(4.8, server)
    assert not call.done()
    await clock.advance(0.4, server)
    assert (await failure(call)).kind == "indeterminate"
    await run_pending()
    assert request.session.lost


async def test_response_times_out_two_seconds_after_a_leader_change(new_server, new_broker, clock):
    for who in ("the session itself", "the new leader"):
        first, second, broker = await two_nodes(new_server, new_broker)
        call = asyncio.ensure_future(acquiring(broker, wait=100))
        request = await first.next(frames.Q)
        reporter = first if who == "the session itself" else second
        reporter.broadcast(frames.encode_leader(second.address))
        await run_pending()
        await clock.advance(1.8, first, second)
        assert not call.done(), who
        await clock.advance(0.4, first, second)
        assert (await failure(call)).kind == "indeterminate", who
        await run_pending()
        assert request.session.lost
        (await second.next(frames.CANCEL)).not_held()


async def test_renewed_leadership_restores_the_timeout(new_server, new_broker, clock):
    first, second, broker = await two_nodes(new_server, new_broker)
    call = asyncio.ensure_future(acquiring(broker, wait=100))
    request = await first.next(frames.Q)
    second.broadcast(frames.encode_leader(second.address))
    await clock.advance(1, first, second)
    second.broadcast(frames.encode_leader(first.address))
    await clock.advance(3, first, second)
    request.timeout()
    assert (await failure(call)).kind == "timeout"


async def test_silent_session_closes_after_ten_seconds(new_server, new_broker, clock):
    server = await new_server()
    broker = new_broker(server)
    call = asyncio.ensure_future(acquiring(broker, wait=100))
    await server.next(frames.Q)
    await clock.advance(30, server)
    assert not call.done()
    await clock.jump(7.5)
    assert not call.done()
    await clock.jump(1)
    assert (await failure(call)).kind == "indeterminate"


@pytest.mark.parametrize(
    "answer",
    [
        b"?\n",
        b"G" + bytes(20) + b"key\n",
        frames.encode_timeout(1 << 63 | 5, b"key"),
        encode_released(12345, b"key"),
        frames.encode_extended(12345, b"key"),
        frames.encode_not_held(1 << 63 | 5, b"key"),
        encode_granted_waited(5, 1 << 63 | 5, 0, b"key"),
    ],
)
async def test_malformed_or_unmatched_response_closes_the_session(new_server, new_broker, answer):
    server = await new_server()
    broker = new_broker(server)
    call = asyncio.ensure_future(acquiring(broker))
    request = await server.next(frames.Q)
    request.session.send(answer)
    assert (await failure(call)).kind == "indeterminate"
    await run_pending()
    assert request.session.lost


async def test_response_with_the_wrong_key_is_malformed(new_server, new_broker):
    server = await new_server()
    broker = new_broker(server)
    call = asyncio.ensure_future(acquiring(broker))
    request = await server.next(frames.Q)
    request.session.send(encode_granted_waited(5, request.ident, 0, b"other"))
    assert (await failure(call)).kind == "indeterminate"


async def test_impossible_queue_time_is_malformed(new_server, new_broker):
    server = await new_server()
    broker = new_broker(server)
    call = asyncio.ensure_future(acquiring(broker))
    request = await server.next(frames.Q)
    request.grant(5, waited_ms=2000)
    assert (await failure(call)).kind == "indeterminate"
    await run_pending()
    assert request.session.lost


async def test_wrong_client_token_raises_auth(new_server, new_broker):
    server = await new_server(tokens=("right",))
    broker = new_broker(server, token="wrong")
    with pytest.raises(TicketError) as caught:
        await broker.wait_ready(5)
    assert caught.value.kind == "auth"
    error = await failure(asyncio.ensure_future(acquiring(broker)))
    assert error.kind == "auth"
    server.tokens = ("right", "wrong")
    dispatcher = dispatcher_of(broker)
    await soon(lambda: dispatcher.pool.refusal is None)
    assert await broker.wait_ready(5)
