"""When automatic extension starts, repeats and stops."""

import asyncio
import gc
import warnings

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.support.client_steps import dispatcher_of, extended_leases
from tests.support.fake_server import run_pending
from tests.support.lock_table import FakeLockTable
from ticketing import LeaseLost
from ticketing.client import Ticket, TicketBroker, TicketError
from ticketing.client.grants.auto_extend import extend_at_ns, pause_ns
from ticketing.common.units import SECOND
from ticketing.protocol import frames


async def acquired(server, broker, lease=30, auto=True):
    call = asyncio.ensure_future(broker.acquire("key", 5, lease, 0, auto_extend=auto))
    (await server.next(frames.Q)).grant(7)
    return await call


def extensions(server):
    return sum(request.opcode == frames.EXTEND for request in server.log)


@given(end_ns=st.integers(0, 1 << 60), lease=st.integers(1, 250))
def test_schedule_leaves_time_for_retries(end_ns, lease):
    left = end_ns - extend_at_ns(end_ns, lease)
    assert abs(left - lease * 998_000_000 * 2 / 3) <= 1
    # Several attempts fit into the remaining time.
    assert left >= 6 * pause_ns(lease)


async def test_lease_is_extended_while_the_block_runs(new_server, new_broker, clock):
    server = await new_server()
    locks = FakeLockTable(server)
    broker = new_broker(server)
    async with await broker.acquire("key", 5, 3, 0, auto_extend=True) as ticket:
        for _ in range(20):
            await clock.advance(1, server)
            assert not ticket.lost
            assert ticket.conservative_remaining() > 0.9
    assert 10 <= extensions(server) <= 21
    assert all(request.lease == 3 for request in server.log if request.opcode == frames.EXTEND)
    assert locks.holder(b"key") is None
    request = len(server.log)
    await clock.advance(6, server)
    assert len(server.log) == request
    assert not extended_leases(broker)


@pytest.mark.parametrize(("lease", "cause"), [(3, "before the lease ended"), (12, "within 5 s")])
async def test_the_warning_names_the_deadline_that_ended_the_extension(
    new_server, new_broker, clock, caplog, lease, cause
):
    server = await new_server()
    FakeLockTable(server)
    ticket = await new_broker(server).lock("key", lease=lease).acquire()
    server.answer = lambda _: None
    await clock.advance(lease + 1, server)
    assert ticket.lost
    first = next(message for message in caplog.messages if message.startswith("cannot extend"))
    assert f"no response {cause}" in first


async def test_extension_needs_the_option_and_a_block(new_server, new_broker, clock):
    server = await new_server()
    FakeLockTable(server)
    broker = new_broker(server)
    for auto, entered in ((False, True), (True, False)):
        ticket = await broker.acquire("key", 5, 3, 0, auto_extend=auto)
        if entered:
            await ticket.__aenter__()
        await clock.advance(4, server)
        assert ticket.lost
        await ticket.release()
    assert extensions(server) == 0


async def test_first_extension_follows_a_third_of_the_lease(new_server, new_broker, clock):
    server = await new_server()
    broker = new_broker(server)
    ticket = await acquired(server, broker, lease=30)
    async with ticket:
        await clock.advance(8.5, server)
        assert server.quiet
        await clock.advance(1.8, server)
        (await server.next(frames.EXTEND)).extended()
        await run_pending()
        assert ticket.conservative_remaining() > 28
        await clock.advance(8.5, server)
        assert server.quiet
        server.answer = lambda request: request.released()


async def test_unanswered_extension_is_retried_until_expiry(new_server, new_broker, clock):
    server = await new_server()
    broker = new_broker(server)
    ticket = await acquired(server, broker, lease=9)
    with pytest.raises(LeaseLost):  # noqa: PT012
        async with ticket:
            lost = asyncio.ensure_future(ticket.lost.wait())
            for _ in range(35):
                await clock.advance(0.25, server)
            await clock.advance(0.15, server)
            tries = extensions(server)
            assert tries >= 4
            await clock.advance(0.5, server)
            assert ticket.lost
            assert await lost is True
            await clock.advance(10, server)
            assert extensions(server) == tries
            assert not extended_leases(broker)
            assert not len(dispatcher_of(broker).retries.open)
            # The server now answers every attempt in order.
            for request in [request for request in server.log if request.opcode == frames.EXTEND]:
                request.not_held()
            server.answer = lambda request: request.not_held()
    assert await ticket.release() is False


async def test_late_response_does_not_revive_the_ticket(new_server, new_broker, clock):
    server = await new_server()
    broker = new_broker(server)
    ticket = await acquired(server, broker, lease=3, auto=False)
    call = asyncio.ensure_future(ticket.extend())
    request = await server.next(frames.EXTEND)
    await clock.jump(1)
    server.keep_alive()
    await clock.jump(2.1)
    # The application could have seen the expiry by now.
    for session in server.open_sessions:
        if session is request.session:
            request.extended()
    assert await call is False
    assert ticket.lost
    assert ticket.conservative_remaining() == 0.0
    server.answer = lambda request: request.released()
    assert await ticket.release() is True
    assert ticket.lost


async def test_not_held_response_stops_extension(new_server, new_broker, clock):
    server = await new_server()
    broker = new_broker(server)
    ticket = await acquired(server, broker, lease=30)
    with pytest.raises(LeaseLost):  # noqa: PT012
        async with ticket:
            lost = asyncio.ensure_future(ticket.lost.wait())
            await clock.advance(11, server)
            (await server.next(frames.EXTEND)).not_held()
            assert await lost is True
            await clock.advance(30, server)
            assert server.quiet
            assert not extended_leases(broker)
            server.answer = lambda request: request.not_held()


async def test_release_withdraws_an_open_extension(new_server, new_broker, clock):
    server = await new_server()
    broker = new_broker(server)
    ticket = await acquired(server, broker, lease=30)
    async with ticket:
        await clock.advance(11, server)
        request = await server.next(frames.EXTEND)
        call = asyncio.ensure_future(ticket.release())
        released = await server.next(frames.RELEASE)
        released.released()
        assert await call is True
        before = len(server.log)
        await clock.advance(3, server)
        # The extension is not repeated, and its late response is ignored.
        request.not_held()
        await clock.advance(60, server)
        assert not request.session.lost
        assert len(server.log) == before
        assert not extended_leases(broker)
        assert not ticket.lost


async def test_time_limit_stops_extension(new_server, new_broker, clock):
    server = await new_server()
    FakeLockTable(server)
    broker = new_broker(server)
    with pytest.raises(LeaseLost):  # noqa: PT012
        async with await broker.acquire("key", 5, 6, 0, auto_extend=10) as ticket:
            await clock.advance(10, server)
            request = extensions(server)
            assert 3 <= request <= 5
            assert not ticket.lost
            await clock.advance(7, server)
            assert ticket.lost
            assert extensions(server) == request


@pytest.mark.parametrize("limit", [-1, float("nan"), "long"])
async def test_invalid_time_limit_is_refused(new_broker, limit):
    broker = TicketBroker(["127.0.0.1:1"])
    with pytest.raises(TicketError, match="auto_extend") as caught:
        await broker.acquire("key", 5, 30, 0, auto_extend=limit)
    assert caught.value.kind == "invalid_input"


async def test_collected_ticket_of_an_ended_task_is_no_longer_extended(new_server, new_broker, clock):
    server = await new_server()
    locks = FakeLockTable(server)
    broker = new_broker(server)
    ticket: Ticket | None = await asyncio.create_task(broker.acquire("key", 5, 3, 0, auto_extend=True))
    assert ticket is not None
    await ticket.__aenter__()
    await run_pending()  # the loop drops its reference to the task
    with warnings.catch_warnings(record=True):
        warnings.simplefilter("always")
        ticket = None
        gc.collect()
    await run_pending()
    assert not extended_leases(broker)
    assert locks.holder(b"key") is None


async def test_closing_the_broker_stops_extension(new_server, new_broker, clock):
    server = await new_server()
    FakeLockTable(server)
    broker = new_broker(server)
    ticket = await broker.acquire("key", 5, 30, 0, auto_extend=True)
    await ticket.__aenter__()
    assert len(extended_leases(broker)) == 1
    ticket.close()
    assert not extended_leases(broker)
    other = await broker.acquire("other", 5, 30, 0, auto_extend=True)
    await other.__aenter__()
    await broker.aclose()
    await clock.jump(11)
    assert extensions(server) == 0
    with pytest.raises(TicketError):
        await other.release()


@pytest.mark.costly
async def test_many_short_blocks_leave_nothing_behind(new_server, new_broker, clock):
    server = await new_server()
    locks = FakeLockTable(server)
    broker = new_broker(server)
    assert await broker.wait_ready(5)
    tasks = len(asyncio.all_tasks())

    async def work(key):
        for _ in range(500):
            async with await broker.acquire(key, 5, 1, 0, auto_extend=True):
                pass

    await asyncio.gather(*[work(f"key-{number}") for number in range(20)])
    assert not extended_leases(broker)
    assert len(asyncio.all_tasks()) == tasks
    before = len(server.log)
    await clock.advance(2, server)
    assert len(server.log) == before
    assert all(locks.holder(b"key-%d" % number) is None for number in range(20))


@pytest.mark.costly
def test_blocking_block_is_extended(threaded):
    with TicketBroker([threaded.address]) as broker:
        with broker.acquire_sync("key", 5, 3, 0, auto_extend=True) as ticket:
            granted_until_ns = ticket._lease.end_ns
            threaded.wait_until(lambda: ticket._lease.end_ns > granted_until_ns)
            assert not ticket.lost
        assert threaded.locks.holder(b"key") is None


def test_failure_pause_is_a_twelfth_of_the_lease_with_a_minimum():
    assert pause_ns(1) == SECOND // 10
    assert pause_ns(240) == 20 * SECOND
