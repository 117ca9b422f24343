"""A thread or task that locks a key which it already holds."""

import asyncio
import contextlib
import contextvars
from concurrent.futures import ThreadPoolExecutor

import pytest
from greenlet import greenlet
lazy from asgiref.sync import async_to_sync, sync_to_async

from tests.support.client_steps import ticket_of
from tests.support.lock_table import FakeLockTable
from tests.support.waiting import soon
from ticketing import InsufficientLease, LeaseLost, LockTimeout, TicketBroker
from ticketing.client.grants.holdings import _entries, callers_holdings, held_on, oldest_tokens
from ticketing.protocol import frames
from ticketing.protocol.fields import HOLDS_MAX

PARENT = "the task or thread that started this one holds 'key'"


@pytest.fixture
def broker(threaded):
    with TicketBroker([threaded.address]) as broker:
        yield broker


def test_nested_lock_says_why_it_times_out(broker, caplog):
    with broker.lock("key"), pytest.raises(LockTimeout, match="already holds 'key'"):
        broker.lock("key", wait=0).acquire_sync()
    with broker.lock("key"):
        pass
    assert not caplog.records


async def test_nested_lock_warns_at_once_and_still_queues(threaded, broker, caplog):
    async def release_when_queued():
        await soon(lambda: threaded.locks.waiting(b"key"))
        assert "already holds 'key'" in caplog.text
        await outer.release()

    async with broker.lock("key") as outer:
        helper = asyncio.create_task(release_when_queued())
        async with broker.lock("key", wait=10) as inner:
            assert inner.token > outer.token
    await helper


def test_reentrant_blocks_share_a_ticket_until_the_last_one_ends(threaded, broker):
    lock = broker.lock("key", reentrant=True)

    def block():
        with lock as ticket:
            yield ticket

    with lock as outer:
        with lock as inner:
            assert inner is outer
        assert lock(lambda: threaded.locks.holder(b"key"))() == outer.token
        outliving = block()
        assert next(outliving) is outer
    assert threaded.locks.holder(b"key") == outer.token
    outliving.close()
    assert [request.opcode for request in threaded.server.log] == [frames.Q, frames.RELEASE]


async def test_only_the_same_task_and_broker_reenters(threaded, broker, caplog):
    async def enter(lock):
        async with lock:
            pass

    lock = broker.lock("key", wait=0, reentrant=True)
    async with lock, TicketBroker([threaded.address]) as other:
        await enter(lock)
        for call in (asyncio.create_task(enter(lock)), asyncio.to_thread(lock(lambda: None))):
            with pytest.raises(LockTimeout, match=PARENT):
                await call
        with pytest.raises(LockTimeout, match=r"is not free$"):
            await enter(other.lock("key", wait=0, reentrant=True))
    assert not caplog.records


async def test_child_that_waits_long_for_its_parent_is_warned(new_server, new_broker, clock, caplog):
    server = await new_server()
    locks = FakeLockTable(server)
    broker = new_broker(server)
    async with broker.lock("key"):
        child = asyncio.create_task(broker.lock("key", wait=None).acquire())
        await soon(lambda: locks.waiting(b"key"))
        await clock.advance(6, server)
        await soon(lambda: PARENT in caplog.text)
    assert await (await child).release()


def enters(broker):
    try:
        with broker.lock("key", wait=0, reentrant=True):
            return True
    except LockTimeout:
        return False


def test_ticket_is_reentered_only_by_the_caller_inside_its_block(broker):
    with ThreadPoolExecutor(1) as pool:
        ticket = pool.submit(broker.lock("key").acquire_sync).result()
        assert not pool.submit(enters, broker).result()
        with ticket:
            assert not pool.submit(enters, broker).result()
            assert enters(broker)
            assert ticket.extend_sync()
    ticket = broker.lock("key").acquire_sync()
    with pytest.raises(LockTimeout, match="enter its block with `with ticket:`"):
        broker.lock("key", wait=0, reentrant=True).__enter__()
    assert ticket.release_sync()


@pytest.mark.parametrize("way", ["explicit", "exit stack", "generator"])
def test_block_that_outlives_its_pool_job_is_not_reentered_by_the_next_job(broker, way, new_lock):
    def generator():
        with lock:
            yield

    def job():
        if way == "explicit":
            lock.__enter__()
            stack.push(lock)
        elif way == "exit stack":
            stack.enter_context(lock)
        else:
            stack.enter_context(contextlib.contextmanager(generator)())
        return enters(broker)

    lock = new_lock(broker, "key")
    with ThreadPoolExecutor(1) as pool, contextlib.ExitStack() as stack:
        assert pool.submit(job).result()
        assert not pool.submit(enters, broker).result()


def test_block_whose_key_was_released_by_token_is_not_reentered(broker, new_lock):
    with pytest.raises(LeaseLost, match="cannot re-enter"), new_lock(broker, "key") as ticket:  # noqa: PT012
        broker.release_sync("key", ticket_of(ticket).token)
        enters(broker)


def test_sibling_contexts_and_greenlets_do_not_reenter(broker, new_lock):
    assert enters(broker)
    first, second, lock = contextvars.copy_context(), contextvars.copy_context(), new_lock(broker, "key")
    first.run(lock.__enter__)
    assert not second.run(enters, broker)
    lock.__exit__(None, None, None)
    with lock:
        child = greenlet(enters)
        child.gr_context = contextvars.copy_context()
        assert not child.switch(broker)
        assert enters(broker)


@pytest.mark.parametrize("holder", ["lock", "ticket"])
def test_contexts_copied_under_an_unrelated_lock_do_not_reenter(broker, holder):
    with broker.lock("unrelated"):
        first, second = contextvars.copy_context(), contextvars.copy_context()
        block = broker.lock("key") if holder == "lock" else broker.lock("key").acquire_sync()
        first.run(block.__enter__)
        assert not second.run(enters, broker)
        assert not enters(broker)
        assert first.run(enters, broker)
        first.run(block.__exit__, None, None, None)
        with broker.lock("key"):
            assert not second.run(enters, broker)


def test_context_copied_inside_a_block_reenters_it(broker, new_lock):
    with broker.lock("unrelated"), new_lock(broker, "key"), broker.lock("later"):
        assert contextvars.copy_context().run(enters, broker)


def test_context_forgets_the_blocks_that_have_ended(broker):
    with broker.lock("unrelated"):
        for number in range(20):
            with broker.lock("key").acquire_sync(), broker.lock(f"key-{number}") as ticket:
                ticket.detach()
        with broker.lock("key"):
            assert len(_entries.get()) == 2


def test_request_names_this_brokers_oldest_grants(threaded, broker):
    with TicketBroker([threaded.address]) as other, other.lock("elsewhere"), contextlib.ExitStack() as stack:
        tokens = [stack.enter_context(broker.lock(f"key-{n}")).token for n in range(HOLDS_MAX + 1)]
        assert oldest_tokens(callers_holdings(None), broker._runtime) == tuple(tokens[:HOLDS_MAX])


def test_next_caller_on_a_pool_thread_does_not_reenter(broker, new_lock):
    """anyio runs each call in a copy of its caller's context."""
    lock = new_lock(broker, "key", wait=0, reentrant=True)
    contextvars.Context().run(lock.__enter__)
    with pytest.raises(LockTimeout):
        contextvars.Context().run(lock.__enter__)
    lock.__exit__(None, None, None)


@pytest.mark.framework
async def test_task_keeps_its_locks_across_sync_to_async(broker):
    """asgiref copies the callee's context variables back to the caller."""
    lock = broker.lock("key", wait=0, reentrant=True)
    async with lock as outer:
        with pytest.raises(LockTimeout, match=PARENT):
            await sync_to_async(lock(lambda: None))()
        async with lock as inner:
            assert inner is outer


@pytest.mark.framework
@pytest.mark.parametrize("callee", ["task", "another thread"])
def test_thread_keeps_its_locks_across_async_to_sync(broker, callee):
    async def in_task():
        async with lock:
            pass

    lock = broker.lock("key", wait=0, reentrant=True)
    in_thread = sync_to_async(lock(lambda: None), thread_sensitive=False)
    with lock as outer:
        with pytest.raises(LockTimeout, match=PARENT):
            async_to_sync(in_task if callee == "task" else in_thread)()
        with lock as inner:
            assert inner is outer


def test_detached_ticket_is_no_longer_the_callers(broker):
    with broker.lock("key") as ticket:
        ticket.detach()
        assert not enters(broker)


@pytest.mark.parametrize("search", ["held_on", "oldest_tokens"])
def test_search_survives_a_release_by_another_thread(broker, search):
    class Interrupted(dict):
        """Loses a grant after an iterator is created and before it is read."""

        def __iter__(self):
            return self.release(super().__iter__())

        def __reversed__(self):
            return self.release(super().__reversed__())

        def release(self, iterator):
            self.pop(released._lease, None)
            return iterator

    with broker.lock("kept") as kept, broker.lock("released") as released:
        holdings = Interrupted({kept._lease: broker, released._lease: broker})
        if search == "held_on":
            assert held_on(holdings, broker, (b"kept", b"released")) == [kept._lease]
        else:
            assert oldest_tokens(holdings, broker) == (kept.token,)


async def test_reentry_checks_the_outer_lease(new_server, new_broker, clock):
    server = await new_server()
    FakeLockTable(server)
    broker = new_broker(server)
    ticket = await (await broker.lock("key", lease=3, auto_extend=False).acquire()).__aenter__()
    with pytest.raises(InsufficientLease):
        await broker.lock("key", min_work_budget=5, reentrant=True).__aenter__()
    with pytest.raises(LeaseLost, match="inside the block"):
        async with broker.lock("key", reentrant=True):
            await clock.jump(4)
    with pytest.raises(LeaseLost, match="cannot re-enter"):
        await broker.lock("key", reentrant=True).__aenter__()
    await ticket.release()


async def test_sets_and_semaphores_count_as_held(new_server, new_broker):
    def answer(request):
        if request.opcode == frames.RELEASE:
            request.released()
        elif not request.wait:
            request.timeout()
        elif request.options[1]:
            request.session.send(frames.encode_permit(len(server.log), request.ident, 0, 0, request.key))
        else:
            request.grant(len(server.log))

    server = await new_server(answer=answer)
    broker = new_broker(server)
    async with broker.lock_all(["a", "b"]) as both, broker.semaphore("pool", 2) as permit:
        async with (
            broker.lock("b", reentrant=True) as b,
            broker.semaphore("pool", 2, reentrant=True) as again,
        ):
            assert (b, again) == (both, permit)
        with pytest.raises(LockTimeout, match="already holds 'b'"):
            await broker.lock_all(["c", "b"], wait=0, reentrant=True).__aenter__()
        with pytest.raises(LockTimeout, match=r"is not free$"):
            await broker.semaphore("pool", 2, wait=0).acquire()
        async with broker.semaphore("pool", 2):
            with pytest.raises(LockTimeout, match="already holds 'pool'"):
                await broker.semaphore("pool", 2, wait=0).acquire()
