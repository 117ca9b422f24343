"""Dead connections and frozen processes: doubt, replacement, and the try-acquire's wait for a reconnection."""

import asyncio

import pytest

from tests.support.client_steps import dispatcher_of, failure, held, two_nodes
from tests.support.fake_server import run_pending
from tests.support.frames import encode_released
from tests.support.lock_table import FakeLockTable
from tests.support.waiting import soon
from ticketing.client.net.health import Health
from ticketing.common.units import SECOND
from ticketing.protocol import frames


@pytest.fixture
async def server(new_server):
    server = await new_server()
    server.locks = FakeLockTable(server)
    return server


@pytest.fixture
async def broker(server, new_broker):
    broker = new_broker(server)
    assert await broker.wait_ready(5)
    await soon(lambda: len(dispatcher_of(broker).pool.sessions) == 2)
    return broker


def freeze(clock, seconds):
    """Let time pass without running the loop."""
    clock.time_ns += seconds * SECOND


async def try_lock(broker, key="key"):
    async with broker.lock(key, wait=0) as ticket:
        return ticket.token


async def pass_time(clock, seconds, *servers):
    for _ in range(round(seconds * 10)):
        await clock.advance(0.1, *servers)


@pytest.mark.parametrize(
    ("events", "in_doubt"),
    [
        ("3 keep-alive, 6 keep-alive, 9.9 look", False),
        ("4 look", True),
        ("4 look, 6 keep-alive", False),
        ("60 keep-alive", True),
        ("60 reply", True),
        ("60 keep-alive, 63 keep-alive", False),
        ("4 look, 60 keep-alive", True),
        ("1 timeout, 2 keep-alive", True),
        ("1 timeout, 2 reply", False),
        ("1 timeout, 2 keep-alive, 5 keep-alive", False),
    ],
)
def test_doubt(events, in_doubt):
    health = Health()
    health.confirm(0)
    actions = {
        "look": health.looked,
        "timeout": health.attempt_timed_out,
        "keep-alive": lambda now: health.heard(now, frames.KEEPALIVE),
        "reply": lambda now: health.heard(now, encode_released(7, b"key")),
    }
    for seconds, event in map(str.split, events.split(", ")):
        actions[event](int(float(seconds) * SECOND))
    assert health.in_doubt == in_doubt


async def test_healthy_idle_sessions_are_kept(server, broker, clock):
    await clock.advance(60, server)
    assert server.connections == 2


async def test_silent_sessions_are_replaced_and_closed(server, broker, clock):
    dead = server.cut()
    await clock.advance(4.1, server)
    assert await try_lock(broker)
    await soon(lambda: all(session.lost for session in dead) and len(server.open_sessions) == 2)


@pytest.mark.parametrize("first", ["caller", "socket", "timer"])
@pytest.mark.parametrize("fate", ["alive", "dropped", "closed"])
@pytest.mark.parametrize("seconds", [5, 600])
async def test_try_lock_works_after_a_freeze(server, broker, clock, first, fate, seconds):
    if first != "timer":
        server.keep_alive()  # waits in the socket, and makes the connection look alive
    if fate == "dropped":
        server.cut()
    for session in server.open_sessions if fate == "closed" else ():
        session.end()
    freeze(clock, seconds)
    if first != "caller":
        await asyncio.sleep(0)
        await asyncio.sleep(0)
    assert await try_lock(broker)


async def test_try_lock_works_after_a_freeze_that_began_in_an_outage(server, broker, clock):
    server.refuse_connections = True
    for session in server.open_sessions:
        session.end()
    await pass_time(clock, 4)
    assert (await failure(asyncio.ensure_future(try_lock(broker)))).kind == "not_connected"
    server.refuse_connections = False
    freeze(clock, 60)
    assert await try_lock(broker)


async def test_try_lock_waits_for_an_election_after_the_leader_has_died(new_server, new_broker, clock):
    first, second, broker = await two_nodes(new_server, new_broker)
    FakeLockTable(second)
    await clock.advance(10, first, second)
    await first.stop()
    call = asyncio.ensure_future(try_lock(broker))
    await pass_time(clock, 0.5, second)
    second.broadcast(frames.encode_leader(second.address))
    assert await call


async def test_try_lock_fails_at_once_when_every_address_has_refused(server, broker, clock):
    await clock.advance(10, server)
    await server.stop()
    began_ns = clock.now_ns()
    assert (await failure(asyncio.ensure_future(try_lock(broker)))).kind == "not_connected"
    assert clock.now_ns() - began_ns < SECOND


async def test_response_that_arrived_during_a_freeze_is_read_before_its_deadline(
    new_server, new_broker, clock, monkeypatch
):
    server = await new_server()
    call = asyncio.ensure_future(new_broker(server).acquire("key", 1, 60, 0))
    (await server.next(frames.Q)).grant(7)
    # After SIGCONT, an interrupted `select` whose time is over reports no socket.
    select = clock._real_select
    monkeypatch.setattr(clock, "_real_select", lambda _: setattr(clock, "_real_select", select) or [])
    freeze(clock, 20)
    ticket = await call
    ticket.detach()
    assert ticket.token == 7


@pytest.mark.costly(quick=1)
@pytest.mark.parametrize("lease", [2, 5, 10])
@pytest.mark.parametrize("direction", ["both", "to the server", "to the client"])
async def test_lease_survives_the_loss_of_all_established_connections(
    server, broker, clock, lease, direction
):
    async with broker.lock("key", lease=lease) as ticket:
        for session in server.open_sessions:
            session.deaf, session.mute = direction != "to the client", direction != "to the server"
        await pass_time(clock, lease + 1, server)
        assert not ticket.lost
    assert server.locks.holder(b"key") is None


async def test_spare_session_saves_a_lease_when_no_new_connection_is_accepted(server, broker, clock):
    async with broker.lock("key", lease=5) as ticket:
        server.refuse_connections = True
        server.log[-1].session.cut()
        await pass_time(clock, 6, server)
        assert not ticket.lost


async def test_session_is_used_again_if_its_replacement_is_refused(server, broker, clock):
    server.refuse_connections = True
    server.keep_alive()
    freeze(clock, 60)
    call = asyncio.ensure_future(try_lock(broker))
    await run_pending()
    await pass_time(clock, 0.2, server)
    assert await call
    await clock.advance(4, server)
    attempts = server.connections
    await clock.advance(20, server)
    assert (server.connections, broker.connection_errors()) == (attempts, {})
    server.refuse_connections = False
    for session in server.open_sessions:
        session.end()
    assert await broker.wait_ready(5)
    await soon(lambda: server.connections == attempts + 2)


async def test_slow_release_still_succeeds_on_the_replaced_session(new_server, new_broker, clock):
    server = await new_server()
    call = asyncio.ensure_future((await held(server, new_broker(server))).release())
    first = await server.next(frames.RELEASE)
    await pass_time(clock, 2.5, server)
    assert server.connections == 4
    first.released()
    assert await call is True
    await pass_time(clock, 1, server)
    assert first.session.lost


async def test_release_whose_deadline_passes_in_a_freeze_gets_another_chance(server, broker, clock):
    ticket = await broker.lock("key").acquire()
    server.cut()
    call = asyncio.ensure_future(ticket.release())
    await run_pending()
    freeze(clock, 20)
    assert await call is True


async def test_release_that_falls_due_at_the_end_of_a_freeze_gets_another_chance(server, broker, clock):
    tickets = [await broker.lock(key).acquire() for key in ("first", "last")]
    server.cut()
    calls = []
    for ticket, seconds in zip(tickets, (1, 5), strict=True):
        calls.append(asyncio.ensure_future(ticket.release()))
        await run_pending()
        freeze(clock, seconds)
    assert await asyncio.gather(*calls) == [True, True]


async def test_release_is_repeated_before_a_held_acquire_is_sent(server, broker, clock):
    ticket = await broker.lock("key").acquire()
    server.cut()
    freeze(clock, 5)
    ticket.close()
    assert await try_lock(broker)


@pytest.mark.costly(quick=1)
@pytest.mark.parametrize("connection", ["alive", "dead", "stalled node"])
async def test_waiter_moves_only_from_a_dead_connection(server, broker, clock, connection):
    ticket, retries = await broker.lock("key", auto_extend=False).acquire(), []
    waiter = asyncio.ensure_future(broker.lock("key", on_retry=retries.append).acquire())
    await soon(lambda: server.locks.waiting(b"key"))
    if connection == "alive":
        server.keep_alive()
        freeze(clock, 15)
    elif connection == "dead":
        server.cut()
    else:
        server.silent = True
        await pass_time(clock, 6)
        server.silent = False
    await pass_time(clock, 5, server)
    assert len(retries) == (connection == "dead")
    await ticket.release()
    await (await waiter).release()


async def test_closing_the_broker_closes_replaced_sessions_too(server, broker, clock):
    server.answer = lambda request: None if request.opcode == frames.Q else request.released()
    waiter = asyncio.ensure_future(broker.lock("key").acquire())
    await soon(lambda: server.log)
    server.keep_alive()
    freeze(clock, 5)
    await soon(lambda: server.connections == 4 and len(server.open_sessions) == 3)
    await broker.aclose()
    await failure(waiter)
    await soon(lambda: not server.sessions)
