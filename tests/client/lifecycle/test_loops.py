"""Whatever happens to the loop that first used a broker, other callers and held tickets are unaffected."""

import asyncio
import contextlib
import copy
import gc
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.fake_server import FIRST_TOKEN
from tests.support.threaded_server import ThreadedServer
from tests.support.waiting import soon
from ticketing import LeaseLost, TicketBroker
from ticketing.client.runtime.runtime import FAST_PATH_CALLS
from ticketing.protocol import frames

# asyncio warns about the transports of a loop that is closed without a shutdown.
pytestmark = pytest.mark.filterwarnings("ignore::ResourceWarning")


@pytest.fixture
def broker(threaded):
    with TicketBroker([threaded.address]) as broker:
        yield broker
    broker._runtime = None
    gc.collect()


@pytest.fixture(params=["finished", "stopped", "closed", "blocked"])
def run_and_abandon(request, broker):
    """Run a coroutine on a new loop, and then leave that loop in the given state."""
    runner, unblock, results = asyncio.Runner(), threading.Event(), []

    async def main(work):
        results.append(await work)
        if request.param == "blocked":
            unblock.wait()

    def run(work):
        running = pool.submit(runner.run, main(work))
        if request.param == "blocked":
            while not (results or running.done()):
                time.sleep(0.001)
        else:
            running.result()
        if request.param == "finished":
            pool.submit(runner.close).result()
        elif request.param == "closed":
            runner.get_loop().close()
        return results.pop()

    with ThreadPoolExecutor(1) as pool:
        yield run
        unblock.set()
        if request.param != "closed":
            pool.submit(runner.close).result()


def test_extension_continues(threaded, broker, run_and_abandon):
    lock = broker.lock("key", lease=2)
    ticket = run_and_abandon(lock.__aenter__())
    time.sleep(2.1)
    assert not ticket.lost
    lock.__exit__(None, None, None)
    assert threaded.locks.holder(b"key") is None


def test_other_callers_keep_their_queue_position(threaded, broker, run_and_abandon):
    def blocking():
        with broker.acquire_sync("key", 20, 30, 0) as ticket:
            return ticket.token

    async def awaiting():
        async with await broker.acquire("key", 20, 30, 0) as ticket:
            return ticket.token

    async def first():
        ticket = await broker.acquire("key", 5, 30, 0)
        waiters = [pool.submit(blocking)]
        await soon(lambda: threaded.locks.waiting(b"key") == 1)
        waiters.append(pool.submit(asyncio.run, awaiting()))
        await soon(lambda: threaded.locks.waiting(b"key") == 2)
        return ticket, waiters

    with ThreadPoolExecutor(2) as pool:
        ticket, waiters = run_and_abandon(first())
        assert asyncio.run(ticket.extend())
        assert asyncio.run(ticket.release())
        assert [waiter.result() for waiter in waiters] == [2, 3]


def test_undelivered_release_and_cancel_are_taken_over(threaded, broker, run_and_abandon):
    async def work():
        ticket = await broker.acquire("key", 5, 30, 0)
        waiter = asyncio.create_task(broker.acquire("key", 20, 30, 0))
        await soon(lambda: threaded.locks.waiting(b"key"))
        deaf, respond = list(threaded.server.sessions), threaded.server.answer
        threaded.server.answer = lambda request: request.session in deaf or respond(request)
        waiter.cancel()
        await asyncio.wait([waiter])
        ticket.close()
        return ticket

    assert run_and_abandon(work()).release_sync()
    assert threaded.locks.holder(b"key") is None
    assert broker.settled_sync(5)


def test_close_does_not_need_the_first_loop(broker, run_and_abandon):
    before = set(threading.enumerate())
    assert run_and_abandon(broker.wait_ready(5))
    broker.close()
    assert "ticketing-loop" not in {thread.name for thread in set(threading.enumerate()) - before}


@pytest.mark.parametrize("background", [False, True])
def test_tasks_left_in_a_closed_loop_give_up_their_keys(threaded, broker, background):
    async def hold():
        async with broker.lock("key"):
            await asyncio.sleep(100)

    if background:
        broker.wait_ready_sync(5)
    with contextlib.closing(asyncio.new_event_loop()) as loop:
        tasks = [loop.create_task(hold()) for _ in range(2)]
        loop.run_until_complete(soon(lambda: threaded.locks.waiting(b"key")))
    del tasks
    threaded.wait_until(lambda: gc.collect() >= 0 and threaded.locks.holder(b"key") is None)


def test_cancelling_all_tasks_keeps_the_sessions(threaded, broker):
    async def main():
        async with broker.lock("key") as ticket:
            for task in asyncio.all_tasks() - {asyncio.current_task()}:
                task.cancel()
            assert await ticket.extend()

    asyncio.run(main())
    assert len({request.session for request in threaded.server.log}) == 1


def test_short_lived_loops_share_connections_and_a_busy_loop_gets_its_own(threaded, broker):
    async def use(times):
        for _ in range(times):
            async with broker.lock("key", wait=0):
                pass

    async def busy():
        await use(FAST_PATH_CALLS)
        await soon(lambda: broker._runtime.dispatcher_on(asyncio.get_running_loop()))
        await use(1)
        assert threaded.server.log[-1].session is not threaded.server.log[0].session
        with broker.lock("key"):  # blocking calls worked on this loop before, so they still must
            pass

    broker.wait_ready_sync(5)
    for _ in range(20):
        asyncio.run(use(1))
    assert threaded.server.connections == 2
    asyncio.run(busy())


def test_domain_change_seen_by_one_dispatcher_reaches_the_other(threaded):
    async def main():
        async with TicketBroker([threaded.address, newer.address]) as broker:
            assert await broker.wait_ready(5)
            ticket = await broker.acquire("key", 5, 30, 0)
            await soon(lambda: any(session.hello for session in newer.server.sessions))
            newer.server.leader = newer.address  # only new sessions learn this
            await asyncio.to_thread(broker.wait_ready_sync, 5)
            assert await ticket.lost
            await soon(lambda: threaded.server.log[0].session.lost)
            assert await ticket.release() is False

    newer = ThreadedServer()
    newer.server.domain, newer.server.leader = f"{FIRST_TOKEN + 1}.00000000000000bb", None
    try:
        asyncio.run(main())
    finally:
        newer.stop()


def test_blocking_block_on_the_first_loop_still_releases(threaded, broker):
    async def main():
        ticket = await broker.acquire("key", 5, 30, 0, auto_extend=True)
        with pytest.raises(KeyError), ticket:
            raise KeyError
        await soon(lambda: threaded.locks.holder(b"key") is None)

    asyncio.run(main())


def test_dropping_a_copy_releases_nothing(threaded, broker):
    with broker.lock("key") as ticket:
        copy.copy(ticket), copy.copy(broker), copy.deepcopy([ticket, broker])
        assert ticket.extend_sync()
        assert frames.RELEASE not in [request.opcode for request in threaded.server.log]


def test_loss_in_an_acquire_block_is_logged(broker, caplog):
    with pytest.raises(LeaseLost), broker.acquire_sync("seat-12", 5, 30, 0) as ticket:
        broker.release_sync(ticket.key, ticket.token)
    assert [record.levelname for record in caplog.records if "seat-12" in record.message] == ["WARNING"]
