"""Elections combined with draining, closing, cancellation, signals and lost leases."""

import _thread
import asyncio
import contextlib
import signal
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.lock_table import FakeLockTable
from tests.support.waiting import soon, until_sync
from ticketing.client import BrokerClosed, LeaseLost, TicketBroker, TicketError
from ticketing.client.system.reporter import flush_reports
from ticketing.protocol import frames


@pytest.fixture(autouse=True)
def _no_step_down_time(monkeypatch):
    """Work that ends within close's half second would hide a close that does not wait for it."""
    monkeypatch.setattr("ticketing.client.runtime.shutdown.STEP_DOWN_S", 0)


@pytest.fixture
async def server(new_server):
    return await new_server()


@pytest.fixture
def locks(server):
    return FakeLockTable(server)


@pytest.fixture
async def broker(server, locks, new_broker):
    return new_broker(server)


async def forever():
    await asyncio.Event().wait()


async def still_runs(*tasks):
    done, _ = await asyncio.wait(tasks, timeout=0.1)
    return not done


async def lose(locks, ticket):
    locks.free(b"key")
    assert not await ticket.extend()


async def fail_a_task_group():
    async def child():
        raise ConnectionError

    async with asyncio.TaskGroup() as group:
        group.create_task(child())


class Leader:
    """An election whose work, once it is told to stop, cleans up until the test resolves `cleanup`."""

    def __init__(self, broker):
        self.tickets, self.stopping = [], False
        self.cleanup = asyncio.get_running_loop().create_future()
        self.task = asyncio.create_task(broker.lead("key", self._work))

    async def _work(self, ticket):
        with contextlib.suppress(ExceptionGroup):
            await fail_a_task_group()
        self.tickets.append(ticket)
        try:
            await forever()
        finally:
            self.stopping = True
            await self.cleanup


@pytest.fixture
async def leader(broker):
    leader = Leader(broker)
    await soon(lambda: leader.tickets)
    yield leader
    leader.task.cancel()
    await asyncio.gather(leader.task, return_exceptions=True)


# --- Two callers at once


@pytest.mark.parametrize("second", ["aclose", "close", "shorter drain", "cancelled drain"])
async def test_no_second_caller_cuts_a_drain_short(broker, locks, second):
    ticket = await broker.lock("key").acquire()
    drain = asyncio.create_task(broker.drain(60))
    calls = {"aclose": broker.aclose, "close": lambda: asyncio.to_thread(broker.close)}
    other = asyncio.create_task(calls.get(second, lambda: broker.drain(0))())
    assert await still_runs(drain, other)
    if second == "cancelled drain":
        other.cancel()
        await soon(other.cancelled)
    assert await ticket.extend()
    assert await ticket.release()
    assert await drain
    await soon(other.done)


async def test_a_close_waits_no_longer_than_the_drain(broker, locks):
    ticket = await broker.lock("key").acquire()
    assert await asyncio.gather(broker.drain(0.05), broker.aclose()) == [False, None]
    assert locks.holder(b"key") is not None
    ticket.detach()


async def test_a_drain_does_not_wait_for_a_ticket_whose_release_failed(broker, server, clock):
    ticket = await broker.lock("key", lease=250).acquire()
    server.answer = lambda _request: None
    release = asyncio.create_task(ticket.release())
    await soon(lambda: server.log[-1].opcode == frames.RELEASE)
    await clock.jump(5.1)
    with pytest.raises(TicketError, match="cannot release"):
        await release
    assert await broker.drain(20)


# --- The end of a term


@pytest.mark.parametrize("failure", [None, OSError("disk full"), TimeoutError("slow disk")])
@pytest.mark.parametrize("lost", [False, True])
async def test_a_drain_waits_for_the_cleanup_and_reports_its_error(
    broker, locks, leader, caplog, lost, failure
):
    if lost:
        await lose(locks, leader.tickets[0])
        await soon(lambda: leader.stopping)
    drain = asyncio.create_task(broker.drain(60))
    await soon(lambda: leader.stopping)
    assert await still_runs(drain, leader.task)
    (leader.cleanup.set_exception if failure else leader.cleanup.set_result)(failure)
    assert await drain
    with pytest.raises(BrokerClosed) as caught:
        await leader.task
    assert caught.value.__cause__ is failure
    assert ("disk" in str(caught.value), "disk" in caplog.text) == (bool(failure), bool(failure))
    assert (len(leader.tickets), locks.holder(b"key")) == (1, None)


async def test_a_drain_does_not_interrupt_the_cleanup_of_a_cancelled_leader(broker, leader):
    leader.task.cancel()
    drain = asyncio.create_task(broker.drain(60))
    assert await still_runs(drain, leader.task)
    leader.cleanup.set_result(None)
    assert await drain
    assert leader.task.cancelled()


@pytest.mark.parametrize("last_save", [False, True])
async def test_a_refused_lock_is_a_failure_only_after_the_work_was_cancelled(broker, last_save):
    async def work(_ticket):
        await broker.drain(60)
        if last_save:
            with contextlib.suppress(asyncio.CancelledError):
                await forever()
        await broker.lock("other").acquire()

    with pytest.raises(BrokerClosed) as caught:
        await broker.lead("key", work)
    assert isinstance(caught.value.__cause__, BrokerClosed) == last_save


@contextlib.contextmanager
def wrapping(wraps):
    try:
        yield
    except TicketError as error:
        if wraps:
            raise RuntimeError("no order") from error
        raise


@pytest.mark.parametrize("wraps", [False, True])
async def test_a_refused_lock_after_the_event_is_a_failure(broker, clock, caplog, wraps):
    def work(_ticket, stop):
        broker.drain_sync(60)
        assert stop.wait(60)
        # The fake clock moves only when the test's loop runs, and the lock call must be later than the event.
        stopped_ns = clock.now_ns()
        until_sync(lambda: clock.now_ns() > stopped_ns, step_s=0.001)
        with wrapping(wraps):
            broker.lock("other").acquire_sync()

    quoted = "no order" if wraps else "cannot acquire 'other'"
    with pytest.raises(BrokerClosed, match=quoted) as caught:
        await asyncio.to_thread(broker.lead_sync, "key", work)
    assert isinstance(caught.value.__cause__, RuntimeError if wraps else BrokerClosed)
    assert quoted in caplog.text


@pytest.mark.parametrize("blocking", [False, True])
async def test_a_refused_save_in_the_cleanup_of_an_ended_wait_is_a_failure(threaded, blocking):
    async def work(_ticket):
        try:
            await broker.lock("order").acquire()
        finally:
            await broker.lock("progress").acquire()

    def work_sync(_ticket, _stop):
        try:
            broker.lock("order").acquire_sync()
        finally:
            broker.lock("progress").acquire_sync()

    async with TicketBroker([threaded.address]) as rival, rival.lock("order"):
        broker = TicketBroker([threaded.address])
        lead = asyncio.to_thread(broker.lead_sync, "key", work_sync) if blocking else broker.lead("key", work)
        election = asyncio.create_task(lead)
        await soon(lambda: threaded.locks.waiting(b"order"))
        await broker.drain(60)
    with pytest.raises(BrokerClosed) as caught:
        await election
    assert "cannot acquire 'progress'" in str(caught.value.__cause__)


@pytest.mark.parametrize("wraps", [False, True])
@pytest.mark.parametrize("form", ["blocking", "task group"])
async def test_a_wait_that_the_drain_ends_is_a_clean_stop(
    broker, server, new_broker, locks, caplog, form, wraps
):
    def blocking(_ticket, stop):
        try:
            with wrapping(wraps):
                broker.lock("order").acquire_sync()
        finally:
            assert stop.wait(60)

    async def child():
        with wrapping(wraps):
            await broker.lock("order").acquire()

    async def task_group(_ticket):
        children = [asyncio.create_task(child()) for _ in range(2)]
        with contextlib.suppress(asyncio.CancelledError):
            await forever()
        raise ExceptionGroup("children", await asyncio.gather(*children, return_exceptions=True))

    async with new_broker(server).lock("order"):
        election = asyncio.create_task(
            asyncio.to_thread(broker.lead_sync, "key", blocking)
            if form == "blocking"
            else broker.lead("key", task_group)
        )
        await soon(lambda: locks.waiting(b"order") == (1 if form == "blocking" else 2))
        assert await broker.drain(60)
    with pytest.raises(BrokerClosed, match="the work stopped with") as caught:
        await election
    assert caught.value.__cause__ is None
    assert "the work stopped while the broker was closing" in caplog.text


@pytest.mark.parametrize("form", ["in its handler", "in its group"])
async def test_another_error_beside_a_refused_lock_is_a_failure(broker, form):
    def work(_ticket, _stop):
        broker.drain_sync(60)
        try:
            broker.lock("other").acquire_sync()
        except BrokerClosed as refusal:
            failure = OSError("disk full")
            raise failure if form == "in its handler" else ExceptionGroup("", [refusal, failure])  # noqa: B904

    with pytest.raises(BrokerClosed, match="the work failed") as caught:
        await asyncio.to_thread(broker.lead_sync, "key", work)
    assert caught.value.__cause__ is not None


@pytest.mark.costly
async def test_a_cancelled_leader_has_the_whole_drain_for_its_cleanup(broker, leader):
    leader.task.cancel()
    began = time.monotonic()
    drain = asyncio.create_task(broker.drain(1.5))
    await soon(leader.cleanup.cancelled)
    assert time.monotonic() - began >= 1.5
    await drain


@pytest.mark.costly
@pytest.mark.parametrize("drains", [False, True])
async def test_a_close_does_not_interrupt_the_cleanup_of_a_cancelled_leader(broker, leader, drains):
    leader.task.cancel()
    await (broker.drain(0) if drains else broker.aclose())
    await asyncio.sleep(1)
    assert not leader.cleanup.cancelled()
    leader.cleanup.set_result(None)
    await asyncio.wait([leader.task])
    assert leader.task.cancelled()


async def test_a_drain_cancels_work_that_has_carried_on_after_a_cancellation(
    broker, locks, leader, monkeypatch
):
    monkeypatch.setattr("ticketing.client.runtime.shutdown.STEP_DOWN_S", 4)  # for a busy machine
    leader.task.cancel()
    await soon(lambda: leader.stopping)
    assert not await broker.drain(0.1), "the caller must learn that a save may have been cut short"
    assert locks.holder(b"key") is None


async def test_a_cancellation_survives_a_failed_cleanup_and_a_lost_lease(locks, leader, caplog):
    locks.free(b"key")
    leader.cleanup.set_exception(OSError("stale token"))
    leader.task.cancel()
    await soon(leader.task.cancelled)
    flush_reports()
    assert "stale token" in caplog.text
    assert len(leader.tickets) == 1


async def test_an_error_is_logged_if_its_release_is_cancelled(broker, caplog):
    async def work(_ticket):
        asyncio.current_task().cancel()
        raise OSError("disk full")

    await soon(asyncio.create_task(broker.lead("key", work)).cancelled)
    flush_reports()
    assert "disk full" in caplog.text


async def test_a_drain_stops_work_that_has_released_its_own_ticket(broker):
    released = []

    async def work(ticket):
        released.append(await ticket.release())
        await forever()

    election = asyncio.create_task(broker.lead("key", work))
    await soon(lambda: released)
    assert await still_runs(election)
    assert await broker.drain(20)
    assert isinstance(election.exception(), BrokerClosed)


@pytest.mark.parametrize("request_to_stop", [SystemExit, KeyboardInterrupt])
def test_an_exit_survives_a_failed_cleanup_and_a_lost_lease(threaded, request_to_stop):
    def work(ticket, _stop):
        assert ticket.token == 1, "the candidate stood again"
        broker.release_sync("key", ticket.token)
        try:
            raise request_to_stop
        finally:
            raise OSError("stale token")

    with TicketBroker([threaded.address]) as broker, pytest.raises(request_to_stop):
        broker.lead_sync("key", work)


def test_no_term_begins_if_a_drain_overtakes_the_grant(threaded, patient):
    drains = []

    def drain_on_grant(event):
        if event.kind == "acquired":
            drains.append(pool.submit(broker.drain_sync, 20))
            threaded.wait_until(lambda: broker._runtime.refusing)

    with ThreadPoolExecutor(1) as pool, TicketBroker([threaded.address], on_event=drain_on_grant) as broker:
        with pytest.raises(BrokerClosed):
            broker.lead_sync("key", lambda *_: pytest.fail("the work began"))
        assert drains[0].result()
    assert threaded.locks.holder(b"key") is None


# --- Task groups


async def test_a_leader_stands_again_after_an_earlier_task_group_failed(locks, leader):
    leader.cleanup.set_result(None)
    await lose(locks, leader.tickets[0])
    await soon(lambda: len(leader.tickets) == 2)


async def test_a_leader_stands_again_if_a_child_task_notices_the_loss_first(broker, locks):
    async def work(ticket):
        if ticket.token == 1:
            locks.free(b"key")
            await fail_a_task_group()
        return ticket.token

    assert await asyncio.create_task(broker.lead("key", work)) == 2


@pytest.mark.parametrize("also_cancelled", [False, True])
async def test_cancel_on_loss_absorbs_only_its_own_cancellation_after_a_task_group(
    broker, locks, also_cancelled
):
    async def block():
        async with broker.lock("key", cancel_on_loss=True) as ticket:
            with contextlib.suppress(ExceptionGroup):
                await fail_a_task_group()
            try:
                if also_cancelled:
                    asyncio.current_task().cancel()
                    await forever()
            finally:
                await lose(locks, ticket)
                await forever()

    with pytest.raises(asyncio.CancelledError if also_cancelled else LeaseLost):
        await asyncio.create_task(block())


# --- A leader that closes its own broker


@pytest.mark.parametrize("drains", [False, True])
async def test_work_that_closes_its_broker_releases_its_key(broker, locks, server, drains):
    async def work(_ticket):
        await (broker.drain(60) if drains else broker.aclose())
        try:
            await forever()
        finally:
            await asyncio.sleep(0.1)

    with pytest.raises(BrokerClosed):
        await broker.lead("key", work)
    assert locks.holder(b"key") is None
    assert broker._runtime.shared.retries.stopped


@pytest.mark.costly(quick=1)
@pytest.mark.parametrize("leads", [False, True])
@pytest.mark.parametrize("call", ["close()", "drain_sync(600)", "close() or sys.exit()"])
def test_a_signal_handler_can_shut_down_a_blocking_election(threaded, leads, call):
    program = f"""
        signal.signal(signal.SIGTERM, lambda *_: broker.{call})
        with contextlib.suppress(BrokerClosed):
            broker.lead_sync("key", lambda ticket, stop: stop.wait())
    """
    with candidate(threaded, program, leads=leads) as process:
        process.send_signal(signal.SIGTERM)


def test_the_stop_event_notices_a_signal_that_did_not_wake_it(threaded):
    def work(_ticket, stop):
        assert not stop.wait(0)
        threading.Timer(0.05, _thread.interrupt_main).start()  # marks a signal as pending, and sends none
        stop.wait(60)

    began = time.monotonic()
    with TicketBroker([threaded.address]) as broker, pytest.raises(KeyboardInterrupt):
        broker.lead_sync("key", work)
    assert time.monotonic() - began < 50


@pytest.mark.costly(quick=1)
@pytest.mark.parametrize("leads", [False, True])
@pytest.mark.parametrize(
    "election",
    [
        "broker.lead_sync('key', lambda _, stop: stop.wait())",
        "asyncio.run(broker.lead('key', lambda _: asyncio.sleep(600)))",
    ],
)
def test_an_election_on_a_daemon_thread_ends_quietly_at_exit(threaded, leads, election):
    program = f"""
        sys.modules["ticketing.client.runtime.shutdown"].STEP_DOWN_S = 4  # for a busy machine
        thread = threading.Thread(target=lambda: {election}, daemon=True)
        thread.start()
        sys.stdin.read()
    """
    with candidate(threaded, program, leads=leads):
        pass


@contextlib.contextmanager
def candidate(threaded, program, *, leads):
    """Run a program until it leads or queues. After the block it must exit quietly, and leave the key free."""
    head = f"""if True:
        import asyncio, atexit, contextlib, signal, sys, threading
        thread = None
        atexit.register(lambda: thread and thread.join())  # runs last, so the thread has time for a traceback
        from ticketing import BrokerClosed, TicketBroker
        broker = TicketBroker([{threaded.address!r}])
    """
    pipes = {"stdin": subprocess.PIPE, "stderr": subprocess.PIPE}
    with (
        TicketBroker([threaded.address]) as rival,
        contextlib.nullcontext() if leads else rival.lock("key"),
        subprocess.Popen([sys.executable, "-c", head + program], text=True, **pipes) as process,
    ):
        try:
            until_sync(
                lambda: (threaded.locks.holder if leads else threaded.locks.waiting)(b"key"), step_s=0.001
            )
            yield process
            assert (process.communicate(timeout=60)[1], process.returncode) == ("", 0)
        finally:
            process.kill()
    assert threaded.locks.holder(b"key") is None
