"""Cancelling an acquire at any moment never leaks a grant."""

import asyncio
import random

import pytest

from tests.support.client_steps import acquiring, dispatcher_of
from tests.support.fake_server import run_pending
from tests.support.lock_table import FakeLockTable
from ticketing.client import IndeterminateCancelledError, Ticket, TicketError
from ticketing.protocol import frames


async def test_cancel_before_sending_is_plain(new_server, new_broker):
    server = await new_server()
    broker = new_broker(server)
    call = asyncio.ensure_future(acquiring(broker))
    await asyncio.sleep(0)
    call.cancel()
    with pytest.raises(asyncio.CancelledError) as caught:
        await call
    assert not isinstance(caught.value, TicketError)
    assert await broker.wait_ready(5)
    # Also when it is queued behind another request in the same iteration.
    first = asyncio.ensure_future(broker.acquire("first", 5, 30, 0))
    second = asyncio.ensure_future(acquiring(broker))
    third = asyncio.ensure_future(broker.acquire("third", 5, 30, 0))
    await asyncio.sleep(0)
    second.cancel()
    with pytest.raises(asyncio.CancelledError) as caught:
        await second
    assert not isinstance(caught.value, TicketError)
    for key in (b"first", b"third"):
        request = await server.next(frames.Q)
        assert request.key == key
        request.timeout()
    for call in (first, third):
        with pytest.raises(TicketError):
            await call


async def test_cancel_after_sending_is_indeterminate_and_uses_the_same_session(new_server, new_broker):
    server = await new_server()
    broker = new_broker(server)
    call = asyncio.ensure_future(acquiring(broker, wait=100))
    request = await server.next(frames.Q)
    call.cancel()
    with pytest.raises(IndeterminateCancelledError) as caught:
        await call
    assert call.cancelled()
    assert isinstance(caught.value, TicketError)
    assert isinstance(caught.value, asyncio.CancelledError)
    assert caught.value.kind == "indeterminate"
    cancel = await server.next(frames.CANCEL)
    assert (cancel.session, cancel.ident, cancel.key) == (request.session, request.ident, b"key")
    cancel.released()
    await run_pending()
    assert server.quiet
    assert not request.session.lost


async def test_unanswered_cancel_closes_the_session(new_server, new_broker, clock):
    server = await new_server()
    broker = new_broker(server)
    call = asyncio.ensure_future(acquiring(broker, wait=100))
    request = await server.next(frames.Q)
    call.cancel()
    await asyncio.wait([call])
    await server.next(frames.CANCEL)
    await clock.advance(2.9, server)
    assert not request.session.lost
    await clock.advance(0.2, server)
    assert request.session not in server.sessions
    # The server may still have the request, so the cancel moves to the next session.
    cancel = await server.next(frames.CANCEL)
    assert cancel.ident == request.ident
    assert cancel.session is not request.session
    cancel.not_held()


async def test_grant_that_crosses_the_cancel_is_released(new_server, new_broker):
    server = await new_server()
    broker = new_broker(server)
    call = asyncio.ensure_future(acquiring(broker, wait=100))
    request = await server.next(frames.Q)
    call.cancel()
    await asyncio.wait([call])
    cancel = await server.next(frames.CANCEL)
    request.grant(5)
    given_back = await server.next(frames.RELEASE)
    assert given_back.ident == 5
    cancel.released()
    given_back.not_held()
    await run_pending()
    assert not request.session.lost


@pytest.mark.parametrize("late", ["timeout", "grant"])
async def test_response_after_a_confirmed_cancel_is_accepted(new_server, new_broker, late):
    server = await new_server()
    broker = new_broker(server)
    call = asyncio.ensure_future(acquiring(broker, wait=100))
    request = await server.next(frames.Q)
    call.cancel()
    await asyncio.wait([call])
    (await server.next(frames.CANCEL)).not_held()
    await run_pending()
    if late == "timeout":
        request.timeout()
    else:
        request.grant(6)
        given_back = await server.next(frames.RELEASE)
        assert given_back.ident == 6
        given_back.not_held()
    await run_pending()
    assert not request.session.lost


async def test_grant_read_but_not_returned_is_released(new_server, new_broker, monkeypatch):
    server = await new_server()
    broker = new_broker(server)
    call = asyncio.ensure_future(acquiring(broker))
    request = await server.next(frames.Q)
    dispatcher = dispatcher_of(broker)
    (session,) = [session for session in dispatcher.pool.sessions if session.acquires()]
    read = session.data_received

    def read_and_leave(data):
        read(data)
        call.cancel()

    monkeypatch.setattr(session, "data_received", read_and_leave)
    request.grant(5)
    with pytest.raises(IndeterminateCancelledError):
        await call
    given_back = await server.next(frames.RELEASE)
    assert given_back.ident == 5
    given_back.released()


async def test_wait_for_and_task_group_see_a_cancellation(new_server, new_broker):
    server = await new_server()
    server.answer = lambda request: request.released() if request.opcode == frames.CANCEL else None
    broker = new_broker(server)
    assert await broker.wait_ready(5)
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(acquiring(broker), 0.01)

    async def group_with_an_error():
        async with asyncio.TaskGroup() as group:
            group.create_task(acquiring(broker))
            await run_pending()
            raise ValueError

    with pytest.raises(ExceptionGroup) as caught:
        await group_with_an_error()
    assert caught.group_contains(ValueError)
    assert not caught.group_contains(TicketError)


async def acquire_in_timeouts(broker, timeouts, seen):
    async with asyncio.timeout(None) as timeouts["outer"]:
        try:
            async with asyncio.timeout(None) as timeouts["inner"]:
                try:
                    await acquiring(broker)
                except BaseException as error:
                    seen.append(type(error))
                    raise
        except TimeoutError as error:
            return error


@pytest.mark.parametrize("options", [{}, {"on_event": lambda event: None}], ids=["plain", "on_event"])
@pytest.mark.parametrize("cause", ["inner", "outer", "inner outer", "inner cancel", "cancel"])
async def test_only_the_timeout_that_cancelled_an_acquire_raises_timeout_error(
    new_server, new_broker, options, cause
):
    server = await new_server()
    broker = new_broker(server, **options)
    timeouts, seen = {}, []
    call = asyncio.ensure_future(acquire_in_timeouts(broker, timeouts, seen))
    await server.next(frames.Q)
    for name in cause.split():
        if name == "cancel":
            asyncio.get_running_loop().call_soon(call.cancel)
        else:
            timeouts[name].reschedule(0)
    if cause == "inner":
        error = await call
        assert isinstance(error, TimeoutError)
        assert isinstance(error.__cause__, IndeterminateCancelledError)
        assert call.cancelling() == 0
    else:
        with pytest.raises((asyncio.CancelledError, TimeoutError)) as caught:
            await call
        assert isinstance(caught.value, TimeoutError) == ("outer" in cause)
    assert seen == [IndeterminateCancelledError]
    (await server.next(frames.CANCEL)).released()


async def holds_after_cancelling_at(step, locks, broker):
    """Runs acquire and release as a task that is cancelled after `step` loop iterations; then nothing may be
    held, and the broker must work. False once the task was done before.
    """

    async def work():
        ticket = await broker.acquire("key", 5, 200, 0)
        assert locks.holder(b"key") == ticket.token
        await ticket.release()

    task = asyncio.ensure_future(work())
    for _ in range(step):
        await asyncio.sleep(0)
    reached = not task.done()
    task.cancel()
    result = (await asyncio.gather(task, return_exceptions=True))[0]
    assert result is None or isinstance(result, asyncio.CancelledError), result
    async with asyncio.timeout(5):
        assert await broker.settled(5)
    assert locks.holder(b"key") is None
    assert not locks.waiting(b"key")
    assert not len(dispatcher_of(broker).retries.open)
    assert not any(session.acquires() for session in dispatcher_of(broker).pool.sessions)
    async with await broker.acquire("key", 0, 200, 0) as ticket:
        assert locks.holder(b"key") == ticket.token
    return reached


async def test_cancel_at_any_iteration_leaves_the_key_free(new_server, new_broker):
    server = await new_server()
    locks = FakeLockTable(server)
    broker = new_broker(server)
    assert await broker.wait_ready(5)
    steps = 0
    while await holds_after_cancelling_at(steps, locks, broker):
        steps += 1
        assert steps < 100
    assert steps > 3


async def test_cancel_while_connecting_leaves_the_key_free(new_server, new_broker):
    server = await new_server()
    locks = FakeLockTable(server)
    steps = 0
    reached = True
    while reached:
        async with new_broker(server) as broker:
            task = asyncio.ensure_future(broker.acquire("key", 5, 200, 0))
            for _ in range(steps):
                await asyncio.sleep(0)
            reached = not task.done()
            task.cancel()
            result = (await asyncio.gather(task, return_exceptions=True))[0]
            if isinstance(result, Ticket):
                await result.release()
            assert await broker.wait_ready(5)
            assert await broker.settled(5)
            assert locks.holder(b"key") is None
        steps += 1
        assert steps < 100
    assert steps > 6


async def test_cancel_removes_the_request_from_the_queue(new_server, new_broker):
    server = await new_server()
    locks = FakeLockTable(server)
    broker = new_broker(server)
    async with await acquiring(broker):
        waiters = [asyncio.ensure_future(acquiring(broker, wait=100)) for _ in range(20)]
        await run_pending()
        assert locks.waiting(b"key") == 20
        for waiter in waiters:
            waiter.cancel()
        for waiter in waiters:
            with pytest.raises(IndeterminateCancelledError):
                await waiter
        assert await broker.settled(5)
        assert locks.waiting(b"key") == 0
    assert locks.holder(b"key") is None


@pytest.mark.costly
async def test_random_cancels_and_disconnects_leave_all_keys_free(new_server, new_broker):
    """Callers come and go at random while sessions are cut; in the end every key is free."""
    rng = random.Random(20)
    server = await new_server()
    locks = FakeLockTable(server)
    broker = new_broker(server)
    assert await broker.wait_ready(5)
    outcomes: dict[str, int] = {}

    async def caller():
        for _ in range(80):
            key = f"key-{rng.randrange(4)}"
            try:
                async with asyncio.timeout(5):
                    ticket = await asyncio.wait_for(
                        broker.acquire(key, 3, 200, 0), rng.choice((0.0005, 0.002, 0.01, 3))
                    )
                assert locks.holder(key.encode()) == ticket.token
                await ticket.release()
                outcome = "held"
            except TimeoutError:
                outcome = "left"
            except TicketError as error:
                outcome = str(error.kind)
            outcomes[outcome] = outcomes.get(outcome, 0) + 1

    async def cutter():
        while any(not one.done() for one in callers):
            await asyncio.sleep(0.03)
            if server.open_sessions:
                rng.choice(server.open_sessions).end()

    callers = [asyncio.ensure_future(caller()) for _ in range(20)]
    await asyncio.gather(cutter(), *callers)
    assert await broker.settled(6)
    assert all(locks.holder(b"key-%d" % number) is None for number in range(4))
    assert outcomes["held"] > 50
    assert outcomes["left"] > 20


async def test_wait_for_timeout_never_leaks_a_grant(new_server, new_broker):
    server = await new_server()
    locks = FakeLockTable(server)
    broker = new_broker(server)
    assert await broker.wait_ready(5)
    for number in range(300):
        try:
            ticket = await asyncio.wait_for(broker.acquire("key", 9, 200, 0), number * 0.000_005)
        except TimeoutError:
            assert await broker.settled(5)
        else:
            await ticket.release()
        assert locks.holder(b"key") is None


async def test_closing_cancels_sent_acquires(new_server, new_broker):
    server = await new_server()
    locks = FakeLockTable(server)
    broker = new_broker(server)
    other = new_broker(server)
    async with await acquiring(other):
        sent = asyncio.ensure_future(acquiring(broker, wait=100))
        await run_pending()
        assert locks.waiting(b"key") == 1
        await broker.aclose()
        with pytest.raises(TicketError) as caught:
            await sent
        assert caught.value.kind == "indeterminate"
        assert locks.waiting(b"key") == 0
    await run_pending()
    assert len(server.open_sessions) == 2
    for call in (acquiring(broker), broker.wait_ready(1), broker.release("key", 1)):
        with pytest.raises(TicketError) as caught:
            await call
        assert caught.value.kind == "closed"
    await broker.aclose()


async def test_closing_fails_unsent_acquires(new_server, new_broker):
    server = await new_server(leader=None)
    broker = new_broker(server)
    call = asyncio.ensure_future(acquiring(broker))
    ready = asyncio.ensure_future(broker.wait_ready(100))
    await asyncio.sleep(0)
    await broker.aclose()
    for waiting in (call, ready):
        with pytest.raises(TicketError) as caught:
            await waiting
        assert caught.value.kind == "closed"
    assert not server.log
