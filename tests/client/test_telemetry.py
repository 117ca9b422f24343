"""The `on_event` callback and `Counters`."""

import asyncio
import gc
import logging
import sys
import threading
import time
import warnings
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.fake_server import run_pending
from tests.support.lock_table import FakeLockTable
from tests.support.threaded_server import ThreadedServer
from tests.support.waiting import soon
from ticketing.client import Counters, Event, EventKind, TicketBroker, TicketError
from ticketing.client.calls.acquire import conclude


async def test_waits_holds_and_timeouts_are_counted(new_server, new_broker, clock):
    server = await new_server()
    FakeLockTable(server)
    counters = Counters()
    broker = new_broker(server, on_event=counters)
    assert await broker.wait_ready(5)
    await soon(lambda: counters.sessions == 2)
    async with await broker.acquire("key", 5, 30, 0) as ticket:
        assert (counters.waiting, counters.holding, counters.acquired) == (0, 1, 1)
        with pytest.raises(TicketError):
            await broker.acquire("key", 0, 30, 0)
        assert counters.failed == {"timeout": 1}
        waiting = asyncio.ensure_future(broker.acquire("key", 20, 30, 0))
        await run_pending()
        assert counters.waiting == 1
        await clock.advance(4, server)
        assert await ticket.extend() is True
    second = await waiting
    assert (counters.waiting, counters.holding, counters.acquired) == (0, 1, 2)
    assert 4 <= counters.waited_s < 6
    assert 4 <= counters.held_s < 6
    assert counters.extended == {"extended": 1}
    await second.release()
    await second.release()
    assert counters.ended == {"released": 2}
    assert counters.holding == 0
    await broker.aclose()
    assert counters.sessions == 0


async def test_each_hold_emits_one_ended_event(new_server, new_broker, clock):
    server = await new_server()
    locks = FakeLockTable(server)
    counters = Counters()
    broker = new_broker(server, on_event=counters)
    ticket = await broker.acquire("key", 5, 30, 0)
    locks.free(b"key")
    assert await ticket.release() is False
    assert counters.ended == {"not_held": 1}
    ticket = await broker.acquire("key", 5, 30, 0)
    answer, server.answer = server.answer, lambda request: None
    call = asyncio.ensure_future(ticket.release())
    await run_pending()
    await clock.advance(5.1, server)
    with pytest.raises(TicketError):
        await call
    server.answer = answer
    assert await ticket.release() is True
    assert counters.ended == {"not_held": 1, "unanswered": 1}
    with warnings.catch_warnings(record=True):
        warnings.simplefilter("always")
        del ticket
        await asyncio.create_task(broker.acquire("key", 5, 30, 0))
        await run_pending()
        gc.collect()
    await run_pending()
    assert counters.ended == {"not_held": 1, "unanswered": 1, "collected": 1}
    assert counters.holding == 0
    # A release by key and token emits no event.
    assert await broker.release("key", 99) is False
    assert counters.ended["not_held"] == 1


async def test_failed_waits_report_their_reason(new_server, new_broker):
    server = await new_server()
    FakeLockTable(server)
    counters = Counters()
    broker = new_broker(server, on_event=counters)
    plain = asyncio.ensure_future(broker.acquire("key", 5, 30, 0))
    await asyncio.sleep(0)
    plain.cancel()
    await asyncio.wait([plain])
    assert counters.failed == {"cancelled": 1}
    async with await broker.acquire("key", 5, 30, 0):
        sent = asyncio.ensure_future(broker.acquire("key", 5, 30, 0))
        await run_pending()
        sent.cancel()
        await asyncio.wait([sent])
    assert counters.failed == {"cancelled": 1, "indeterminate": 1}
    with pytest.raises(TicketError):
        await broker.acquire("key", -1, 30, 0)
    # Invalid input emits no event.
    assert counters.waiting == 0
    assert sum(counters.failed.values()) == 2


async def test_callback_exception_is_logged_and_ignored(new_server, new_broker, caplog):
    server = await new_server()
    locks = FakeLockTable(server)
    seen: list[Event] = []

    def bad(event):
        seen.append(event)
        raise ValueError(event.kind)

    broker = new_broker(server, on_event=bad)
    with caplog.at_level(logging.WARNING, "ticketing.client"):
        assert await broker.wait_ready(5)
        for number in range(5):
            async with await broker.acquire(f"key-{number}", 5, 30, 0):
                pass
    assert locks.holder(b"key-0") is None
    await broker.aclose()
    kinds = [event.kind for event in seen if event.key]
    assert kinds == [EventKind.ASKED, EventKind.ACQUIRED, EventKind.ENDED] * 5
    assert sum("on_event" in record.message for record in caplog.records) == 1


async def test_non_callable_is_refused():
    with pytest.raises(TicketError, match="on_event") as caught:
        TicketBroker(["127.0.0.1:1"], on_event=7)
    assert caught.value.kind == "invalid_input"


def test_blocking_calls_emit_events():
    threaded = ThreadedServer()
    counters = Counters()
    try:
        with TicketBroker([threaded.address], on_event=counters) as broker:
            with broker.acquire_sync("key", 5, 30, 0):
                assert counters.holding == 1
            assert counters.ended == {"released": 1}
    finally:
        threaded.stop()


async def test_a_clock_that_reads_zero_hides_no_call(new_server):
    server, counters = await new_server(), Counters()
    FakeLockTable(server)
    async with (
        TicketBroker([server.address], on_event=counters, clock=lambda: 0) as broker,
        broker.lock("key"),
    ):
        assert (counters.waiting, counters.acquired) == (0, 1)


def test_a_grant_that_races_with_a_cancellation_ends_its_call_once(monkeypatch):
    """Library seed 109349: the caller left while the broker's thread was about to report the grant."""
    granted, left = threading.Event(), threading.Event()

    def conclude_late(*arguments):
        granted.set()
        left.wait(5)
        return conclude(*arguments)

    async def cancel_at_the_grant(broker):
        call = asyncio.ensure_future(broker.lock("key").acquire())
        assert await asyncio.to_thread(granted.wait, 5)
        while call.cancel():  # noqa: ASYNC110 - like anyio, which cancels every await
            await asyncio.sleep(0)

    monkeypatch.setattr("ticketing.client.calls.acquire.conclude", conclude_late)
    threaded, counters = ThreadedServer(), Counters()
    try:
        with TicketBroker([threaded.address], on_event=counters) as broker:
            assert broker.wait_ready_sync(5)  # The next loop's first calls then use the broker's thread.
            asyncio.run(cancel_at_the_grant(broker))
            assert threaded.locks.holder(b"key")
            left.set()
            threaded.wait_until(lambda: not threaded.locks.holder(b"key"))
    finally:
        threaded.stop()
    assert (counters.waiting, counters.holding, counters.acquired) == (0, 0, 0)
    assert (counters.failed, counters.ended) == ({"indeterminate": 1}, {})


@pytest.mark.costly
def test_counters_stay_exact_without_the_gil(monkeypatch):
    """Tracing each instruction lets threads switch inside `+=`, as they do on a free-threaded build."""

    def switch(frame, *_):
        frame.f_trace_opcodes = True
        time.sleep(0)
        return switch

    def count():
        sys.settrace(switch)
        for _ in range(50):
            counters(Event(EventKind.ASKED, "key"))
            counters(Event(EventKind.FAILED, "key", "timeout"))

    monkeypatch.setattr("ticketing.client.telemetry._HAS_GIL", False)
    counters = Counters()
    with ThreadPoolExecutor(4) as pool:
        for call in [pool.submit(count) for _ in range(4)]:
            call.result()
    assert (counters.waiting, counters.failed) == (0, {"timeout": 200})
