"""Code that would work without its lock is refused or told why."""

import ast
import asyncio
import inspect
from unittest.mock import create_autospec

import pytest
import uvloop
lazy import anyio

from tests.support.lock_table import FakeLockTable
from ticketing import FakeTicket, LeaseLost, Lock, LockTimeout, Once, Ticket, TicketBroker
from ticketing.client.ticket import Lost
from ticketing.protocol import frames
from ticketing.protocol.inspection import HolderInfo, KeyInfo, format_state


@pytest.fixture
def blocking(threaded):
    with TicketBroker([threaded.address]) as broker:
        yield broker


@pytest.fixture
async def server(new_server):
    server = await new_server()
    server.locks = FakeLockTable(server)
    return server


TWINS = [
    (owner, name)
    for owner in (TicketBroker, Lock, Once, Ticket, Lost, FakeTicket)
    for name in dir(owner)
    if name[0] != "_" and hasattr(owner, f"{name}_sync") and name != "watch"  # An iterator is no result.
]


@pytest.mark.parametrize(("owner", "name"), TWINS)
def test_truth_test_without_await_names_the_blocking_form(owner, name):
    method = getattr(owner, name)
    needed = [each for each in inspect.signature(method).parameters.values() if each.default is each.empty]
    call = method(*needed)
    with pytest.raises(TypeError, match=rf"call {name}_sync\(\) in blocking code"):
        bool(call)
    assert (inspect.iscoroutinefunction(method), inspect.iscoroutine(call)) == (True, True)
    call.close()


async def through_gather(call):
    return (await asyncio.gather(call))[0]


async def through_task(call):
    task = asyncio.create_task(call)
    assert call.__qualname__ in repr(task)
    return await task


async def through_another_thread(call):
    future = await asyncio.to_thread(asyncio.run_coroutine_threadsafe, call, asyncio.get_running_loop())
    return await asyncio.wrap_future(future)


@pytest.mark.parametrize(
    "run",
    [
        asyncio.run,
        uvloop.run,
        lambda call: asyncio.run(through_gather(call)),
        lambda call: asyncio.run(through_task(call), debug=True),
        lambda call: uvloop.run(through_task(call)),
        lambda call: asyncio.run(through_another_thread(call)),
        lambda call: asyncio.run(asyncio.wait_for(call, 30)),
    ],
    ids=[
        "asyncio.run",
        "uvloop.run",
        "gather",
        "task",
        "uvloop's task",
        "run_coroutine_threadsafe",
        "wait_for",
    ],
)
def test_guarded_call_runs_wherever_a_coroutine_does(blocking, threaded, run):
    ticket = run(blocking.lock("key").acquire())
    assert threaded.locks.holder(b"key") == ticket.token
    assert run(ticket.release()) is True


@pytest.mark.framework
async def test_guarded_call_is_cancelled_in_a_task_group_of_anyio(server, new_broker):
    broker = new_broker(server)
    ticket = await broker.lock("key").acquire()
    with anyio.move_on_after(0.05) as scope:
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(broker.lock("key").acquire)
    assert scope.cancelled_caught
    assert await ticket.release()


async def test_mock_of_a_guarded_call_can_be_awaited():
    lock = create_autospec(Lock, instance=True)
    assert await lock.acquire() is lock.acquire.return_value


@pytest.mark.parametrize("own_error", [None, KeyError])
@pytest.mark.parametrize("in_thread", [False, True])
async def test_adopted_tickets_block_reports_a_lost_lease(new_server, new_broker, in_thread, own_error):
    def answer(request):
        if request.opcode == frames.INSPECT:
            holder = HolderInfo(5, 0, 20_000, 30, 0, 0, "job", "", ())
            state = format_state(KeyInfo(request.key, 3, 1, 0, b"", (holder,)))
            request.session.send(frames.encode_state(request.ident, state))
        else:
            request.extended() if request.opcode == frames.EXTEND else request.not_held()

    server = await new_server(scripts_inspections=True)
    server.answer = answer
    ticket = await new_broker(server).adopt("key", 5)

    def work():
        if own_error:
            raise own_error

    def blocking():
        with ticket:
            work()

    async def awaited():
        async with ticket:
            work()

    with pytest.raises(own_error or LeaseLost, match="was lost inside the block"):
        await (asyncio.to_thread(blocking) if in_thread else awaited())


async def lose(server, clock, lock, *, revoked=False):
    """Return the error of a block that outlasts its lease of 3 s."""
    with pytest.raises(LeaseLost) as caught:  # noqa: PT012
        async with lock:
            if revoked:
                server.locks.free(b"key")
            for _ in range(20):
                await clock.advance(0.5, server)
    return str(caught.value)


@pytest.mark.parametrize(("auto_extend", "cause"), [(4, "your `auto_extend` limit"), (False, "is off")])
async def test_lost_lease_names_the_callers_own_limit(server, new_broker, clock, caplog, auto_extend, cause):
    assert cause in await lose(
        server, clock, new_broker(server).lock("key", lease=3, auto_extend=auto_extend)
    )
    assert cause in caplog.text


async def test_revocation_is_not_blamed_on_the_limit(server, new_broker, clock):
    lock = new_broker(server).lock("key", lease=3, auto_extend=2)
    assert "auto_extend" not in await lose(server, clock, lock, revoked=True)


async def run_cell(source, variables):
    """Run top-level code in a task of its own, as a notebook's kernel does."""
    code = compile(source, "<cell>", "exec", flags=ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)
    await asyncio.create_task(eval(code, variables))


@pytest.mark.parametrize(
    "cell",
    [
        "ticket = await broker.lock('key', wait=wait).acquire()",
        "await asyncio.sleep(0); mutex = broker.mutex('key', wait=wait); mutex.acquire() or mutex.__enter__()",
    ],
    ids=["ticket", "mutex"],
)
async def test_cell_that_runs_again_is_told_how_to_free_its_key(blocking, threaded, caplog, cell):
    await asyncio.to_thread(blocking.wait_ready_sync, 5)
    variables = {"broker": blocking, "wait": 0, "asyncio": asyncio}
    await run_cell(cell, variables)
    first = variables.get("ticket") or variables["mutex"].ticket
    with pytest.raises(LockTimeout, match="a cell of this notebook already holds 'key'") as caught:
        await run_cell(cell, variables)
    assert not caplog.records

    waiter = asyncio.create_task(blocking.lock("key", wait=None).acquire())
    await asyncio.sleep(0)
    assert "a cell of this notebook" in caplog.text
    await run_cell(str(caught.value).split("`")[1], variables)
    await (await waiter).release()
    caplog.clear()
    async with blocking.lock("key"):
        assert not caplog.records
    assert not await first.release()
