"""When the client refuses new calls, and when it must not."""

import asyncio
import contextlib
import gc

import pytest

from tests.support.fake_server import run_pending
from tests.support.waiting import soon
from ticketing import LockTimeout, QueueFull, ServerBusy, TicketError, Unavailable
from ticketing.client.net.overload import is_too_long, lasting_delay_ns
from ticketing.client.net.window import WINDOW
from ticketing.common.units import SECOND
from ticketing.protocol import frames
from ticketing.protocol.handshake import first_line


def start(broker, wait):
    return asyncio.ensure_future(broker.lock("seat", wait=wait).acquire())


async def test_short_first_wait_outlasts_the_handshake(new_server, new_broker, clock):
    server = await new_server(scripts_inspections=True, hold_first_line=True)
    lock = start(new_broker(server), 0.001)
    await soon(lambda: any(session.open for session in server.sessions))
    await clock.jump(0.2)
    next(session for session in server.sessions if session.open).send(first_line(server.address))
    (await server.next(frames.Q)).grant(7)
    ticket = await lock
    ticket.detach()
    assert ticket.token == 7


async def test_short_first_wait_ends_if_the_handshake_does_not(new_server, new_broker, clock):
    lock = start(new_broker(await new_server(silent=True)), 0.001)
    await run_pending()
    await clock.jump(0.51)
    assert isinstance(lock.exception(), Unavailable)


async def test_slow_leader_that_serves_others_gives_a_plain_timeout(new_server, new_broker, clock):
    server = await new_server(scripts_inspections=True)
    broker = new_broker(server)
    await broker.wait_ready(5)
    late, served = start(broker, 0.2), start(broker, 5)
    await server.next(frames.Q)
    await clock.jump(0.5)
    (await server.next(frames.Q)).grant(7)
    (await served).detach()
    await clock.jump(0.25)
    (await server.next(frames.INSPECT)).busy()
    with pytest.raises(LockTimeout) as caught:
        await late
    assert type(caught.value) is LockTimeout
    (await server.next(frames.CANCEL)).released()


async def test_slow_cancel_does_not_close_a_session_that_serves(new_server, new_broker, clock):
    server = await new_server(scripts_inspections=True)
    broker = new_broker(server)
    await broker.wait_ready(5)
    leaving, served = start(broker, 30), start(broker, 30)
    _, request = await server.next(frames.Q), await server.next(frames.Q)
    leaving.cancel()
    cancel = await server.next(frames.CANCEL)
    await clock.jump(2.8)
    request.grant(7)
    (await served).detach()
    await clock.jump(0.3)
    assert cancel.session.open
    await clock.jump(0.6)
    await soon(lambda: not cancel.session.open)


@pytest.mark.parametrize(
    ("length", "arrived_s", "delay_s", "wait_s", "refused"),
    [
        pytest.param(5000, 3, 1.1, 2, True, id="lasting saturation"),
        pytest.param(5000, 3, 0.9, 0, False, id="a short delay"),
        pytest.param(5000, 1.9, 60, 2, False, id="one burst"),
        pytest.param(100, 3, 60, 2, False, id="a trickle behind a burst"),
        pytest.param(5000, 3, 10, 30, False, id="patient workers"),
    ],
)
def test_only_lasting_saturation_refuses(length, arrived_s, delay_s, wait_s, refused):
    delay_ns = lasting_delay_ns(length, 0, arrived_s * SECOND, (arrived_s + delay_s) * SECOND)
    assert is_too_long(delay_ns, wait_s * SECOND) is refused


def refuse(request):
    if request.opcode == frames.Q:
        request.session.send(frames.encode_queue_full(request.ident, request.key))
    else:
        request.busy()


async def fill_window(server, broker):
    await broker.wait_ready(5)
    calls = [start(broker, 60) for _ in range(WINDOW)]
    await soon(lambda: len(server.log) > WINDOW)
    return calls


async def test_saturated_broker_refuses_impatient_calls_until_it_has_caught_up(new_server, new_broker, clock):
    server = await new_server(scripts_inspections=True)
    broker = new_broker(server)
    calls = [*await fill_window(server, broker), start(broker, 60)]
    await clock.advance(2.1, server)
    calls += [start(broker, 60) for _ in range(WINDOW + 300)]
    await clock.advance(1.1, server)
    server.log.remove(probe := next(each for each in server.log if each.opcode == frames.INSPECT))
    probe.busy()
    await run_pending()
    calls.append(start(broker, None))
    ran = []
    asyncio.get_running_loop().call_soon(ran.append, True)
    with pytest.raises(ServerBusy, match="faster than"):
        await broker.lock("seat", wait=2).acquire()
    assert ran, "a caller that retries at once must let the loop run"
    server.answer = refuse
    for request in server.log:
        refuse(request)
    assert set(map(type, await asyncio.gather(*calls, return_exceptions=True))) == {QueueFull}
    with pytest.raises(QueueFull):
        await start(broker, 2)


async def test_wait_in_the_backlog_ends_on_time_if_the_leader_is_silent(new_server, new_broker, clock):
    server = await new_server(scripts_inspections=True)
    broker = new_broker(server)
    calls, late = await fill_window(server, broker), start(broker, 1)
    await clock.advance(1.6, server)
    assert isinstance(late.exception(), Unavailable)
    assert "nothing was sent" in str(late.exception())
    for request in server.log:
        refuse(request)
    await asyncio.gather(*calls, return_exceptions=True)


@pytest.mark.costly
async def test_backlog_survives_work_that_blocks_the_loop(new_server, new_broker, clock):
    async def work():
        with pytest.raises(QueueFull):
            await broker.lock("seat", wait=1).acquire()
        clock.time_ns += SECOND // 125  # A whole window of this puts the session in doubt.
        server.read_now()

    server = await new_server(scripts_inspections=True, answer=refuse)
    broker = new_broker(server)
    await broker.wait_ready(5)
    await asyncio.gather(*(work() for _ in range(3 * WINDOW)))


async def test_full_queue_matches_both_handlers(new_server, new_broker):
    broker = new_broker(await new_server(scripts_inspections=True, answer=refuse))
    for handler in (ServerBusy, LockTimeout):
        for call in (start(broker, 2), asyncio.to_thread(broker.lock("seat", wait=2).acquire_sync)):
            with pytest.raises(handler, match="refuse_in_rush") as caught:
                await call
            error = caught.value
            assert (error.kind, error.state, error.unavailable) == ("timeout", None, False)


@pytest.mark.parametrize("cancelled", [False, True])
async def test_refused_and_cancelled_calls_leave_no_cycles(new_server, new_broker, cancelled):
    def keep_waiting(request):
        if request.opcode == frames.CANCEL:
            request.released()

    async def buy():
        with contextlib.suppress(TicketError, TimeoutError):
            async with asyncio.timeout(0.01), broker.lock("seat"):
                pass
        with contextlib.suppress(TicketError, TimeoutError):
            async with asyncio.timeout(0.01):
                await broker.acquire("seat", 5, 30, 0)

    broker = new_broker(
        await new_server(scripts_inspections=True, answer=keep_waiting if cancelled else refuse)
    )
    await broker.wait_ready(5)
    while gc.collect():  # Finalizers of earlier tests' garbage can leave more of it.
        pass
    gc.disable()
    try:
        await asyncio.gather(*(buy() for _ in range(100)))
        assert await broker.settled(5)
        assert gc.collect() < 100
    finally:
        gc.enable()
