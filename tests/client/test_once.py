"""`broker.once()`: its Python forms, and the faults that the conformance scenarios cannot time."""

import asyncio
import contextlib
import gc
import json
import time

import pytest

from tests.support.lock_table import FakeLockTable
from ticketing import (
    BrokerClosed,
    Counters,
    InvalidInputError,
    LeaseLost,
    LockTimeout,
    TicketBroker,
    TicketError,
    Unavailable,
)
from ticketing.protocol import frames


@pytest.fixture
async def server(new_server):
    return await new_server()


@pytest.fixture
def broker(server, new_broker):
    return new_broker(server)


@pytest.fixture
def blocking(threaded):
    with TicketBroker([threaded.address]) as broker:
        yield broker


def sent(server, opcode):
    return [request for request in server.log if request.opcode == opcode]


async def work(ticket):
    return ticket.key


def test_decorator_returns_the_result_or_none(blocking, threaded, caplog):
    @blocking.once("job/{name}", hold=200)
    def job(name):
        with blocking.lock(f"job/{name}", reentrant=True) as ticket:
            return ticket.token == threaded.locks.holder(ticket.key.encode())

    assert [job("a"), job("a"), job(name="b")] == [True, None, True]
    assert not caplog.records


async def test_async_decorator(server, broker):
    @broker.once("job", hold=200)
    async def job():
        return "done"

    FakeLockTable(server)
    assert await asyncio.gather(job(), job()) == ["done", None]


def test_result_tells_a_skip_from_work_that_returns_none(blocking):
    results = [blocking.once("job", hold=200).run_sync(lambda _: None) for _ in range(2)]
    assert list(map(bool, results)) == [True, False]
    assert json.dumps(results) == "[[true, null], [false, null]]"


def test_call_inside_its_own_work_skips(blocking, threaded, caplog):
    job = blocking.once("job", hold=200)

    def outer(_):
        threaded.locks.free(b"job~once")
        return job.run_sync(pytest.fail)

    assert job.run_sync(outer) == (True, (False, None))
    assert threaded.locks.holder(b"job~once")
    (warning,) = caplog.messages
    assert warning.startswith("no host runs 'job' this time")


def test_timeout_of_the_work_is_no_skip(blocking):
    with pytest.raises(LockTimeout):
        blocking.once("job", hold=200).run_sync(lambda _: blocking.lock("job", wait=0).acquire_sync())


def test_finished_work_survives_a_closed_broker(blocking, caplog):
    assert blocking.once("job", hold=200).run_sync(lambda _: blocking.close())
    assert "its release failed" in caplog.text


@pytest.mark.parametrize("fails", [False, True])
@pytest.mark.parametrize("in_thread", [False, True])
async def test_call_returns_only_after_its_release(server, broker, in_thread, fails):
    def job(_):
        return 1 / (not fails)

    async def async_job(ticket):
        return job(ticket)

    once = broker.once("job", hold=200)
    call = asyncio.create_task(asyncio.to_thread(once.run_sync, job) if in_thread else once.run(async_job))
    for token in 1, 2:
        (await server.next(frames.Q)).grant(token)
    release = await server.next(frames.RELEASE)
    assert not (await asyncio.wait([call], timeout=0.05))[0]
    release.not_held()  # Even that answer does not fail finished work.
    with pytest.raises(ZeroDivisionError) if fails else contextlib.nullcontext():
        assert await call == (True, 1)


async def test_lease_that_is_lost_during_the_work_is_raised(server, broker, clock):
    FakeLockTable(server)
    with pytest.raises(LeaseLost):
        await broker.once("job", hold=200, lease=1, auto_extend=False).run(lambda _: clock.jump(2))


@pytest.mark.parametrize(
    ("field", "value"),
    [
        *(("hold", each) for each in (0.5, 250.5, None, True)),
        ("lease", 0),
        ("key", "my job"),
        ("work", None),
        ("work", work),
    ],
)
def test_bad_argument_sends_nothing(blocking, threaded, field, value):
    options = {"key": "job", "hold": 5, "work": pytest.fail, field: value}
    given = options.pop("work")
    with pytest.raises(InvalidInputError, match=f"^{field}: "):
        blocking.once(**options).run_sync(given)
    assert not threaded.server.log


@pytest.mark.parametrize("key", [b"job~once", b"job"])
async def test_lost_try_is_repeated_only_after_its_cancel_is_confirmed(server, broker, clock, key):
    call = asyncio.create_task(broker.once("job", hold=60).run(work))
    while (lost := await server.next(frames.Q)).key != key:
        lost.grant(1)
    lost.session.end()
    await server.next(frames.CANCEL)
    await clock.advance(12, server)  # longer than a cancel is repeated
    assert sent(server, frames.Q)[-1] == lost
    FakeLockTable(server)
    await clock.advance(2, server)
    assert await call == (True, "job")
    assert sent(server, frames.Q)[1].lease <= 49


async def test_expired_grant_is_released_before_the_next_try(server, broker, clock):
    call = asyncio.create_task(broker.once("job", hold=60, lease=1).run(work))
    (await server.next(frames.Q)).grant(1)
    slow = await server.next(frames.Q)
    await clock.jump(1.1)
    slow.grant(2)
    release = await server.next(frames.RELEASE)
    await clock.jump(0.3)
    assert server.quiet
    FakeLockTable(server)
    release.released()
    assert await call


async def test_late_marker_is_released_and_starts_no_run(server, broker, clock):
    call = asyncio.create_task(broker.once("job", hold=2).run(pytest.fail))
    request = await server.next(frames.Q)
    await clock.jump(1.1)
    request.grant(1)
    with pytest.raises(Unavailable, match="half of the hold"):
        await call
    (await server.next(frames.RELEASE)).released()


async def test_outage_fails_after_half_of_the_hold(server, broker, clock):
    server.leader = None
    call = asyncio.create_task(broker.once("job", hold=20).run(pytest.fail))
    await clock.advance(9, server)
    assert not call.done()
    await clock.advance(2, server)
    with pytest.raises(TicketError) as caught:
        await call
    assert caught.value.unavailable


@pytest.mark.parametrize("error", [BrokerClosed, asyncio.CancelledError])
async def test_close_and_cancellation_end_the_retries(server, broker, clock, error):
    server.leader = None
    call = asyncio.create_task(broker.once("job", hold=250).run(pytest.fail))
    await clock.advance(4, server)
    await broker.aclose() if error is BrokerClosed else call.cancel()
    with pytest.raises(error):
        await asyncio.wait_for(call, 1)


def test_marker_is_no_open_ticket(threaded):
    counters = Counters()
    broker = TicketBroker([threaded.address], on_event=counters)
    assert [broker.once("job", hold=250).run_sync(repr).ran for _ in range(2)] == [True, False]
    assert broker.drain_sync(60)
    assert (counters.waiting, counters.holding) == (0, 0)
    assert threaded.locks.holder(b"job~once")


def test_marker_does_not_keep_its_broker_alive(threaded):
    brokers = [TicketBroker([threaded.address])]
    assert brokers[0].once("job", hold=250).run_sync(repr)
    with pytest.warns(ResourceWarning, match="never closed"):  # noqa: PT031
        brokers.clear()
        threaded.wait_until(lambda: (gc.collect(), not threaded.server.sessions)[1])
    assert threaded.locks.holder(b"job~once")


def test_marker_is_released_after_the_hold_and_a_close_does_not_wait_for_that(threaded, caplog):
    now_ns, answer = time.monotonic_ns(), threaded.server.answer
    threaded.server.answer = lambda request: (request.opcode, request.key) == ending or answer(request)
    ending = (frames.RELEASE, b"job~once")
    with TicketBroker([threaded.address], clock=lambda: now_ns) as broker:
        assert broker.once("job", hold=1).run_sync(repr)
        assert broker.settled_sync(10)
        assert [request.key for request in sent(threaded.server, frames.RELEASE)] == [b"job"]
        now_ns += 10**9
        threaded.wait_until(lambda: len(sent(threaded.server, frames.RELEASE)) == 2)
    assert not caplog.records
