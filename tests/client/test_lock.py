"""`broker.lock()`: retries, long waits, cancellation, lost leases and the decorator."""

import asyncio
import contextlib
import functools
import inspect
import pickle
from concurrent.futures import ThreadPoolExecutor

import pytest

import ticketing
from tests.support.client_steps import ticket_of
from tests.support.fake_server import run_pending
from tests.support.lock_table import FakeLockTable
from tests.support.waiting import soon
from ticketing import Indeterminate, InvalidInputError, LeaseLost, LockTimeout, ServerBusy, TicketBroker
from ticketing.protocol import frames


@pytest.fixture
async def server(new_server):
    return await new_server()


@pytest.fixture
def broker(server, new_broker):
    return new_broker(server)


@pytest.fixture
def locks(server):
    return FakeLockTable(server)


def sent(server, opcode):
    return [request for request in server.log if request.opcode == opcode]


async def hold(lock, work):
    async with lock as ticket:
        await work(ticket)


async def test_block_is_extended_and_released(server, broker, locks, clock):
    async with broker.lock("key", lease=9) as ticket:
        await clock.advance(20, server)
        assert locks.holder(b"key") == ticket.token
        with pytest.raises(LockTimeout):
            await broker.lock("key", wait=0).acquire()
    assert locks.holder(b"key") is None


@pytest.mark.parametrize("method", ["lock", "acquire"])
async def test_wait_counts_from_the_call_after_a_task_blocked_the_loop(server, broker, locks, clock, method):
    async def late():
        clock.time_ns += 2 * 10**9
        if method == "lock":
            return await broker.lock("late", wait=5).acquire()
        return await broker.acquire("late", 5, 30, 1)

    assert await broker.wait_ready(5)
    for ticket in await asyncio.gather(*(broker.lock(key).acquire() for key in "ab"), late()):
        await ticket.release()
    assert [request.wait for request in sent(server, frames.Q) if request.key == b"late"] == [5]


@pytest.mark.parametrize("outage_s", [0, 12])
async def test_lost_request_is_replaced_only_after_its_cancel_is_confirmed(server, broker, clock, outage_s):
    retried = []
    call = asyncio.create_task(broker.lock("key", wait=60, on_retry=retried.append).acquire())
    first = await server.next(frames.Q)
    first.session.end()
    assert (await server.next(frames.CANCEL)).ident == first.ident
    await clock.advance(outage_s, server)
    await run_pending()
    assert sent(server, frames.Q) == [first]
    FakeLockTable(server)
    await clock.advance(2, server)
    assert await (await call).release()
    _, second = sent(server, frames.Q)
    assert second.ident != first.ident
    assert second.wait <= 58 - outage_s
    assert [type(error) for error in retried] == [Indeterminate]


@pytest.mark.costly(quick=1)
@pytest.mark.parametrize("wait", [8, 0])
async def test_unconfirmed_cancel_stays_indeterminate(server, broker, clock, wait):
    call = asyncio.create_task(broker.lock("key", wait=wait).acquire())
    first = await server.next()
    first.session.end()
    await clock.advance(9, server)
    with pytest.raises(Indeterminate):
        await call
    assert sent(server, first.opcode) == [first]


@pytest.mark.costly(quick=1)
@pytest.mark.parametrize("wait", [300, None, float("inf")])
async def test_long_wait_spans_several_requests(server, broker, clock, wait):
    call = asyncio.create_task(broker.lock("key", wait=wait).acquire())
    first = await server.next(frames.Q)
    assert first.wait == 255
    await clock.advance(200, server)
    first.timeout()
    second = await server.next(frames.Q)
    if wait == 300:
        assert 80 <= second.wait <= 100
        second.timeout()
    else:
        assert second.wait == 255
        second.busy()
    with pytest.raises(LockTimeout if wait == 300 else ServerBusy):
        await call


@pytest.mark.parametrize("background", [False, True])
async def test_cancellation_is_plain(broker, locks, background):
    if background:
        await asyncio.to_thread(broker.wait_ready_sync, 5)
    async with broker.lock("key"):
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.05):
                await broker.lock("key").acquire()
        assert await broker.settled(5)
        call = asyncio.create_task(broker.lock("key").acquire())
        await soon(lambda: locks.waiting(b"key"))
        call.cancel("reason")
        with pytest.raises(asyncio.CancelledError, match=r"^reason$") as caught:
            await call
        assert type(caught.value) is asyncio.CancelledError
        assert await broker.settled(5)
        assert locks.waiting(b"key") == 0


@pytest.mark.parametrize("cause", ["expired", "revoked", "broker closed"])
async def test_lost_lease_raises_on_exit(broker, locks, clock, cause):
    async def lose(_):
        if cause == "revoked":
            locks.free(b"key")
            return
        if cause == "broker closed":
            await broker.aclose()
        await clock.jump(4)

    with pytest.raises(LeaseLost):
        await hold(broker.lock("key", lease=3), lose)


async def test_lost_lease_does_not_hide_the_blocks_error(broker, locks):
    async def fail(_):
        locks.free(b"key")
        raise KeyError

    with pytest.raises(KeyError) as caught:
        await hold(broker.lock("key"), fail)
    assert len(caught.value.__notes__) == 1


async def test_early_release_is_not_a_loss(broker, locks, clock):
    async with broker.lock("key", lease=3, cancel_on_loss=True) as ticket:
        assert await ticket.release()
        await clock.jump(4)
    assert not ticket.lost


async def test_lost_release_response_is_not_a_loss(server, broker, locks):
    respond = server.answer

    def lose_response(request):
        server.answer = respond
        locks.free(b"key")
        request.session.end()

    async with broker.lock("key") as ticket:
        server.answer = lose_response
    assert await ticket.release() is False
    assert not ticket.lost_while_held


@pytest.mark.parametrize("also_cancelled", [False, True])
async def test_cancel_on_loss_absorbs_only_its_own_cancellation(server, broker, locks, clock, also_cancelled):
    async def work(_):
        locks.free(b"key")
        try:
            await asyncio.Event().wait()
        finally:
            if also_cancelled:
                task.cancel()
                await asyncio.sleep(0)

    assert await broker.wait_ready(5)
    task = asyncio.create_task(hold(broker.lock("key", cancel_on_loss=True), work))
    await clock.advance(14, server)
    assert task.done()
    with pytest.raises(asyncio.CancelledError if also_cancelled else LeaseLost):
        await task
    assert task.cancelling() == also_cancelled


async def test_shared_lock_keeps_overlapping_blocks_apart(broker, locks):
    lock, finish = broker.lock("key"), asyncio.Event()

    async def stale(_):
        locks.free(b"key")
        await finish.wait()

    first = asyncio.create_task(hold(lock, stale))
    await asyncio.sleep(0)
    async with lock:
        pass
    async with lock as ticket:
        finish.set()
        with pytest.raises(LeaseLost):
            await first
        assert locks.holder(b"key") == ticket.token


@pytest.mark.parametrize("key", ["{hall}/{seat.real}", lambda seat, hall="main": f"{hall}/{seat}"])
async def test_decorator_computes_the_key_from_the_arguments(broker, locks, key):
    @broker.lock(key)
    async def book(seat, hall="main"):
        return locks.holder(f"{hall}/{seat}".encode())

    @broker.lock(key)
    def book_sync(seat, hall="main"):
        return locks.holder(f"{hall}/{seat}".encode())

    assert [await book(1), await book(seat=2, hall="b"), await asyncio.to_thread(book_sync, 1)] == [1, 2, 3]
    assert list(inspect.signature(book).parameters) == ["seat", "hall"]


@pytest.mark.parametrize(
    ("field", "misuse"),
    [
        ("wait", lambda broker: broker.lock("key", wait=-1)),
        ("lease", lambda broker: broker.lock("key", lease=251)),
        ("min_work_budget", lambda broker: broker.lock("key", min_work_budget=31)),
        ("on_retry", lambda broker: broker.lock("key", on_retry=1)),
        ("key", lambda broker: broker.lock(str).__enter__()),
        ("key", lambda broker: broker.lock("{typo}")(lambda seat: None)),
        ("key", lambda broker: broker.lock("{")(lambda: None)),
        ("key", lambda broker: broker.lock(7)(lambda: None)),
        ("lease", lambda broker: broker.lock("key", lease=[30])),
        ("lease", lambda broker: broker.lock("key", lease=1) and broker.lock("key", lease=True)),
        ("reentrant", lambda broker: broker.lock("key", reentrant=True).acquire_sync()),
        ("keys", lambda broker: broker.lock_all([])),
        ("keys", lambda broker: broker.lock_all("seat")),
        ("keys", lambda broker: broker.lock_all(map(str, range(17)))),
        ("keys", lambda broker: broker.lock_all(list).__enter__()),
        ("key", lambda broker: broker.lock_all(["a", "b c"]).__enter__()),
        ("limit", lambda broker: broker.semaphore("key", 0)),
        ("limit", lambda broker: broker.semaphore("key", 10_001)),
        ("limit", lambda broker: broker.semaphore("key", True)),
        ("cancel_on_loss", lambda broker: broker.lock("key", cancel_on_loss=True).__enter__()),
    ],
)
def test_misuse_is_refused(threaded, field, misuse):
    with TicketBroker([threaded.address]) as broker, pytest.raises(InvalidInputError) as caught:
        misuse(broker)
    assert caught.value.field == field


@pytest.mark.parametrize("key", ["seat 12", "a\nb", "x" * 129, "", "\ud800", 17, b"seat"])
def test_refused_key_is_shown(broker, key):
    with pytest.raises(InvalidInputError) as caught:
        broker.lock(key).acquire_sync()
    assert repr(key) in str(caught.value)


@pytest.mark.parametrize("exit_stack", [False, True])
def test_block_that_moves_between_threads_releases_its_own_ticket(threaded, exit_stack, new_lock):
    def dependency():
        if exit_stack:
            with contextlib.ExitStack() as stack:
                yield ticket_of(stack.enter_context(lock))
        else:
            with lock as ticket:
                yield ticket_of(ticket)

    with TicketBroker([threaded.address]) as broker, ThreadPoolExecutor(1) as pool:
        lock, stale, live = new_lock(broker, "key"), dependency(), dependency()
        broker.release_sync("key", pool.submit(next, stale).result().token)
        ticket = next(live)
        with pytest.raises(LeaseLost):
            next(stale)
        assert threaded.locks.holder(b"key") == ticket.token
        live.close()


async def test_ambiguous_exit_releases_no_live_ticket(broker, locks):
    lock = broker.lock("key")
    await asyncio.create_task(lock.__aenter__())
    locks.free(b"key")
    async with lock as ticket:
        with pytest.raises(ticketing.TicketError) as caught:
            await asyncio.create_task(lock.__aexit__(None, None, None))
        assert caught.value.kind == "invalid_input"
        assert await ticket.extend()


@pytest.mark.parametrize("pool", ["executor", "worker loop"])
def test_exit_on_the_thread_of_another_block_releases_nothing(threaded, pool, new_lock):
    def worker_loop():  # like anyio's: every call comes from one frame
        result = None
        while True:
            result = (yield result)()

    worker = worker_loop()
    next(worker)
    with TicketBroker([threaded.address]) as broker, ThreadPoolExecutor(1) as executor:
        on_worker = worker.send if pool == "worker loop" else lambda call: executor.submit(call).result()
        lock = new_lock(broker, "key")
        broker.release_sync("key", ticket_of(lock.__enter__()).token)
        live = on_worker(functools.partial(ticket_of, on_worker(lock.__enter__)))
        leave = functools.partial(lock.__exit__, None, None, None)
        is_mutex = isinstance(lock, ticketing.Mutex)
        with pytest.raises(ticketing.TicketError, match="was lost" if is_mutex else "separate Lock"):
            on_worker(leave)
        assert live.extend_sync()
        if is_mutex:  # It ends its blocks oldest first, where a lock refuses.
            executor.submit(leave).result()
            assert threaded.locks.holder(b"key") is None
            return
        with pytest.raises(ticketing.TicketError, match="separate Lock"):
            executor.submit(leave).result()
        threaded.wait_until(lambda: threaded.locks.holder(b"key") is None)
        with pytest.raises(ticketing.TicketError, match="not been entered"):
            leave()


def test_shared_wrapper_keeps_overlapping_blocks_apart(threaded, new_lock):
    class Wrapper:
        def __enter__(self):
            return lock.__enter__()

        def __exit__(self, *error):
            return lock.__exit__(*error)

    def block():
        with wrapper as ticket:
            yield ticket_of(ticket)

    with TicketBroker([threaded.address]) as broker:
        lock, wrapper, stale, live = new_lock(broker, "key"), Wrapper(), block(), block()
        broker.release_sync("key", next(stale).token)
        ticket = next(live)
        with pytest.raises(LeaseLost):
            next(stale)
        assert ticket.extend_sync()
        live.close()


def test_each_way_to_enter_a_shared_lock_ends_its_own_block(threaded, new_lock):
    """Revoking each grant lets the blocks overlap, as on a semaphore. `LeaseLost` names the ticket that ended."""

    def revoked(ticket):
        broker.release_sync("key", ticket.token)
        return rf"\(token {ticket.token}\)"

    class LocksWhileEntering:
        def __enter__(self):
            with lock:
                pass

        def __exit__(self, *error):
            pass

    with TicketBroker([threaded.address]) as broker:
        lock, stacks = new_lock(broker, "key"), [contextlib.ExitStack() for _ in range(3)]
        names = [revoked(ticket_of(stack.enter_context(lock))) for stack in stacks]
        with LocksWhileEntering():
            pass
        for _ in range(50):  # the interpreter rewrites hot code
            with lock: pass  # fmt: skip  # noqa: E701
        for number in 1, 0, 2:
            with pytest.raises(LeaseLost, match=names[number]):
                stacks[number].close()


async def test_acquire_without_a_block_is_extended(server, broker, locks, clock):
    ticket = await broker.lock("key", lease=9).acquire()
    await clock.advance(12, server)
    assert not ticket.lost
    assert await ticket.release()


def test_blocking_block_can_end_in_another_thread_and_reports_loss(threaded, new_lock):
    with TicketBroker([threaded.address]) as broker, ThreadPoolExecutor(1) as pool:
        lock = new_lock(broker, "key")
        pool.submit(lock.__enter__).result()
        lock.__exit__(None, None, None)
        assert threaded.locks.holder(b"key") is None
        with pytest.raises(LeaseLost), lock as ticket:
            broker.release_sync("key", ticket_of(ticket).token)


@pytest.mark.parametrize(
    ("name", "kind"),
    [
        ("LockTimeout", "timeout"),
        ("ServerBusy", "busy"),
        ("Indeterminate", "indeterminate"),
        ("InsufficientLease", "insufficient_lease"),
        ("AccessDenied", "denied"),
        ("AuthError", "auth"),
        ("NotConnected", "not_connected"),
        ("BrokerClosed", "closed"),
        ("LeaseLost", "lease_lost"),
    ],
)
def test_error_classes_keep_their_kind_through_pickle(name, kind):
    error = pickle.loads(pickle.dumps(getattr(ticketing, name)("text")))
    assert isinstance(error, ticketing.TicketError)
    assert (type(error).__name__, error.kind, str(error), error.args) == (name, kind, "text", (kind, "text"))


def test_blocking_call_reports_a_lost_request_to_on_retry(threaded):
    server, answer, retried = threaded.server, threaded.server.answer, []
    server.answer = lambda request: request.session.end() if len(server.log) == 1 else answer(request)
    with TicketBroker([threaded.address]) as broker, broker.lock("key", on_retry=retried.append):
        assert [type(error) for error in retried] == [Indeterminate]
