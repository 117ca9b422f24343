"""The blocking API, threads and interpreter exit."""

import asyncio
import gc
import os
import signal
import subprocess
import sys
import threading
import warnings
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.waiting import soon
from ticketing.client import IndeterminateCancelledError, TicketBroker, TicketError


def test_blocking_api_acquires_and_releases(threaded):
    before = set(threading.enumerate())
    with TicketBroker([threaded.address]) as broker:
        assert broker.wait_ready_sync(5)
        with broker.acquire_sync("key", 5, 30, 2) as ticket:
            assert threaded.locks.holder(b"key") == ticket.token
            with pytest.raises(TicketError) as caught:
                broker.acquire_sync("key", 0, 30, 2)
            assert caught.value.kind == "timeout"
        assert threaded.locks.holder(b"key") is None
        assert broker.release_sync("key", ticket.token) is False
        assert broker.settled_sync(1)
    names = [thread.name for thread in set(threading.enumerate()) - before]
    assert "ticketing-loop" not in names
    with pytest.raises(TicketError) as caught:
        broker.acquire_sync("key", 0, 30, 2)
    assert caught.value.kind == "closed"


def test_many_threads_share_a_broker(threaded):
    inside = 0

    def work(number):
        nonlocal inside
        with broker.acquire_sync("key", 20, 30, 0) as ticket:
            inside += 1
            assert inside == 1
            inside -= 1
        return ticket.token

    with TicketBroker([threaded.address]) as broker, ThreadPoolExecutor(8) as pool:
        assert broker.wait_ready_sync(5)
        tokens = list(pool.map(work, range(40)))
    assert len(set(tokens)) == 40


def test_cancelled_call_from_another_loop_leaves_the_key_free(threaded):
    async def main():
        call = asyncio.ensure_future(broker.acquire("key", 100, 30, 0))
        await soon(lambda: threaded.locks.waiting(b"key") == 1)
        call.cancel()
        with pytest.raises(IndeterminateCancelledError):
            await call
        assert await broker.settled(5)
        assert threaded.locks.waiting(b"key") == 0
        for number in range(60):
            call = asyncio.ensure_future(broker.acquire("free", 100, 30, 0))
            await asyncio.sleep(number * 0.000_05)
            call.cancel()
            try:
                await (await call).release()
            except asyncio.CancelledError:
                assert await broker.settled(5)
        # A background release may still be in flight.
        await soon(lambda: threaded.locks.holder(b"free") is None)

    with TicketBroker([threaded.address]) as broker:
        assert broker.wait_ready_sync(5)
        with broker.acquire_sync("key", 5, 30, 0):
            asyncio.run(main())


def test_broker_outlives_its_first_loop(threaded):
    broker = TicketBroker([threaded.address])

    async def main():
        async with await broker.acquire("key", 5, 30, 0) as ticket:
            return ticket.token

    assert asyncio.run(main()) < asyncio.run(main())
    with broker.acquire_sync("key", 5, 30, 0):
        pass
    broker.close()


def test_blocking_call_on_the_first_loop_is_refused(threaded):
    async def main():
        async with TicketBroker([threaded.address]) as broker:
            assert await broker.wait_ready(5)
            ticket = await broker.acquire("key", 5, 30, 0)
            for call in (
                lambda: broker.acquire_sync("key", 5, 30, 0),
                ticket.release_sync,
                lambda: broker.wait_ready_sync(5),
                broker.close,
            ):
                with pytest.raises(TicketError) as caught:
                    call()
                assert caught.value.kind == "invalid_input"
            await ticket.release()

    asyncio.run(main())


def test_blocking_first_call_inside_a_loop_works(threaded):
    async def main():
        with TicketBroker([threaded.address]) as broker, broker.acquire_sync("key", 5, 30, 0) as ticket:
            assert ticket.token

    asyncio.run(main())


def test_collected_broker_warns_and_disconnects(threaded):
    broker = TicketBroker([threaded.address])
    assert broker.wait_ready_sync(5)
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        del broker
        gc.collect()
    assert ResourceWarning in [warning.category for warning in caught]
    threaded.wait_until(lambda: not threaded.server.sessions)


def test_forked_worker_reports_its_own_pid(threaded):
    broker = TicketBroker([threaded.address])
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", DeprecationWarning)
        child = os.fork()
    if child == 0:
        try:
            broker.wait_ready_sync(5)
            signal.pause()
        finally:
            os._exit(1)
    try:
        threaded.wait_until(lambda: any(session.hello for session in threaded.server.sessions))
        output = {session.hello.split()[-1] for session in threaded.server.sessions if session.hello}
    finally:
        os.kill(child, signal.SIGKILL)
        os.waitpid(child, 0)
    assert output == {str(child).encode()}


SCRIPT = """
import signal, sys, threading, time
from ticketing.client import Counters, TicketBroker, TicketError
counters = Counters()
broker = TicketBroker([sys.argv[1]], on_event=counters)
assert broker.wait_ready_sync(5)
"""


WAITING = """
ticket = broker.acquire_sync("key", 5, 30, 0)
def wait():
    try:
        broker.acquire_sync("key", 200, 30, 0)
    except TicketError as error:
        print(error.kind)
threading.Thread(target=wait, daemon=True).start()
while not counters.waiting:
    time.sleep(0.001)
"""


def run(threaded, body):
    return subprocess.run(
        [sys.executable, "-X", "dev", "-c", SCRIPT + body, threaded.address],
        capture_output=True,
        text=True,
        timeout=20,
        check=False,
    )


@pytest.mark.costly(quick=1)
@pytest.mark.parametrize(
    ("body", "code", "output"),
    [
        ("ticket = broker.acquire_sync('key', 5, 30, 0)\nsys.exit(3)", 3, ""),
        ("ticket = broker.acquire_sync('key', 5, 30, 0)\nraise ValueError('mine')", 1, "mine"),
        (
            WAITING,
            0,
            "",
        ),
    ],
    ids=["holding", "raising", "waiting"],
)
def test_interpreter_exit_is_unaffected(threaded, body, code, output):
    done = run(threaded, body)
    assert done.returncode == code, done.stderr
    assert "ticketing" not in done.stderr.replace("ticketing.client", "")
    assert output in done.stderr
    if not output:
        assert done.stderr == ""
    threaded.wait_until(lambda: not threaded.server.sessions)


def test_ctrl_c_cancels_a_waiting_call(threaded, request):
    with TicketBroker([threaded.address]) as broker:
        ticket = broker.acquire_sync("key", 5, 30, 0)
        # A test run in the background inherits an ignored SIGINT.
        body = (
            "signal.signal(signal.SIGINT, signal.default_int_handler); broker.acquire_sync('key', 200, 30, 0)"
        )
        process = subprocess.Popen(
            [sys.executable, "-c", SCRIPT + body, threaded.address], stderr=subprocess.PIPE, text=True
        )
        request.addfinalizer(process.kill)
        threaded.wait_until(lambda: threaded.locks.waiting(b"key") == 1)
        process.send_signal(signal.SIGINT)
        _, output = process.communicate(timeout=10)
        assert "KeyboardInterrupt" in output
        assert threaded.locks.waiting(b"key") == 0
        assert ticket.release_sync() is True


def test_uvloop_is_supported(threaded):
    uvloop = pytest.importorskip("uvloop")

    async def main():
        async with TicketBroker([threaded.address]) as broker:
            assert await broker.wait_ready(5)
            waiting = None
            async with await broker.acquire("key", 5, 30, 0):
                waiting = asyncio.ensure_future(broker.acquire("key", 100, 30, 0))
                await soon(lambda: threaded.locks.waiting(b"key") == 1)
                waiting.cancel()
                with pytest.raises(IndeterminateCancelledError):
                    await waiting
                assert await broker.settled(5)
            assert threaded.locks.holder(b"key") is None

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(main())
