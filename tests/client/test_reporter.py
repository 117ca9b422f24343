"""A log handler or an event callback that blocks delays no extension and no release. Calls wait for their events."""

import asyncio
import contextvars
import logging
import subprocess
import sys
import threading
import time

import pytest

from ticketing import IndeterminateCancelledError, LockTimeout, TicketBroker
from ticketing.client.system import reporter
from ticketing.protocol import frames


class Stall(logging.Handler):
    """Blocks like a write to a full pipe, until `resume` is set."""

    def __init__(self):
        super().__init__()
        self.seen, self.resume = [], threading.Event()

    def emit(self, record):
        self.seen.append(record)
        assert self.resume.wait(60)


@pytest.fixture
def stall(monkeypatch):
    monkeypatch.setattr(reporter, "FLUSH_S", 0.05)
    stall = Stall()
    yield stall
    stall.resume.set()
    reporter.events.flush(time.monotonic() + 10)
    reporter.logs.flush(time.monotonic() + 10)


@pytest.mark.parametrize("blocked", ["log handler", "on_event"])
def test_lease_is_extended_and_released_and_the_broker_closes(threaded, stall, blocked):
    logger = logging.Logger("stalled", logging.DEBUG)  # noqa: LOG001 - not shared with other tests
    logger.addHandler(stall if blocked == "log handler" else logging.NullHandler())
    on_event = stall.emit if blocked == "on_event" else None
    with TicketBroker([threaded.address], logger=logger, on_event=on_event) as broker:
        with broker.lock("key", lease=2):
            threaded.wait_until(lambda: stall.seen)
            threaded.server.answer, respond = lambda request: request.timeout(), threaded.server.answer
            with pytest.raises(LockTimeout):
                broker.lock("key", wait=1).acquire_sync()  # logs a warning on this thread
            threaded.server.answer = respond
            threaded.wait_until(lambda: threaded.server.log[-1].opcode == frames.EXTEND)
        assert threaded.locks.holder(b"key") is None
    assert len(stall.seen) == 1


def test_backlog_is_bounded_and_the_loss_is_logged(threaded, stall, monkeypatch, caplog):
    monkeypatch.setattr(reporter, "BACKLOG_MAX", 5)
    with TicketBroker([threaded.address], on_event=stall.emit) as broker:
        assert broker.wait_ready_sync(5)
        threaded.wait_until(lambda: stall.seen and len(threaded.server.open_sessions) == 2)
        for _ in range(10):
            broker.lock("key").acquire_sync().release_sync()
        assert reporter.events._backlog.qsize() == 5
        stall.resume.set()
        threaded.wait_until(lambda: "events, because on_event blocks" in caplog.text)


def test_events_arrive_in_order_in_the_callers_context_and_before_close_returns(threaded, monkeypatch):
    def record(event):
        time.sleep(0.005)
        seen.append((event.kind, request.get(None)))

    monkeypatch.setattr(reporter, "FLUSH_S", 30)
    seen, request = [], contextvars.ContextVar("request")
    request.set(7)
    with TicketBroker([threaded.address], on_event=record) as broker, broker.lock("key"):
        pass
    assert [kind for kind, _ in seen if not kind.startswith("session")] == ["asked", "acquired", "ended"]
    assert ("acquired", 7) in seen


class SlowList(list):
    """An `on_event` callback that loses every race with its caller."""

    def __call__(self, event):
        time.sleep(0.002)
        if not event.kind.startswith("session"):
            self.append(event.kind)

    def take(self):
        kinds, self[:] = list(self), []
        return kinds


def test_blocking_call_returns_after_its_events(threaded, patient):
    with TicketBroker([threaded.address], on_event=(seen := SlowList())) as broker:
        for _ in range(30):  # enough for a direct connection
            with broker.lock("key"):
                assert seen.take() == ["asked", "acquired"]
            assert seen.take() == ["ended"]
        ticket = broker.acquire_sync("key", 5, 30, 0)
        assert seen.take() == ["asked", "acquired"]
        ticket.extend_sync()
        assert seen.take() == ["extended"]
        ticket.detach()
        assert seen.take() == ["ended"]
        threaded.server.answer = lambda request: request.timeout()
        with pytest.raises(LockTimeout):
            broker.acquire_sync("key", 0, 30, 0)
        assert seen.take() == ["asked", "failed"]


async def test_coroutine_returns_after_its_events(threaded, patient):
    async with TicketBroker([threaded.address], on_event=(seen := SlowList())) as broker:
        async with broker.lock("key") as ticket:
            assert seen.take() == ["asked", "acquired"]
            await ticket.extend()
            assert seen.take() == ["extended"]
        assert seen.take() == ["ended"]
        async with await broker.acquire("key", 5, 30, 0):
            assert seen.take() == ["asked", "acquired"]
        assert seen.take() == ["ended"]
        threaded.server.answer = lambda request: request.timeout()
        with pytest.raises(LockTimeout):
            await broker.acquire("key", 0, 30, 0)
        assert seen.take() == ["asked", "failed"]


def test_calls_wait_once_per_stall_and_again_after_it(threaded, stall, monkeypatch):
    with TicketBroker([threaded.address], on_event=stall.emit) as broker:
        ticket = broker.lock("key").acquire_sync()
        monkeypatch.setattr(reporter, "CATCH_UP_S", 3600)  # another wait would last until the stall fails
        ticket.release_sync()
        assert len(stall.seen) <= 1
        stall.resume.set()
        reporter.events.flush(time.monotonic() + 30)
        with broker.lock("key"):
            assert stall.seen[-1].kind == "acquired"


async def test_cancel_while_waiting_for_the_callback_releases_the_grant(threaded, stall, patient):
    def on_event(event):
        if event.kind == "acquired":
            stall.emit(event)

    async with TicketBroker([threaded.address], on_event=on_event) as broker:
        task = asyncio.create_task(broker.acquire("key", 5, 30, 0))
        await asyncio.to_thread(threaded.wait_until, lambda: stall.seen)
        task.cancel()
        with pytest.raises(IndeterminateCancelledError):
            await task
        await asyncio.to_thread(threaded.wait_until, lambda: threaded.locks.holder(b"key") is None)


def test_callback_that_uses_the_broker_does_not_wait_for_itself(threaded, patient):
    def on_event(event):
        if event.kind == "ended":
            ready.append(broker.wait_ready_sync(30))

    ready = []
    with TicketBroker([threaded.address], on_event=on_event) as broker:
        broker.lock("key").acquire_sync().release_sync()
        assert ready == [True]
        assert not reporter.events._overdue


EXITS = """
import logging, os, time
from ticketing import TicketBroker

class Slow(logging.Handler):
    def emit(self, record):
        time.sleep(0.05)
        print(record.levelname, flush=True)

logging.getLogger().addHandler(Slow())
TicketBroker(["127.0.0.1:1"], tls="insecure-skip-verify")
if os.fork() == 0:
    TicketBroker(["127.0.0.1:1"], tls="insecure-skip-verify")
else:
    os.wait()
"""


@pytest.mark.process
def test_records_are_written_once_before_a_process_or_its_forked_child_exits():
    done = subprocess.run(
        [sys.executable, "-c", EXITS], capture_output=True, text=True, timeout=60, check=True
    )
    assert done.stdout.count("WARNING") == 2
