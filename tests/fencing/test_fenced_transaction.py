"""What the table in `contract` leaves out: the features of Python's drivers, anyio, and signals at every point."""

# ruff: noqa: PT012 - the block under test has several statements

import asyncio
import contextlib
import gc
import itertools
import pickle
import signal
import subprocess
import sys
import warnings
from concurrent.futures import ThreadPoolExecutor
from opcode import opname

import anyio
import asyncpg
import psycopg
import pymysql
import pytest
import wrapt
from django.db import transaction
from sqlalchemy import Column, Integer, event
from sqlalchemy.exc import IntegrityError
from sqlalchemy.orm import Session, declarative_base

from tests.fencing.shops import BusinessError
from tests.fencing.tills import TILLS, done, enter, on
from tests.support.fenced_writes import until_one_transaction_waits
from tests.support.interrupts import Interrupted, Interrupter, arrives
from tests.support.waiting import until, until_async, until_sync
from ticketing import FakeTicket, LeaseLost, LockTimeout, Ticket
from ticketing.fencing import (
    NoTransactionError,
    StaleTokenError,
    advance_marks_async,
    fenced_transaction,
    fenced_transaction_async,
    shield,
)

POSTGRESQL = [each for each in TILLS if each[0] == "postgresql"]
GUARDED = [
    ("postgresql", name)
    for name in ("psycopg", "psycopg2", "psycopg2-autocommit", "asyncpg", "async-psycopg")
]
ASYNC = [each for each in TILLS if each[1].startswith("async")]
ASYNC_POSTGRESQL = [each for each in ASYNC if each in POSTGRESQL]


def off_loop(function, *arguments):
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(function, *arguments).result()


def held(broker, key="seat"):
    return off_loop(broker.inspect_sync, key).holder_count > 0


def assert_released(broker):
    until_sync(lambda: not held(broker), "the key is free")


async def assert_usable(till, broker):
    """The key is released, and the connection is outside a transaction and has kept no write."""
    before = till.sold()
    async with till.fenced(broker.lock("seat", wait=20)):
        await till.sell(99)
    assert till.sold() == [*before, 99]


@on(*POSTGRESQL)
def test_each_driver_sells_and_stores_nothing_of_a_stale_or_spoiled_sale(till):
    async def scenario():
        for token, guard in (5, True), (7, False):
            async with till.fenced(FakeTicket(token=token), commit_guard=guard):
                await till.sell(token)
            assert till.sold()[-1:] == till.outside("SELECT token FROM ticketing_marks") == [token]
            with pytest.raises(StaleTokenError):
                async with till.fenced(FakeTicket(token=token - 1), commit_guard=guard):
                    pytest.fail("the body ran")
            if "pipeline" not in till.driver:  # A pipeline reports the error only at the block's end.
                with pytest.raises(NoTransactionError):
                    async with till.fenced(FakeTicket(token=9), commit_guard=guard):
                        await till.sell(9)
                        with pytest.raises(Exception, match="duplicate key"):
                            await till.sell(token)
        assert till.sold() == [5, 7]

    till.run(scenario)


@on(("sqlite", "sqlite3"))
def test_a_stale_token_is_a_lost_lease_also_after_pickling(till):
    till.outside("INSERT INTO ticketing_marks VALUES ('key', 9)")
    with (
        pytest.raises(StaleTokenError) as stale,
        fenced_transaction(FakeTicket(), connect=till.engine.connect),
    ):
        pytest.fail("the body ran")
    copy = pickle.loads(pickle.dumps(stale.value))
    assert isinstance(copy, LeaseLost)
    assert (copy.mark, copy.kind, copy.http_status) == (9, "lease_lost", 503)


@on(
    *GUARDED,
    ("postgresql", "session"),
    ("postgresql", "async-session"),
    ("sqlite", "sqlalchemy"),
    ("mysql", "pymysql"),
)
def test_a_commit_in_the_body_is_refused_before_it_happens(till, broker):
    async def scenario():
        with pytest.raises(Exception, match="cannot commit inside a fenced transaction"):
            async with till.fenced(broker.lock("seat")):
                await till.sell(1)
                await (till.execute("COMMIT") if "pg" in till.driver else done(till.connection.commit()))
        await assert_usable(till, broker)
        assert till.sold() == [99]

    till.run(scenario)


@on(*GUARDED)
def test_the_body_may_close_all_cursors_and_nest_a_block_but_not_replace_the_transaction(till, broker):
    async def scenario():
        async with till.fenced(broker.lock("seat")):
            await till.sell(1)
            if hasattr(till.connection, "transaction"):
                with contextlib.suppress(BusinessError):
                    async with contextlib.AsyncExitStack() as stack:
                        await enter(stack, till.connection.transaction())
                        await till.sell(2)
                        raise BusinessError
            await till.execute("CLOSE ALL")
        with pytest.raises(NoTransactionError):
            async with till.fenced(broker.lock("seat")):
                await till.execute("ROLLBACK; BEGIN")
                await till.sell(3)
        assert till.sold() == [1]

    till.run(scenario)


@on(*GUARDED, ("postgresql", "psycopg-autocommit"))
@pytest.mark.parametrize("shared", [False, True])
def test_without_the_guard_there_is_no_cursor_and_a_commit_is_reported_afterwards(till, shared):
    async def scenario():
        async with till.fenced(FakeTicket(shared=shared), commit_guard=False):
            await till.execute("INSERT INTO sold SELECT count(*) FROM pg_cursors WHERE is_holdable")
        with pytest.raises(NoTransactionError, match="up to then are stored"):
            async with till.fenced(FakeTicket(shared=shared), commit_guard=False):
                await till.sell(1)
                till.connection.commit() if "psycopg2" in till.driver else await till.execute("COMMIT")
                await till.execute("SELECT 1")  # Some drivers begin another transaction here.
        async with till.fenced(FakeTicket(shared=shared), commit_guard=False):
            await till.sell(2)
        assert till.sold() == [0, 1, 2]

    till.run(scenario)


@on(("postgresql", "psycopg2-autocommit"))
@pytest.mark.parametrize("guard", [False, True])
def test_psycopg2_with_autocommit_rolls_back_and_keeps_its_session(till, guard):
    async def scenario():
        db = till.connection
        db.set_session(isolation_level="SERIALIZABLE")
        for seat, callers_block in enumerate([db, contextlib.nullcontext()]):
            with callers_block:
                with pytest.raises(NoTransactionError):
                    async with till.fenced(FakeTicket(), commit_guard=guard):
                        await till.sell(8)
                        db.rollback()
                        await till.sell(9)
                async with till.fenced(FakeTicket(), commit_guard=guard):
                    await till.sell(seat)
        await till.execute(
            "INSERT INTO sold SELECT 2 WHERE current_setting('transaction_isolation') = 'serializable'"
        )
        assert till.sold() == [0, 1, 2]

    till.run(scenario)


@on(("postgresql", "asyncpg"))
@pytest.mark.parametrize("guard", [False, True])
async def test_a_traced_connection_is_accepted(till, postgresql_url, guard):
    db = wrapt.ObjectProxy(await asyncpg.connect(str(postgresql_url)))
    for seat in (1, 2):
        async with fenced_transaction_async(FakeTicket(), db, commit_guard=guard):
            await db.execute("INSERT INTO sold VALUES ($1)", seat)
    await db.close()
    assert till.sold() == [1, 2]


@on(("postgresql", "asyncpg"))
async def test_asyncpg_advances_no_mark_outside_a_transaction(till, postgresql_url):
    db = await asyncpg.connect(str(postgresql_url))
    with pytest.raises(NoTransactionError):
        await advance_marks_async(db, FakeTicket())
    await db.close()
    assert till.outside("SELECT token FROM ticketing_marks") == []


@on(("postgresql", "asyncpg"))
async def test_a_terminated_connection_raises_the_drivers_error(till, postgresql_url):
    db = await asyncpg.connect(str(postgresql_url))
    db.terminate()
    with pytest.raises(asyncpg.InterfaceError, match="connection is closed"):
        async with fenced_transaction_async(FakeTicket(), db):
            pytest.fail("the body ran")
    with pytest.raises(asyncpg.InterfaceError, match="connection is closed"):
        await advance_marks_async(db, FakeTicket())


@on(("postgresql", "asyncpg"), ("postgresql", "async-psycopg"))
def test_a_second_block_on_the_same_connection_leaves_the_first_alone(till):
    async def sell(seat):
        async with till.fenced(FakeTicket(f"seat/{seat}")):
            await till.sell(seat)

    async def scenario():
        first, second = await asyncio.gather(sell(1), sell(2), return_exceptions=True)
        assert (first, type(second), till.sold()) == (None, ValueError, [1])

    till.run(scenario)


@on(("postgresql", "asyncpg"), ("postgresql", "psycopg2"))
def test_the_opening_script_stores_each_key_as_it_is(till):
    keys = [f"a{chr(code)}" for code in range(33, 127)] + ["é"]

    async def scenario():
        await till.execute("SET standard_conforming_strings = off")
        if till.driver == "psycopg2":
            till.connection.commit()
        for key in keys:
            async with till.fenced(FakeTicket(key)):
                pass
        assert till.outside("SELECT key FROM ticketing_marks ORDER BY key") == sorted(keys)

    till.run(scenario)


@on(("postgresql", "psycopg"), ("mysql", "pymysql"), ("mysql", "pymysql-autocommit"))
def test_a_read_only_connection_stays_so(till):
    async def scenario():
        if till.driver == "psycopg":
            till.connection.read_only = True
        else:
            await till.execute("SET SESSION TRANSACTION READ ONLY")
        with pytest.raises(Exception, match=r"(?i)read.only transaction"):
            async with till.fenced(FakeTicket()):
                pytest.fail("the body ran")

    till.run(scenario)


@on(("mysql", "pymysql"))
def test_the_readers_of_a_new_key_survive_the_first_ones_rollback(till):
    def read():
        with fenced_transaction(FakeTicket(shared=True), connect=till.engine.connect):
            return "read"

    waiting = (
        "SELECT count(*) FROM information_schema.processlist WHERE info RLIKE '^(INSERT|SELECT GET_LOCK)'"
    )
    with (
        ThreadPoolExecutor(3) as threads,
        contextlib.suppress(BusinessError),
        fenced_transaction(FakeTicket(shared=True), connect=till.engine.connect),
    ):
        others = [threads.submit(read) for _ in range(3)]
        until_sync(lambda: till.outside(waiting) == [3], "the other readers wait")
        raise BusinessError
    assert [each.result() for each in others] == ["read"] * 3


@on(("sqlite", "django"), ("sqlite", "session"))
def test_a_time_limit_in_a_commit_callback_reaches_the_caller(till, broker):
    def time_is_up(*_):
        raise BusinessError

    def callback(*_):
        signal.raise_signal(signal.SIGUSR1)

    async def scenario():
        with pytest.raises(BusinessError) as limit:
            async with till.fenced(broker.lock("seat")):
                await till.sell(1)
                if till.driver == "django":
                    transaction.on_commit(callback)
                else:
                    event.listen(till.connection(), "after_commit", callback, once=True)
        assert limit.value.__notes__ == ["The fenced transaction is committed."]
        await assert_usable(till, broker)
        assert till.sold() == [1, 99]

    previous = signal.signal(signal.SIGUSR1, time_is_up)
    try:
        till.run(scenario)
    finally:
        signal.signal(signal.SIGUSR1, previous)


@on(("postgresql", "django"))
@pytest.mark.parametrize("fails", [False, True])
def test_the_idle_limit_ends_with_a_block_in_a_tests_transaction(till, fails):
    def check(db, cursor):
        cursor.execute("SET LOCAL idle_in_transaction_session_timeout = '7min'")
        with contextlib.suppress(BusinessError), fenced_transaction(FakeTicket(), db, idle_timeout=50):
            assert cursor.execute("SHOW idle_in_transaction_session_timeout").fetchone() == ("50s",)
            if fails:
                raise BusinessError
        assert cursor.execute("SHOW idle_in_transaction_session_timeout").fetchone() == ("7min",)

    async def scenario():
        test_case = transaction.atomic()
        test_case._from_testcase = True
        with test_case:
            check(till.connection, till.connection.cursor())

    till.run(scenario)
    with till.engine.begin() as outer:
        check(Session(outer, join_transaction_mode="create_savepoint"), outer.connection.cursor())


@on(*(each for each in TILLS if each not in POSTGRESQL))
def test_a_transaction_that_the_database_rolled_back_is_not_reported_as_committed(till, broker):
    async def scenario():
        with pytest.raises(NoTransactionError):
            async with till.fenced(broker.lock("seat")):
                await till.sell(1)
                await till.execute("ROLLBACK")  # MySQL does this after a deadlock.
        assert till.sold() == []
        await assert_usable(till, broker)

    till.run(scenario)


@on(("sqlite", "sqlite3"), ("sqlite", "django"), ("sqlite", "sqlalchemy"))
def test_a_failed_commit_raises_and_releases(till, broker):
    till.outside("CREATE TABLE paid (seat INTEGER REFERENCES sold DEFERRABLE INITIALLY DEFERRED)")

    async def scenario():
        await till.execute("PRAGMA foreign_keys = ON")
        till.connection.commit()
        with pytest.raises(Exception, match=r"(?i)foreign key"):
            async with till.fenced(broker.lock("seat")):
                await till.sell(1)
                await till.execute("INSERT INTO paid VALUES (2)")
        await assert_usable(till, broker)
        assert till.sold() == [99]

    till.run(scenario)


@on(("sqlite", "sqlite3"), ("postgresql", "asyncpg"))
def test_the_locks_options_apply(till, broker):
    async def scenario():
        for lock in (broker.lock_all(["a", "b"]), broker.semaphore("s", 2), broker.lock("r", shared=True)):
            async with till.fenced(lock):
                pass
        assert till.outside("SELECT key FROM ticketing_marks WHERE token > 0 ORDER BY key") == [
            "a",
            "b",
            "s 0",
        ]
        with pytest.raises(ValueError, match="idle_timeout"):
            async with till.fenced(broker.lock("seat"), idle_timeout=0):
                pass
        with pytest.raises(TypeError, match="advance_marks"):
            async with till.fenced("seat"):
                pass
        async with contextlib.AsyncExitStack() as stack:
            lock = broker.lock("seat", wait=0, reentrant=True)
            entering = stack.enter_async_context if till.driver == "asyncpg" else stack.enter_context
            outer = await entering(lock) if till.driver == "asyncpg" else entering(lock)
            async with till.fenced(lock) as inner:
                assert inner is outer
            with pytest.raises(LockTimeout):
                async with till.fenced(broker.lock("seat", wait=0)):
                    pass

    till.run(scenario)


@on(("sqlite", "django"))
def test_django_callbacks_rollback_marks_and_test_cases(till, broker, caplog):
    async def scenario():
        async with till.fenced(broker.lock("seat")):
            await till.sell(1)
            transaction.on_commit(lambda: 1 / 0)
        assert "ZeroDivisionError" in caplog.text
        with pytest.raises(NoTransactionError):
            async with till.fenced(broker.lock("seat")):
                await till.sell(2)
                transaction.set_rollback(True)
        assert till.connection.get_autocommit()
        till.connection.settings_dict["ATOMIC_REQUESTS"] = True
        with transaction.atomic(), pytest.raises(ValueError, match="advance_marks"):
            async with till.fenced(broker.lock("seat")):
                pass
        test_case = transaction.atomic()
        test_case._from_testcase = True
        with test_case:
            async with till.fenced(broker.lock("seat")):
                await till.sell(3)
        assert till.sold() == [1, 3]

    till.run(scenario)


@on(("postgresql", "session"))
def test_a_session_flushes_inside_the_block_and_refuses_an_outer_transaction(till, broker):
    class Sale(declarative_base()):
        __tablename__ = "sold"
        seat = Column(Integer, primary_key=True)

    with Session(till.engine) as session, fenced_transaction(broker.lock("seat"), session):
        session.add(Sale(seat=1))
    with Session(till.engine) as session:
        with pytest.raises(IntegrityError), fenced_transaction(broker.lock("seat"), session):
            session.add(Sale(seat=1))
        assert not session.in_transaction()
    with till.engine.begin() as outer:
        with (
            pytest.raises(ValueError, match="already"),
            fenced_transaction(broker.lock("seat"), Session(outer)),
        ):
            pass
        session = Session(outer, join_transaction_mode="create_savepoint")
        with fenced_transaction(broker.lock("seat"), session):
            session.add(Sale(seat=2))
    assert till.sold() == [1, 2]


# --- Faults

FROZEN_HOLDER = """
import math, os, signal, sys
from sqlalchemy import create_engine
from ticketing import LeaseLost, TicketBroker
from ticketing.fencing import fenced_transaction

with TicketBroker.from_config(sys.argv[1]) as broker, create_engine(sys.argv[2]).connect() as db:
    try:
        with fenced_transaction(broker.lock("seat", lease=2), db, idle_timeout=math.inf):
            db.exec_driver_sql("INSERT INTO sold VALUES (1)")
            print("selling", flush=True)
            os.kill(os.getpid(), signal.SIGSTOP)
    except LeaseLost:
        print("not sold")
"""


@on(("postgresql", "psycopg"))
def test_a_frozen_holder_without_an_idle_limit_sells_nothing(till, broker, node):
    command = [sys.executable, "-c", FROZEN_HOLDER, node.config, str(till.engine.url)]
    with (
        subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as holder,
        ThreadPoolExecutor(1) as thread,
    ):
        try:
            assert holder.stdout.readline() == "selling\n"
            assert_released(broker)
            successor = thread.submit(till.run, lambda: assert_usable(till, broker))
            until_sync(lambda: held(broker), "the successor has the key")
            assert not successor.done()  # The frozen transaction still locks the mark.
            holder.send_signal(signal.SIGCONT)
            assert holder.stdout.read() == "not sold\n"
        finally:
            holder.kill()
        successor.result(30)
    assert till.sold() == [99]


@on(("postgresql", "psycopg"), ("postgresql", "asyncpg"))
def test_a_sale_stands_if_its_broker_closes_or_its_lease_ends_unnoticed(till, broker, node):
    async def scenario():
        async with till.fenced(broker.lock("seat")):
            await till.sell(1)
            node.expire("seat")
        async with till.fenced(broker.lock("closing")):
            await till.sell(2)
            await broker.aclose() if till.driver == "asyncpg" else broker.close()
        node.expire("closing")
        assert till.sold() == [1, 2]

    till.run(scenario)


# --- Cancellation


@on(*ASYNC)
@pytest.mark.parametrize("cause", ["anyio", "loss"])
def test_a_cancellation_in_the_body_rolls_back(till, broker, node, cause):
    async def scenario():
        with contextlib.suppress(LeaseLost), anyio.CancelScope() as scope:
            async with (
                till.fenced(broker.lock("seat", cancel_on_loss=True)) as ticket,
            ):
                await till.sell(1)
                if cause == "anyio":
                    scope.cancel()
                else:
                    node.expire("seat")
                    await ticket.extend()
                await asyncio.Event().wait()
        await assert_usable(till, broker)
        assert till.sold() == [99]

    till.run(scenario)


@contextlib.asynccontextmanager
async def slow_commit(till, meanwhile):
    """Make the next commit wait in the database until `meanwhile` has ended."""
    till.outside(
        "CREATE FUNCTION pause() RETURNS trigger LANGUAGE plpgsql"
        " AS 'BEGIN PERFORM pg_advisory_xact_lock(7); RETURN NULL; END';"
        "CREATE CONSTRAINT TRIGGER pause AFTER INSERT ON sold INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION pause()"
    )

    async def direct():
        try:
            await asyncio.to_thread(until_one_transaction_waits, db)
            await meanwhile()
        finally:
            db.close()

    db = psycopg.connect(str(till.engine.url.set(drivername="postgresql")), autocommit=True)
    db.execute("SELECT pg_advisory_lock(7)")
    director = asyncio.create_task(direct())
    yield
    await director


@on(*ASYNC_POSTGRESQL)
@pytest.mark.parametrize("cause", ["cancel", "timeout", "anyio", "loss"])
def test_a_cancellation_during_the_commit_waits_for_it(till, broker, node, cause):
    async def scenario():
        task, scope, limit = asyncio.current_task(), anyio.CancelScope(), asyncio.timeout(None)

        async def cancel():
            if cause == "loss":
                node.expire("seat")
                await tickets[0].extend()
            else:
                {"cancel": task.cancel, "anyio": scope.cancel, "timeout": lambda: limit.reschedule(0)}[
                    cause
                ]()
            await until(task.cancelling, "the task is cancelled")
            assert (await broker.inspect("seat")).holder_count == (cause != "loss")

        tickets, returned = [], False
        async with slow_commit(till, cancel):
            with scope:
                async with limit, till.fenced(broker.lock("seat", cancel_on_loss=True)) as ticket:
                    tickets.append(ticket)
                    await till.sell(1)
                returned = True
            assert returned
            assert till.sold() == [1]
            if cause == "cancel":
                with pytest.raises(asyncio.CancelledError):
                    await asyncio.sleep(0)
                task.uncancel()
        assert not task.cancelling()
        await assert_usable(till, broker)

    till.run(scenario)


@on(("postgresql", "asyncpg"))
def test_a_cancelled_task_does_not_wait_for_ever_for_a_commit(till, broker, monkeypatch):
    monkeypatch.setattr(shield, "PATIENCE_S", 0.01)

    async def sell():
        async with till.fenced(broker.lock("seat")):
            await till.sell(1)

    async def cancel():
        sale.cancel()
        await asyncio.wait([sale])

    async def scenario():
        nonlocal sale
        async with slow_commit(till, cancel):
            sale = asyncio.create_task(sell())
        assert sale.cancelled()
        await asyncio.to_thread(assert_released, broker)

    sale = None
    till.run(scenario)


# --- Signals


@pytest.fixture
def garbage():
    """An interrupted call can leave a socket or a coroutine behind, whose warning must not fail a later test."""
    yield
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        gc.collect()


@on(("sqlite", "sqlite3"), ("sqlite", "django"))
@pytest.mark.filterwarnings("ignore::ResourceWarning")
@pytest.mark.parametrize("fails", [False, True])
@pytest.mark.slow
def test_a_signal_at_any_point_ends_the_transaction_and_then_releases(
    till, node, garbage, monkeypatch, fails
):
    def sell():
        with contextlib.suppress(BusinessError), fenced_transaction(broker.lock("seat"), till.connection):
            driver.execute("INSERT INTO sold VALUES (NULL)")
            if fails:
                raise BusinessError

    def note_release(ticket):
        early.append(driver.in_transaction)
        let_go(ticket)

    class ExceptAtAThrow(Interrupter):
        """Python runs no signal handler when it throws into a generator. Raising there would skip its handlers."""

        def __call__(self, frame, event, argument):
            if not (event == "call" and frame.f_code.co_name == "_steps" and sys.exception()):
                super().__call__(frame, event, argument)

    async def scenario():
        nonlocal driver
        kept, driver = [], till.connection
        driver.cursor().execute("PRAGMA synchronous = OFF")
        if till.driver == "django":
            till.connection.force_debug_cursor = False
            driver = driver.connection  # Other threads release too, and Django gives each its own connection.
        sell()
        for point in itertools.count():
            interrupter = ExceptAtAThrow(
                point, KeyboardInterrupt() if till.driver == "django" else TimeoutError()
            )
            kept.append(arrives(interrupter, lambda: interrupter.run(sell)))  # noqa: B023
            if interrupter.raised_in is None:
                break
            assert not driver.in_transaction, interrupter.raised_in
            until_sync(lambda: not broker.inspect_sync("seat").holders, interrupter.raised_in, 15, 0.001)
            assert not any(early), interrupter.raised_in
        assert point > 100

    driver, early, let_go = None, [], Ticket._let_go
    monkeypatch.setattr(Ticket, "_let_go", note_release)
    with node.broker(direct_connections=0) as broker:
        till.run(scenario)


@on(*(("mysql", name) for name in ("pymysql", "django", "django-manual", "sqlalchemy", "session")))
@pytest.mark.parametrize("kind", [KeyboardInterrupt, BusinessError])
def test_a_signal_after_any_request_leaves_no_response_for_the_next_query(till, monkeypatch, kind):
    def on_signal(_number, _frame):
        raise kind

    def send_and_interrupt(connection, *request):
        send(connection, *request)
        senders.append(connection)
        if len(senders) == trip:
            signal.raise_signal(signal.SIGUSR1)

    async def scenario():
        async with till.fenced(FakeTicket()):
            pass  # A framework connects at its first use.
        with monkeypatch.context() as patch, contextlib.suppress(kind):
            patch.setattr(pymysql.Connection, "_execute_command", send_and_interrupt)
            async with till.fenced(FakeTicket()):
                await till.sell(trip)
        if senders[0].open:
            with senders[0].cursor() as cursor:
                cursor.execute("SELECT 'own response'")
                responses.append(cursor.fetchone())
        finished.append(trip)

    send, responses, finished = pymysql.Connection._execute_command, [], []
    previous = signal.signal(signal.SIGUSR1, on_signal)
    try:
        for trip in itertools.count(1):
            senders = []
            # The till commits at its end, which fails on a closed connection.
            with contextlib.suppress(pymysql.InterfaceError):
                till.run(scenario)
            if len(senders) < trip:
                break
    finally:
        signal.signal(signal.SIGUSR1, previous)
    assert len(finished) == trip > 5
    assert set(responses) == {("own response",)}


@on(("mysql", "pymysql"))
def test_a_signal_from_before_the_block_does_not_close_its_connection(till, monkeypatch):
    def interrupt(*_):
        raise KeyboardInterrupt

    async def scenario():
        try:
            with monkeypatch.context() as patch:
                patch.setattr(pymysql.Connection, "_execute_command", interrupt)
                till.connection.query("SELECT 1")
        except KeyboardInterrupt:
            with pytest.raises(BusinessError):
                async with till.fenced(FakeTicket()):
                    raise BusinessError from None
            states.append(till.connection.open)

    states = []
    till.run(scenario)
    assert states == [True]


@on(("postgresql", "asyncpg"))
@pytest.mark.filterwarnings("ignore::ResourceWarning", "ignore:coroutine .* was never awaited")
def test_a_signal_at_any_point_of_an_async_exit_ends_the_transaction_and_releases(till, broker, garbage):
    async def sell(interrupter):
        async with fenced_transaction_async(broker.lock("seat"), till.connection):
            interrupter.armed = True

    async def is_free():
        return not (await broker.inspect("seat")).holders

    class FromTheExit(Interrupter):
        """It spares asyncio and the driver, which do not survive an exception at every point."""

        armed = False

        def __call__(self, frame, event, argument):
            # Python runs no signal handler when it resumes an `await`.
            operation, operand = frame.f_code.co_code[frame.f_lasti : frame.f_lasti + 2]
            awaits = event == "call" and not (opname[operation] == "RESUME" and operand % 4 < 2)
            if (
                self.armed
                and not awaits
                and frame.f_globals["__name__"].startswith(("ticketing.", "contextlib"))
            ):
                super().__call__(frame, event, argument)

    async def scenario():
        asyncio.get_running_loop().set_exception_handler(lambda *_: None)
        kept = []
        for point in itertools.count():
            interrupter = FromTheExit(point, KeyboardInterrupt())
            try:
                async with asyncio.timeout(20):
                    await Interrupted(interrupter, sell(interrupter))
            except KeyboardInterrupt as error:
                kept.append(error)
            else:
                assert interrupter.raised_in is None, f"the exception was lost: {interrupter.raised_in}"
                break
            await until_async(is_free, interrupter.raised_in, step_s=0.001)
            assert not till.connection.is_in_transaction(), interrupter.raised_in
        assert point > 50

    till.run(scenario)
