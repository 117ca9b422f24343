"""The rule for a dropped ticket or mutex. `grants/dropped.py` states the invariants."""

import asyncio
import gc
import subprocess
import sys
import threading
import time
import weakref
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack

import pytest

from tests.support.lock_table import FakeLockTable
from ticketing import LockTimeout, TicketBroker
from ticketing.client.grants import dropped
from ticketing.protocol import frames

pytestmark = pytest.mark.filterwarnings("ignore::ResourceWarning")

BLOCKING = {
    "lock": lambda broker: broker.lock("key", lease=200).acquire_sync(),
    "low-level": lambda broker: broker.acquire_sync("key", 5, 200, 0),
    "mutex": lambda broker: broker.mutex("key", lease=200).acquire(),
    "mutex on a stack": lambda broker: ExitStack().enter_context(broker.mutex("key", lease=200)),
    "exit stack": lambda broker: ExitStack().enter_context(broker.lock("key", lease=200)),
}
ASYNC = {
    "lock": lambda broker: broker.lock("key", lease=200).acquire(),
    "low-level": lambda broker: broker.acquire("key", 5, 200, 0),
    "exit stack": lambda broker: AsyncExitStack().enter_async_context(broker.lock("key", lease=200)),
}
SEVERAL_LOOKS_S = 4 * dropped._POLL_S


@pytest.fixture
def blocking(threaded):
    with TicketBroker([threaded.address]) as broker:
        yield broker


@pytest.fixture
async def server(new_server):
    server = await new_server()
    server.locks = FakeLockTable(server)
    return server


def is_held(threaded):
    return threaded.locks.holder(b"key") is not None


def on_a_thread(work, _pool):
    (thread := threading.Thread(target=work)).start()
    thread.join()


def as_a_job(work, pool):
    pool.submit(work).result()


@pytest.mark.parametrize("run", [on_a_thread, as_a_job])
@pytest.mark.parametrize("acquire", BLOCKING.values(), ids=BLOCKING)
def test_lock_lasts_as_long_as_its_thread_or_job(blocking, threaded, caplog, acquire, run):
    seen = []

    def work():
        acquire(blocking)
        gc.collect()
        time.sleep(SEVERAL_LOOKS_S)
        seen.append(is_held(threaded))

    with ThreadPoolExecutor(1) as pool:  # Its thread outlives the job.
        run(work, pool)
        threaded.wait_until(lambda: not is_held(threaded))
    (record,) = caplog.records
    assert (seen, record.levelname) == ([True], "ERROR")
    assert f"acquired at {__file__}:{acquire.__code__.co_firstlineno}," in record.message


@pytest.mark.parametrize("acquire", ASYNC.values(), ids=ASYNC)
async def test_lock_lasts_as_long_as_its_task(threaded, caplog, acquire):
    async def work():
        await acquire(broker)
        gc.collect()
        await asyncio.sleep(SEVERAL_LOOKS_S)
        return is_held(threaded)

    async with TicketBroker([threaded.address]) as broker:
        assert await (task := asyncio.create_task(work()))
        await asyncio.to_thread(threaded.wait_until, lambda: not is_held(threaded))
    assert task.done()  # The task's object has not ended.
    assert f"acquired at {__file__}:{work.__code__.co_firstlineno + 1}," in caplog.text


def test_lock_ends_with_the_loop_of_an_unfinished_task(blocking, threaded):
    async def work():
        await blocking.lock("key").acquire()
        loop.stop()
        await loop.create_future()

    loop = asyncio.new_event_loop()
    loop.set_exception_handler(lambda *_: None)  # about the unfinished task
    task = loop.create_task(work())
    loop.run_forever()
    loop.close()
    threaded.wait_until(lambda: not is_held(threaded))
    assert not task.done()


async def test_failed_gather_frees_its_keys(threaded, caplog):
    async with TicketBroker([threaded.address]) as broker, broker.lock("taken"):
        with pytest.raises(LockTimeout):
            await asyncio.gather(broker.lock("key").acquire(), broker.lock("taken", wait=0.1).acquire())
        await asyncio.sleep(0)
        await asyncio.to_thread(threaded.wait_until, lambda: (gc.collect(), not is_held(threaded))[1])
    assert "the key is now free" in caplog.text


async def test_cancelled_to_thread_frees_its_key(blocking, threaded):
    first = blocking.lock("key").acquire_sync()
    waiting = asyncio.create_task(asyncio.to_thread(blocking.lock("key", lease=200).acquire_sync))
    await asyncio.to_thread(threaded.wait_until, lambda: len(threaded.server.log) == 2)
    waiting.cancel()
    await asyncio.wait([waiting])
    assert await first.release()
    await asyncio.to_thread(threaded.wait_until, lambda: not is_held(threaded))
    assert [request.opcode for request in threaded.server.log].count(frames.RELEASE) == 2


@pytest.mark.costly(quick=1)
@pytest.mark.parametrize(
    ("auto_extend", "extended_s", "words"),
    [
        (True, 100 + 600, "at most 10 more minutes"),
        (900, 900, "s that are left of your `auto_extend` limit"),
        (200, 200, "s that are left of your `auto_extend` limit"),
        (False, 0, "or its lease expires in about"),
    ],
)
async def test_extension_is_bounded(server, new_broker, clock, caplog, auto_extend, extended_s, words):
    ticket = await new_broker(server).lock("key", lease=150, auto_extend=auto_extend).acquire()
    began_ns, last_s = clock.now_ns(), 0

    def note_extension(request):
        nonlocal last_s
        if request.opcode == frames.EXTEND:
            last_s = (clock.now_ns() - began_ns) / 1e9
        answer(request)

    answer, server.answer = server.answer, note_extension
    await clock.advance(100, server)
    del ticket
    await clock.advance(900, server)
    assert max(0, extended_s - 60) <= last_s <= extended_s  # An extension is due every 50 s.
    assert frames.RELEASE not in [request.opcode for request in server.log]
    await asyncio.to_thread(time.sleep, SEVERAL_LOOKS_S)
    assert words in caplog.text


async def test_low_level_ticket_does_not_start_to_extend(server, new_broker, clock):
    await new_broker(server).acquire("key", 5, 30, 0, auto_extend=True)  # Only its block would extend.
    await clock.advance(40, server)
    assert len(server.log) == 1


def test_dropped_broker_lives_as_long_as_its_dropped_mutex(threaded):
    def work():
        broker = TicketBroker([threaded.address])
        broker.mutex("key", lease=1).acquire()
        left = weakref.ref(broker)
        del broker
        gc.collect()
        threaded.wait_until(lambda: frames.EXTEND in [request.opcode for request in threaded.server.log])
        return left

    with ThreadPoolExecutor(1) as pool:
        left = pool.submit(work).result()
    threaded.wait_until(lambda: (gc.collect(), left() is None and not threaded.server.sessions)[1])
    assert not is_held(threaded)


def test_dropped_mutex_needs_no_run_of_the_collector(blocking, threaded):
    gc.disable()  # An idle program may never run it.
    try:
        on_a_thread(lambda: blocking.mutex("key", lease=200).acquire(), None)
        threaded.wait_until(lambda: not is_held(threaded))
    finally:
        gc.enable()


def test_release_by_token_ends_a_dropped_grant(blocking, threaded):
    token = blocking.lock("key").acquire_sync().token
    assert blocking.release_sync("key", token)
    assert blocking.drain_sync(60)
    assert len(threaded.server.log) == 2


def test_second_acquire_names_the_call_that_frees_the_key(blocking):
    token = blocking.lock("key").acquire_sync().token
    with pytest.raises(LockTimeout, match=rf"`broker.release_sync\('key', {token}\)`"):
        blocking.lock("key", wait=0).acquire_sync()


def test_drain_and_close_leave_the_key_to_running_work(blocking, threaded):
    blocking.lock("key").acquire_sync()
    assert not blocking.drain_sync(0.2)
    assert is_held(threaded)


IN_A_CHILD = """
import multiprocessing, sys
from ticketing import TicketBroker

def work():
    assert TicketBroker([sys.argv[1]]).lock("key", lease=200).acquire_sync()

if sys.argv[2] == "main":
    work()
else:
    (child := multiprocessing.get_context("fork").Process(target=work)).start()
    child.join()
"""


@pytest.mark.parametrize("where", ["main", "child"])
def test_exit_releases_what_the_main_thread_has_dropped(threaded, where):
    command = [sys.executable, "-c", IN_A_CHILD, threaded.address, where]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=True)
    assert (is_held(threaded), "acquired at <string>:6," in done.stderr) == (False, True)


IN_A_GREENLET = """
from gevent import monkey
monkey.patch_all()
import sys, gevent
from ticketing import LockTimeout, TicketBroker

def work():
    broker.lock("key", lease=200).acquire_sync()
    gevent.sleep(0.3)
    try:
        broker.lock("key", wait=0).acquire_sync()
    except LockTimeout:
        return "held"

with TicketBroker([sys.argv[1]]) as broker:
    print((greenlet := gevent.spawn(work)).get())
    with broker.lock("key", wait=30):
        print("free")
"""


@pytest.mark.framework
def test_lock_lasts_as_long_as_its_greenlet(threaded):
    command = [sys.executable, "-c", IN_A_GREENLET, threaded.address]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=True)
    assert done.stdout.split() == ["held", "free"]
