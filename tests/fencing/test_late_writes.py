"""A borrowed connection ends with its block, although its pool keeps it open."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, nullcontext, suppress

import pytest
from psycopg2 import sql
from psycopg2.extras import execute_values
from sqlalchemy import event, text

from tests.fencing.shops import STOCK, BusinessError
from tests.fencing.tills import POOLS, TILLS, Sale, done, enter, on
from tests.support.waiting import until_sync
from ticketing import FakeTicket
from ticketing.fencing import (
    NoTransactionError,
    advance_marks,
    advance_marks_async,
    fenced_transaction,
    fenced_transaction_async,
)

LENT = [each for each in TILLS if not each[1].startswith(("django", "sqlalchemy"))]
"""Django's models do not use the block's handle, and SQLAlchemy closes its `Connection` itself."""


def insert(db, seat):
    statement = f"INSERT INTO sold VALUES ({seat})"
    return text(statement) if db.__class__.__module__.startswith("sqlalchemy") else statement


@on(*LENT)
def test_the_connection_and_its_cursors_refuse_a_late_write(till):
    async def scenario():
        is_async, kept = till.driver.startswith("async"), till.connection
        options = (
            {"bind_arguments": {"bind": till.connection.get_bind(clause=STOCK)}}
            if till.driver == "session"
            else {}
        )
        for seat, fails in enumerate((False, True)):
            with suppress(BusinessError):
                async with AsyncExitStack() as stack:
                    block = fenced_transaction_async if is_async else fenced_transaction
                    db, ticket = await enter(stack, block(FakeTicket(), connect=lambda: nullcontext(kept)))
                    await done((advance_marks_async if is_async else advance_marks)(db, ticket))
                    has_cursors = hasattr(db, "cursor") and till.driver != "asyncpg"
                    writer = db.cursor() if has_cursors else db
                    execute = writer.execute
                    await done(execute(insert(db, seat), **options))
                    if fails:
                        raise BusinessError
            for late in execute, db.cursor if has_cursors else db.execute:
                with pytest.raises(NoTransactionError, match="has ended"):
                    await done(late(insert(db, 9)))
        assert till.sold() == [0]

    till.run(scenario)


@on(("postgresql", "psycopg"))
@pytest.mark.parametrize("pool", [name for name in POOLS if name.startswith("async")])
@pytest.mark.parametrize("fails", [False, True])
async def test_a_task_that_outlives_the_body_writes_nothing_after_it(till, postgresql_url, pool, fails):
    async def keep_selling():
        for seat in range(1000):
            await db.execute(insert(db, seat))
            written.append(seat)
            selling.set()

    written, selling = [], asyncio.Event()
    async with POOLS[pool](postgresql_url) as connect:
        with suppress(BusinessError):
            async with fenced_transaction_async(FakeTicket(), connect=connect) as (db, _):
                task = asyncio.create_task(keep_selling())
                await selling.wait()
                if fails:
                    raise BusinessError
        with pytest.raises(NoTransactionError, match="has ended"):
            await task
        async with fenced_transaction_async(FakeTicket(), connect=connect):
            pass  # This would commit what the task has left.
    assert till.sold() == ([] if fails else written)


@on(("postgresql", "asyncpg"))
def test_a_statement_or_coroutine_from_the_body_does_not_run_after_it(till):
    async def scenario():
        async with fenced_transaction_async(FakeTicket(), connect=lambda: nullcontext(till.connection)) as (
            db,
            _,
        ):
            prepared, forgotten = await db.prepare(insert(db, 1)), db.execute(insert(db, 2))
        for late in prepared.fetch, lambda: forgotten:
            with pytest.raises(NoTransactionError):
                await late()
        assert till.sold() == []

    till.run(scenario)


@on(("sqlite", "no-isolation-level"))
def test_the_rollback_waits_for_a_call_that_a_thread_has_begun(till):
    def slowly(seat):
        begun.set()
        until_sync(has_ended, "the body ends")
        return seat

    def has_ended():
        try:
            db.cursor()
        except NoTransactionError:
            return True
        return False

    async def scenario():
        nonlocal db
        with (
            ThreadPoolExecutor(1) as thread,
            suppress(BusinessError),
            fenced_transaction(FakeTicket(), connect=lambda: nullcontext(till.connection)) as (db, _),
        ):
            call = thread.submit(db.executemany, "INSERT INTO sold VALUES (?)", map(slowly, [[1], [2]]))
            begun.wait()
            raise BusinessError
        assert (call.result().rowcount, till.sold()) == (2, [])

    begun, db = threading.Event(), None
    till.run(scenario)


@on(("postgresql", "psycopg2"))
def test_psycopg2s_helpers_accept_a_cursor_and_its_rows_outlast_the_block(till):
    async def scenario():
        with fenced_transaction(FakeTicket(), connect=lambda: nullcontext(till.connection)) as (db, _):
            assert isinstance(db, type(till.connection))
            with db.cursor() as cursor:
                execute_values(
                    cursor, sql.SQL("INSERT INTO {} VALUES %s").format(sql.Identifier("sold")), [[1]]
                )
            (cursor := db.cursor()).execute("SELECT seat FROM sold")
        assert cursor.fetchall() == [{"seat": 1}]

    till.run(scenario)


@on(("sqlite", "session"), ("sqlite", "async-session"))
@pytest.mark.parametrize("hook", ["before_flush", "before_commit", "after_commit", "after_rollback"])
def test_a_hook_of_the_blocks_own_end_may_use_the_handle(till, hook):
    def write_outbox(*_):
        calls.append(db.in_transaction())
        if hook.startswith("before"):
            db.add(Sale(seat=2))

    async def scenario():
        nonlocal db
        session = till.connection()
        block = fenced_transaction_async if till.driver.startswith("async") else fenced_transaction
        blocking = getattr(session, "sync_session", session)
        blocking.bind = blocking.get_bind(clause=STOCK)
        event.listen(blocking, hook, write_outbox, once=True)
        with suppress(BusinessError):
            async with AsyncExitStack() as stack:
                db, _ = await enter(stack, block(FakeTicket(), connect=lambda: nullcontext(session)))
                db.add(Sale(seat=1))
                if hook == "after_rollback":
                    raise BusinessError
        with pytest.raises(NoTransactionError, match="has ended"):
            db.add(Sale(seat=9))

    db, calls = None, []
    till.run(scenario)
    assert (len(calls), till.sold()) == (1, {"after_commit": [1], "after_rollback": []}.get(hook, [1, 2]))


@on(("sqlite", "async-session"))
def test_another_task_cannot_use_the_handle_while_a_hook_can(till):
    async def late(db):
        await committing.wait()
        db.add(Sale(seat=9))

    def hook(session):
        committing.set()
        session.execute(text("SELECT 1"))  # The other task runs during this query.

    async def scenario():
        session = till.connection()
        event.listen(session.sync_session, "before_commit", hook)
        async with fenced_transaction_async(FakeTicket(), connect=lambda: nullcontext(session)) as (db, _):
            task = asyncio.create_task(late(db))
        with pytest.raises(NoTransactionError):
            await task

    committing = asyncio.Event()
    till.run(scenario)
    assert till.sold() == []
