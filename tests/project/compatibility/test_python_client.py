"""Python programs that follow the last release's manual: last saves, `max_waiting`, and errors of their own."""

import asyncio
import contextlib
import pickle
import subprocess
import sys
import threading

import pytest

from tests.support.threaded_server import ThreadedServer
from tests.support.waiting import soon
from ticketing import BrokerClosed, LockTimeout, QueueFull, TicketBroker, TicketError


class SaveFailedError(Exception):
    pass


@pytest.fixture
def node(steady_brokers):
    node = ThreadedServer()
    yield node
    node.stop()


@pytest.fixture
def broker(node):
    """A broker for which another one holds the key "batch"."""
    with TicketBroker([node.address]) as rival, rival.lock("batch"), TicketBroker([node.address]) as broker:
        yield broker


@contextlib.contextmanager
def saving():
    try:
        yield
    except TicketError as error:
        raise SaveFailedError from error


async def cause_after_a_drain(node, broker, election):
    election = asyncio.create_task(election)
    await soon(lambda: node.locks.waiting(b"batch"))
    await broker.drain(60)
    with pytest.raises(BrokerClosed) as caught:
        await election
    return caught.value.__cause__


@pytest.mark.parametrize("saves", ["in its handler", "afterwards"])
@pytest.mark.parametrize("key", ["progress", "batch"])
async def test_a_last_save_after_an_ended_wait_is_a_failure(node, broker, saves, key):
    async def save():
        with saving():
            await broker.lock(key).acquire()

    async def work(_ticket):
        try:
            await broker.lock("batch").acquire()
        except TicketError, asyncio.CancelledError:
            if saves == "in its handler":
                await save()
        await save()

    assert isinstance(await cause_after_a_drain(node, broker, broker.lead("key", work)), SaveFailedError)


async def test_a_blocking_last_save_is_a_failure_even_before_the_event_is_set(node, broker, monkeypatch):
    assert await asyncio.to_thread(broker.wait_ready_sync, 60)
    refused, call_sync = threading.Event(), broker._runtime.call_sync

    def delay_the_event(*arguments):
        try:
            return call_sync(*arguments)
        finally:
            if threading.current_thread().name == "ticketing-election":
                refused.wait(60)

    def work(_ticket, _stop):
        with contextlib.suppress(TicketError):
            broker.lock("batch").acquire_sync()
        try:
            with saving():
                broker.lock("progress").acquire_sync()
        finally:
            refused.set()

    monkeypatch.setattr(broker._runtime, "call_sync", delay_the_event)
    election = asyncio.to_thread(broker.lead_sync, "key", work)
    assert isinstance(await cause_after_a_drain(node, broker, election), SaveFailedError)


@pytest.mark.parametrize("call", ["lock", "acquire"])
async def test_work_that_only_waits_or_tries_again_still_stops_cleanly(node, broker, call):
    async def work(_ticket):
        for _ in range(2):
            try:
                await (
                    broker.lock("batch").acquire() if call == "lock" else broker.acquire("batch", 60, 30, 0)
                )
            except TicketError as error:
                if error.kind == "closed" or isinstance(error, asyncio.CancelledError):
                    raise

    assert await cause_after_a_drain(node, broker, broker.lead("key", work)) is None


@pytest.mark.parametrize("blocking", [False, True])
@pytest.mark.parametrize("last", ["batch", "progress"])
async def test_a_loop_that_gives_up_stops_cleanly_if_it_only_retried(node, broker, blocking, last):
    async def work(_ticket):
        for key in keys:
            try:
                await broker.lock(key).acquire()
            except TicketError as error:
                errors.append(error)
        raise SaveFailedError from errors[-1]

    def work_sync(_ticket, stop):
        for key in keys:
            try:
                broker.lock(key).acquire_sync()
            except TicketError as error:
                errors.append(error)
                assert stop.wait(60)
        raise SaveFailedError from errors[-1]

    keys, errors = ["batch", "batch", last], []
    election = asyncio.to_thread(broker.lead_sync, "key", work_sync) if blocking else broker.lead("key", work)
    cause = await cause_after_a_drain(node, broker, election)
    # The cancellation can end async work before its last attempt.
    assert (cause is not None) == (last == "progress" and len(errors) == len(keys))


@pytest.mark.parametrize("blocking", [False, True])
@pytest.mark.parametrize("call", ["lock", "acquire"])
@pytest.mark.parametrize("saves", [False, True])
async def test_a_helper_may_wrap_each_attempt_of_a_retry(node, broker, blocking, call, saves):
    async def attempt():
        try:
            await (broker.lock("batch").acquire() if call == "lock" else broker.acquire("batch", 60, 30, 0))
        except asyncio.CancelledError:  # It can be a `TicketError` too.
            if saves:
                await attempt()
            raise
        except TicketError as error:
            raise SaveFailedError from error

    def attempt_sync():
        with saving():
            broker.lock("batch").acquire_sync() if call == "lock" else broker.acquire_sync("batch", 60, 30, 0)

    async def work(_ticket):
        for ignored in tries:
            with contextlib.suppress(ignored):
                await attempt()
        await attempt()

    def work_sync(_ticket, _stop):
        for ignored in tries:
            with contextlib.suppress(ignored):
                attempt_sync()
        attempt_sync()

    tries = [SaveFailedError, SaveFailedError if saves else ()]
    election = asyncio.to_thread(broker.lead_sync, "key", work_sync) if blocking else broker.lead("key", work)
    assert (await cause_after_a_drain(node, broker, election) is not None) == saves


def test_a_refused_last_save_is_printed_without_a_logger(node):
    program = f"""if True:
        from ticketing import BrokerClosed, TicketBroker
        broker = TicketBroker([{node.address!r}])
        def work(ticket, stop):
            broker.drain_sync(60)
            stop.wait()
            broker.lock("progress").acquire_sync()
        try:
            broker.lead_sync("key", work)
        except BrokerClosed as closed:
            assert closed.__cause__ is not None
    """
    done = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, timeout=60, check=True
    )
    [warning] = done.stderr.splitlines()
    assert warning.startswith("the work failed while the broker was closing: cannot acquire 'progress'")


@pytest.mark.costly
async def test_a_refusal_is_an_outage_once_a_call_without_a_limit_has_reported_one(node, broker):
    limited = broker.lock("batch", wait=60, max_waiting=1)
    admitted = asyncio.create_task(limited.acquire())
    await soon(lambda: node.locks.waiting(b"batch"))
    with pytest.raises(QueueFull) as before:
        await limited.acquire()
    answer, node.server.answer = node.server.answer, lambda _request: None
    for session in node.server.open_sessions:
        session.sent_s += 3600  # no keep-alives either
    with pytest.raises(TicketError) as outage:
        await broker.lock("other", wait=0.05).acquire()
    with pytest.raises(QueueFull) as after:
        await limited.acquire()
    assert [each.value.http_status for each in (before, outage, after)] == [423, 503, 503]
    node.server.answer = answer
    for session in node.server.open_sessions:
        node._loop.call_soon_threadsafe(session.end)
    admitted.cancel()
    await asyncio.wait([admitted])


def test_a_call_on_a_closed_loop_no_longer_counts(node, broker):
    assert broker.wait_ready_sync(60)  # so that the loop gets no sockets, which closing it would leak
    limited = broker.lock("batch", wait=0, max_waiting=1)
    with contextlib.closing(asyncio.new_event_loop()) as loop:
        loop.set_exception_handler(lambda *_: None)  # The task is destroyed while it is pending.
        abandoned = loop.create_task(broker.lock("batch", wait=60, max_waiting=1).acquire())
        loop.run_until_complete(soon(lambda: node.locks.waiting(b"batch")))
        with pytest.raises(QueueFull):
            limited.acquire_sync()
    with pytest.raises(LockTimeout, match="is not free"):
        limited.acquire_sync()
    assert not abandoned.done()


def test_a_program_keeps_its_own_http_status():
    class Conflict:
        http_status = 409

    class SeatTakenError(LockTimeout, Conflict):
        pass

    assigned = LockTimeout("held")
    assigned.http_status = 409
    errors = [assigned, pickle.loads(pickle.dumps(assigned)), SeatTakenError("held"), LockTimeout("held")]
    assert [each.http_status for each in errors] == [409, 409, 409, 423]


def test_an_error_keeps_a_message_that_is_not_a_string():
    message = {"seat": 17}
    error = LockTimeout(message)
    assert error.message is error.args[1] is message
