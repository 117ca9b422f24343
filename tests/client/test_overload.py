"""When the client refuses new calls, and when it must not."""

import asyncio

import pytest

from tests.support.fake_server import run_pending
from tests.support.waiting import soon
from ticketing import ServerBusy, Unavailable
from ticketing.client.net.overload import BURST, Overload
from ticketing.client.net.requests import Acquire
from ticketing.client.net.window import Window
from ticketing.protocol import frames
from ticketing.protocol.handshake import first_line
from ticketing.units import MS, SECOND

NOW = 100 * SECOND


def call(started_ns):
    return Acquire(b"seat", SECOND, 30, 0, started_ns)


def after_timeouts(count, every_ms, delays_ms):
    overload = Overload([])
    for number in range(count):
        now = NOW - int((count - number) * every_ms * MS)
        overload.timed_out(call(now - SECOND - delays_ms[number % len(delays_ms)] * MS), now)
    return overload


def admitted_of_100(overload, now=NOW):
    for count in range(100):
        if overload.refuses(b"seat", SECOND, now):
            return count
        overload.admitted(call(now))
    return 100


@pytest.mark.parametrize(
    ("count", "every_ms", "delays_ms"),
    [
        pytest.param(2000, 0.1, [0, 50], id="one burst"),
        pytest.param(2000, 1, [0, 2], id="the loop keeps up"),
        pytest.param(2000, 1, [80, 82], id="a distant leader"),
        pytest.param(200, 10, [0, 50], id="few timeouts"),
    ],
)
def test_harmless_timeouts_refuse_nobody(count, every_ms, delays_ms):
    assert admitted_of_100(after_timeouts(count, every_ms, delays_ms)) == 100


@pytest.mark.parametrize("timeouts", [(1000, 1, [0, 50]), (3000, 0.3, [0])], ids=["late", "very many"])
def test_timeouts_ration_their_key_until_the_rush_ends(timeouts):
    overload = after_timeouts(*timeouts)
    assert admitted_of_100(overload) == BURST + 1
    overload.granted(b"seat")
    assert admitted_of_100(overload) == 2
    for key, wait_ns in ((b"other", SECOND), (b"seat", 2 * SECOND), (b"seat", 0)):
        assert not overload.refuses(key, wait_ns, NOW)
    assert admitted_of_100(overload, NOW + SECOND // 2) == 100
    assert not overload.active


@pytest.mark.parametrize(("waited_ms", "admitted"), [(499, 100), (500, BURST + 1)])
def test_late_grant_in_a_rush_rations_its_key(waited_ms, admitted):
    overload, request = Overload([]), call(NOW - waited_ms * MS)
    request.waited_ms, request.read_ns = waited_ms, NOW
    overload.waited_in_a_rush(request)
    assert admitted_of_100(overload) == admitted
    assert admitted_of_100(overload, NOW + SECOND // 2) == 100


@pytest.mark.parametrize(("apart_ms", "rush"), [(400, True), (600, False)])
async def test_a_long_queue_that_grows_slowly_is_no_rush(apart_ms, rush):
    window = Window(lambda: None)
    for now in (NOW - apart_ms * MS, NOW):
        window.probed(asyncio.Future(), now)
    assert (window.rush_until_ns > NOW) is rush


def test_backlog_refuses_only_impatient_calls_and_only_while_it_stands():
    backlog = [call(NOW - 300 * MS)]
    overload = Overload(backlog)
    assert not overload.refuses(b"seat", SECOND, NOW), "the window has not opened since the burst"
    overload.held_back(backlog[0], NOW)
    assert [overload.refuses(b"seat", wait * SECOND, NOW) for wait in (0, 1, 2)] == [False, True, False]
    assert not overload.refuses(b"seat", SECOND, NOW + SECOND)
    backlog.clear()
    assert not overload.refuses(b"seat", SECOND, NOW)


CURRENT = {"scheduling": True, "inspection": True, "exact_waits": True}


def start(broker, wait):
    return asyncio.ensure_future(broker.lock("seat", wait=wait).acquire())


@pytest.mark.parametrize("exact_waits", [True, False])
async def test_short_first_wait_outlasts_the_handshake(new_server, new_broker, clock, exact_waits):
    server = await new_server(**CURRENT | {"exact_waits": exact_waits}, hold_first_line=True)
    lock = start(new_broker(server), 0.001)
    await soon(lambda: any(session.open for session in server.sessions))
    await clock.jump(0.2)
    next(session for session in server.sessions if session.open).send(first_line(server.address))
    (await server.next(frames.W)).grant(7)
    ticket = await lock
    ticket.detach()
    assert ticket.token == 7


async def test_short_first_wait_ends_if_the_handshake_does_not(new_server, new_broker, clock):
    lock = start(new_broker(await new_server(silent=True)), 0.001)
    await run_pending()
    await clock.jump(0.51)
    assert isinstance(lock.exception(), Unavailable)


async def test_slow_leader_that_serves_others_is_busy_not_unavailable(new_server, new_broker, clock):
    server = await new_server(**CURRENT)
    broker = new_broker(server)
    await broker.wait_ready(5)
    late, served = start(broker, 0.2), start(broker, 5)
    await server.next(frames.W)
    await clock.jump(0.5)
    (await server.next(frames.W)).grant(7)
    (await served).detach()
    await clock.jump(0.25)
    assert (type(late.exception()), late.exception().unavailable) == (ServerBusy, False)
    (await server.next(frames.CANCEL)).released()


async def test_slow_cancel_does_not_close_a_session_that_serves(new_server, new_broker, clock):
    server = await new_server(**CURRENT)
    broker = new_broker(server)
    await broker.wait_ready(5)
    leaving, served = start(broker, 30), start(broker, 30)
    _, request = await server.next(frames.W), await server.next(frames.W)
    leaving.cancel()
    cancel = await server.next(frames.CANCEL)
    await clock.jump(2.8)
    request.grant(7)
    (await served).detach()
    await clock.jump(0.3)
    assert cancel.session.open
    await clock.jump(0.6)
    await soon(lambda: not cancel.session.open)


async def test_caller_that_retries_at_once_lets_the_loop_run(new_server, new_broker, monkeypatch):
    broker = new_broker(await new_server(**CURRENT))
    await broker.wait_ready(5)
    broker._runtime.fast_path.dispatcher.overload.active = True
    monkeypatch.setattr(Overload, "refuses", lambda *_: True)
    ran = []
    asyncio.get_running_loop().call_soon(ran.append, True)
    for _ in range(2):
        with pytest.raises(ServerBusy, match="faster than"):
            await broker.lock("seat").acquire()
    assert ran
