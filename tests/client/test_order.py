"""Calls that one loop starts in order are sent in that order on one session, with start times that never decrease."""

import asyncio
import gc

import pytest

from tests.support.fake_server import run_pending
from tests.support.waiting import soon
from ticketing.client import TicketBroker
from ticketing.client.net.window import WINDOW
from ticketing.client.runtime.runtime import FAST_PATH_CALLS
from ticketing.protocol import frames
from ticketing.protocol.handshake import first_line
from ticketing.protocol.inspection import KeyInfo, format_state


class Calls:
    """Key sets that share the key `seat`. Their other key is their number."""

    def __init__(self):
        self.tasks, self.others = [], []

    def start_on(self, broker, *keys):
        """Start a call that is not numbered."""
        self.others.append(asyncio.ensure_future(broker.lock_all(keys).acquire()))

    def start(self, broker, count):
        for number in range(len(self.tasks), len(self.tasks) + count):
            self.tasks.append(asyncio.ensure_future(broker.lock_all(["seat", str(number)]).acquire()))

    async def assert_sent_in_order(self, server, first=0):
        def requests():
            return [each for each in acquires(server) if int(each.options[0][1]) >= first]

        await soon(lambda: len(requests()) >= len(self.tasks) - first)
        assert [int(each.options[0][1]) for each in requests()] == list(range(first, len(self.tasks)))
        assert len({each.session for each in requests()}) == 1
        starts = [each.options[2] for each in requests()]
        assert starts == sorted(starts)


@pytest.fixture
async def calls(new_broker):
    calls = Calls()
    yield calls
    for task in calls.tasks + calls.others:
        task.cancel()
    await asyncio.gather(*calls.tasks, *calls.others, return_exceptions=True)


@pytest.fixture
async def busy_seat(new_server, new_broker, calls):
    """A loop that has its own connection by now, and earlier calls for `seat` on the background thread."""
    server = await new_server(scripts_inspections=True, answer=lambda _: None)
    broker = new_broker(server)
    await asyncio.to_thread(broker.wait_ready_sync, 5)
    calls.start(broker, FAST_PATH_CALLS)
    await soon(lambda: (fast := broker._runtime.fast_path) and fast.dispatcher.pool.is_ready)
    yield server, broker
    server.answer = keep_waiting


def acquires(server):
    return [each for each in server.log if each.opcode == frames.Q]


def probes(server):
    return [each for each in server.log if each.opcode == frames.INSPECT]


def answer_probes(request):
    if request.opcode == frames.INSPECT:
        state = format_state(KeyInfo(request.key, 1, 0, 0, b"", ()))
        request.session.send(frames.encode_state(request.ident, state))


def keep_waiting(request):
    if request.opcode == frames.INSPECT:
        request.busy()
    elif request.opcode == frames.CANCEL:
        request.not_held()


def finish_handshakes(server):
    server.hold_first_line = False
    server.broadcast(first_line(server.address))


async def test_calls_before_and_after_the_handshake(new_server, new_broker, calls):
    server = await new_server(scripts_inspections=True, hold_first_line=True, answer=keep_waiting)
    broker = new_broker(server)
    calls.start(broker, 50)
    await soon(lambda: len(server.open_sessions) == 2)
    finish_handshakes(server)
    for _ in range(20):
        calls.start(broker, 5)
        await asyncio.sleep(0)
    await calls.assert_sent_in_order(server)


async def test_call_during_a_reconnection_stays_behind_the_backlog(new_server, new_broker, calls):
    server = await new_server(scripts_inspections=True)
    broker = new_broker(
        server, await new_server(silent=True)
    )  # A single address would get a spare connection.
    await broker.wait_ready(5)
    calls.start(broker, WINDOW + 10)
    await soon(lambda: sum(each.opcode == frames.Q for each in server.log) == WINDOW)
    server.hold_first_line, server.answer = True, keep_waiting
    for session in server.open_sessions:
        session.end()
    await soon(lambda: not broker._runtime.fast_path.dispatcher.pool.sessions)
    calls.start(broker, 10)
    await run_pending()
    finish_handshakes(server)
    await calls.assert_sent_in_order(server, first=WINDOW)


async def test_calls_do_not_move_to_the_loops_own_connection_midway(new_server, new_broker, calls):
    server = await new_server(scripts_inspections=True, answer=keep_waiting)
    broker = new_broker(server)
    await asyncio.to_thread(broker.wait_ready_sync, 5)  # so the loop starts without a connection of its own
    calls.start(broker, FAST_PATH_CALLS)
    await soon(lambda: (fast := broker._runtime.fast_path) and fast.dispatcher.pool.is_ready)
    calls.start(broker, 10)
    await calls.assert_sent_in_order(server)
    for task in calls.tasks:
        task.cancel()
    await soon(lambda: not broker._runtime.detours)


async def test_busy_key_returns_to_the_loops_own_connection(busy_seat, calls):
    server, broker = busy_seat
    calls.start(broker, 1)
    await soon(lambda: probes(server))
    calls.start(broker, 1)  # The open probe proves nothing about this call.
    await calls.assert_sent_in_order(server)
    server.answer = answer_probes
    for request in probes(server):
        answer_probes(request)
    await soon(lambda: not broker._runtime.detours)
    assert server.log[-1].opcode == frames.INSPECT
    calls.start(broker, 1)
    await soon(lambda: len({each.session for each in acquires(server)}) == 2)


async def test_calls_do_not_move_to_a_connection_that_opens_sooner(new_server, new_broker, calls):
    server = await new_server(scripts_inspections=True, hold_first_line=True, answer=keep_waiting)
    broker = new_broker(server)
    calls.start(broker, 10)
    await soon(lambda: len(server.open_sessions) == 2)
    slow, server.hold_first_line = server.open_sessions, False
    await asyncio.to_thread(broker.wait_ready_sync, 5)
    calls.start(broker, 10)
    await run_pending()
    for session in slow:
        session.send(first_line(server.address))
    await calls.assert_sent_in_order(server)


async def test_waiter_on_the_background_thread_does_not_reorder_later_calls(busy_seat, calls):
    server, broker = busy_seat
    server.answer = answer_probes
    calls.start_on(broker, "other")
    await soon(lambda: not broker._runtime.detours)
    calls.start_on(broker, "row")
    calls.start_on(broker, "row", "seat")
    await soon(lambda: sum(each.key == b"row" for each in acquires(server)) == 2)
    single, pair = (each for each in acquires(server) if each.key == b"row")
    assert single.options[0] == [b"row"]
    assert single.session is pair.session


async def test_key_sets_share_one_probe(busy_seat, calls):
    server, broker = busy_seat
    calls.start(broker, 50)
    await calls.assert_sent_in_order(server)
    await soon(lambda: probes(server))
    await asyncio.to_thread(broker.wait_ready_sync, 5)  # the background thread has started every probe
    await run_pending()
    assert len(probes(server)) == 1


async def test_other_key_does_not_wait_for_the_loops_own_connection(new_server, new_broker, calls):
    server = await new_server(scripts_inspections=True, hold_first_line=True, answer=keep_waiting)
    broker = new_broker(server)
    calls.start(broker, 1)
    await soon(lambda: len(server.open_sessions) == 2)
    server.hold_first_line = False
    await asyncio.to_thread(broker.wait_ready_sync, 5)
    server.answer = lambda request: (
        request.released() if request.opcode == frames.RELEASE else request.grant(1)
    )
    async with broker.lock("other", wait=0):
        assert [each.key for each in acquires(server)] == [b"other"]


@pytest.mark.filterwarnings("ignore::ResourceWarning")
def test_dropped_loop_gives_up_the_key_that_it_waited_for(threaded):
    with TicketBroker([threaded.address]) as broker:
        with broker.lock("key"):
            loop = asyncio.new_event_loop()
            task = loop.create_task(broker.lock("key").acquire())
            loop.run_until_complete(soon(lambda: threaded.locks.waiting(b"key")))
            del loop, task

        def is_free():
            gc.collect()
            return threaded.locks.holder(b"key") is None

        threaded.wait_until(is_free)
