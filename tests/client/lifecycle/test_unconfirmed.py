"""`confirm_release=False`: leaving a block sends the release and does not wait for the response."""

import asyncio
import contextlib
import subprocess
import sys

import pytest

from tests.client.lifecycle.direct_steps import background_blocked, intercept, lent, on_server, pair
from tests.support.fake_server import run_pending
from tests.support.lock_table import FakeLockTable
from tests.support.self_signed import certificate, server_context
from tests.support.threaded_server import ThreadedServer
from tests.support.waiting import soon
from ticketing import Counters, LeaseLost, LockTimeout, TicketBroker
from ticketing.client.net import direct
from ticketing.protocol import frames

LOCKS = {
    "lock": lambda broker, **options: broker.lock("key", **options),
    "set": lambda broker, **options: broker.lock_all(["key", "other"], **options),
    "semaphore": lambda broker, **options: broker.semaphore("key", 1, **options),
}


@pytest.fixture(autouse=True)
def timing(monkeypatch, steady_brokers):
    monkeypatch.setattr(direct, "DIAL_AFTER_CALLS", 1)
    monkeypatch.setattr(direct, "SECOND", 0)
    monkeypatch.setattr(direct, "PATIENCE_MS", 10_000)
    monkeypatch.setattr(direct, "TICK_S", 60)


@pytest.fixture
def broker(threaded):
    with TicketBroker([threaded.address]) as broker:
        yield broker


def grant(request, token):
    if request.options[1]:
        request.session.send(frames.encode_permit(token, request.ident, 0, 0, request.key))
    else:
        request.grant(token)


async def block(lock):
    async with lock as ticket:
        return ticket


@pytest.mark.parametrize("tls", [False, True])
def test_blocking_caller_sends_the_release_itself_and_the_next_call_reads_the_response(tmp_path, tls):
    pem = certificate(tmp_path) if tls else None
    threaded, counters = ThreadedServer(pem and server_context(pem)), Counters()
    with contextlib.ExitStack() as stack:
        stack.callback(threaded.stop)
        broker = stack.enter_context(TicketBroker([threaded.address], tls=pem, on_event=counters))
        session, respond = lent(threaded, broker), threaded.server.answer
        with background_blocked(broker):
            seen = intercept(threaded, frames.RELEASE)
            pair(broker, confirm_release=False)
            threaded.wait_until(lambda: seen)
            assert (seen[0].session, counters.holding) == (session, 1)
            on_server(threaded, respond, seen[0])
            for _ in range(50):
                with broker.lock("a", confirm_release=False), broker.lock("b", wait=0, confirm_release=False):
                    pass
            pair(broker)
            assert counters.holding == 0


@pytest.mark.parametrize("fault", [None, "disconnect", "silence", "not held"])
def test_loop_finishes_a_release_that_no_later_call_reads(threaded, broker, monkeypatch, fault):
    session, respond = lent(threaded, broker), threaded.server.answer
    actions = {
        None: respond,
        "disconnect": lambda request: request.session.end(),
        "silence": lambda _: None,
        "not held": lambda request: (threaded.locks.free(b"key"), respond(request)),
    }
    seen = intercept(threaded, frames.RELEASE, actions[fault])
    with broker.lock("key", confirm_release=False):
        monkeypatch.setattr(direct, "PATIENCE_MS", 10)
        for module in ("session", "outbox"):
            monkeypatch.setattr(f"ticketing.client.net.{module}.ATTEMPT_NS", 50_000_000)
    assert broker.settled_sync(10)
    assert (seen[0].session, threaded.locks.holder(b"key")) == (session, None)


def test_blocking_try_lock_outwaits_its_own_release(threaded, broker):
    def answer(request):
        respond(request)
        if request.opcode == frames.Q and seen:
            respond(seen.pop())

    lent(threaded, broker)
    respond, threaded.server.answer = threaded.server.answer, answer
    seen = []
    withheld = intercept(threaded, frames.RELEASE, seen.append)
    first = pair(broker, confirm_release=False)
    assert pair(broker, wait=0) > first
    assert withheld[0].ident == first


@pytest.mark.parametrize("kind", LOCKS)
@pytest.mark.parametrize("refusal", ["timeout", "busy"])
@pytest.mark.parametrize("answered_first", [False, True])
async def test_refusal_behind_an_own_release_is_repeated(
    new_server, new_broker, kind, refusal, answered_first
):
    server, counters = await new_server(), Counters()
    broker = new_broker(server, on_event=counters)
    first = asyncio.create_task(block(LOCKS[kind](broker, confirm_release=False)))
    grant(await server.next(frames.Q), 1)
    await first
    release = await server.next(frames.RELEASE)
    # A set is released by its first key and blocks its others too. A quota concerns every key.
    key = "unrelated" if refusal == "busy" else "other" if kind == "set" else "key"
    second = asyncio.create_task(block(broker.lock(key, wait=0, confirm_release=False)))
    refuse = getattr(await server.next(frames.Q), refusal)
    for step in (release.released, refuse) if answered_first else (refuse, release.released):
        await run_pending()
        assert server.quiet
        step()
    (await server.next(frames.Q)).grant(2)
    assert (await second).token == 2
    (await server.next(frames.RELEASE)).released()
    assert counters.failed == {}


async def test_refusal_for_another_reason_is_final(new_server, new_broker):
    server = await new_server()
    FakeLockTable(server)
    broker, rival = new_broker(server), new_broker(server)
    await block(broker.lock("key", confirm_release=False))
    assert await broker.settled(5)
    async with rival.lock("key"):
        await block(broker.lock("other", confirm_release=False))
        sent = len(server.log)
        with pytest.raises(LockTimeout):
            await block(broker.lock("key", wait=0))
        assert [each.key for each in server.log[sent:] if each.opcode == frames.Q] == [b"key"]


async def test_tasks_have_written_their_releases_when_their_blocks_end(new_server, new_broker):
    async def attempts(key):
        ticket = await block(broker.lock(key, confirm_release=False))
        assert ticket.conservative_remaining() == 0
        return ticket._lease.released or ticket._lease.release.attempts

    server = await new_server()
    FakeLockTable(server)
    broker = new_broker(server)
    assert await asyncio.gather(*map(attempts, "abc")) == [1, 1, 1]


async def test_known_loss_is_raised_and_a_failed_release_is_logged(new_server, new_broker, clock, caplog):
    server = await new_server(answer=lambda request: request.opcode == frames.Q and request.grant(1))
    broker = new_broker(server)
    with pytest.raises(LeaseLost):
        async with broker.lock("key", lease=1, auto_extend=False, confirm_release=False):
            await clock.jump(2)
    await clock.advance(5.1, server)  # Overshooting the deadline further would count as a freeze.
    await soon(lambda: "cannot release 'key'" in caplog.text)


EXITS = """
import asyncio, multiprocessing, sys
from ticketing import TicketBroker

broker = TicketBroker(sys.argv[1:2])

def blocking():
    while not (broker._runtime and broker._runtime.direct._free):
        with broker.lock("warm-up"):
            pass
    with broker.lock("key", confirm_release=False):
        pass

async def task():
    async with broker.lock("key", confirm_release=False):
        pass

if sys.argv[2] == "blocking":
    blocking()
elif sys.argv[2] == "task":
    asyncio.run(task())
else:
    multiprocessing.get_context("fork").Process(target=blocking).start()
"""


@pytest.mark.process
@pytest.mark.parametrize("caller", ["blocking", "task", "multiprocessing"])
def test_lost_release_is_repeated_before_the_process_exits(threaded, caller):
    def answer(request):
        if (request.opcode, request.key) == (frames.RELEASE, b"key") and not lost:
            lost.append(request)
            request.session.end()
        else:
            respond(request)

    lost, respond, threaded.server.answer = [], threaded.server.answer, answer
    subprocess.run([sys.executable, "-c", EXITS, threaded.address, caller], check=True, timeout=60)
    assert (len(lost), threaded.locks.holder(b"key")) == (1, None)
