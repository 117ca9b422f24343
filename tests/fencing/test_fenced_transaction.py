"""The rules of "What the block guarantees" in docs/guides/fencing.md, on real databases and real nodes."""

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
import psycopg
import pytest
from django.db import transaction
from sqlalchemy import Column, Integer, event
from sqlalchemy.exc import IntegrityError
from sqlalchemy.orm import Session, declarative_base, sessionmaker

from tests.fencing.shops import BusinessError
from tests.fencing.tills import TILLS, Till
from tests.support.fenced_writes import until_one_transaction_waits
from tests.support.interrupts import Interrupted, Interrupter, arrives
from tests.support.waiting import until, until_async, until_sync
from ticketing import LeaseLost, LockTimeout, Ticket, TicketBroker
from ticketing.fencing import (
    NoTransactionError,
    StaleTokenError,
    fenced_transaction,
    fenced_transaction_async,
    shield,
)

pytestmark = pytest.mark.process


def on(*tills):
    return pytest.mark.parametrize("till", tills, indirect=True, ids="-".join)


POSTGRESQL = [each for each in TILLS if each[0] == "postgresql"]
ASYNC = [each for each in TILLS if each[1].startswith("async")]
ASYNC_POSTGRESQL = [each for each in ASYNC if each in POSTGRESQL]


@pytest.fixture
def till(request):
    database, driver = request.param
    return Till(request.getfixturevalue(f"{database}_url"), driver)


@pytest.fixture
def broker(node):
    with node.broker() as broker:
        yield broker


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


@on(*TILLS)
def test_the_block_commits_or_rolls_back_before_it_releases(till, broker, monkeypatch):
    at_release, let_go = [], Ticket._let_go

    def note_release(ticket):
        # This would wait if the transaction still locked the mark.
        till.outside("UPDATE ticketing_marks SET token = token")
        at_release.append(till.sold())
        let_go(ticket)

    async def scenario():
        async with till.fenced(broker.lock("seat")) as ticket:
            await till.sell(1)
            assert till.sold() == []
        assert till.outside("SELECT token FROM ticketing_marks") == [ticket.token]
        with pytest.raises(BusinessError):
            async with till.fenced(broker.lock("seat")):
                await till.sell(2)
                raise BusinessError
        assert at_release == [[1], [1]]
        assert till.outside("SELECT token FROM ticketing_marks") == [ticket.token]
        await assert_usable(till, broker)

    monkeypatch.setattr(Ticket, "_let_go", note_release)
    till.run(scenario)


@on(*TILLS)
def test_a_stale_token_and_a_lost_lease_roll_back(till, broker, node):
    async def scenario():
        till.outside(f"INSERT INTO ticketing_marks VALUES ('stale', {2**53 - 1})")
        with pytest.raises(StaleTokenError) as stale:
            async with till.fenced(broker.lock("stale")):
                pytest.fail("the body ran")
        copy = pickle.loads(pickle.dumps(stale.value))
        assert isinstance(copy, LeaseLost)
        assert (copy.mark, copy.kind, copy.http_status) == (2**53 - 1, "lease_lost", 503)
        with pytest.raises(LeaseLost, match="rolled back"):
            async with till.fenced(broker.lock("seat")) as ticket:
                await till.sell(1)
                node.expire("seat")
                assert not (
                    await ticket.extend() if till.driver.startswith("async") else ticket.extend_sync()
                )
        assert till.sold() == []
        await assert_usable(till, broker)

    till.run(scenario)


@on(*TILLS)
def test_an_open_transaction_is_refused_before_the_lock_and_left_alone(till):
    async def scenario():
        with transaction.atomic() if till.driver == "django" else contextlib.nullcontext():
            if till.driver.endswith(("autocommit", "=True", "level", "pipeline", "asyncpg")):
                await till.execute("BEGIN")
            await till.sell(1)
            with pytest.raises(ValueError, match="already in a transaction"):
                async with till.fenced(closed.lock("seat")):
                    pass
            assert till.sold() == []
            if "pipeline" not in till.driver:
                with pytest.raises(Exception, match=r"(?i)unique|duplicate"):
                    await till.sell(1)
            if till.driver != "django":
                await till.execute("ROLLBACK")

    (closed := TicketBroker(["127.0.0.1:1"])).close()
    till.run(scenario)


@on(("postgresql", "psycopg"))
def test_a_transaction_that_begins_during_the_wait_is_refused_and_left_alone(till, node, patient):
    def record(event):
        if event.kind == "acquired":
            till.connection.execute("INSERT INTO sold VALUES (1)")

    async def scenario():
        with pytest.raises(ValueError, match="already in a transaction"):
            async with till.fenced(broker.lock("seat")):
                await till.sell(2)
        assert_released(broker)
        till.connection.commit()
        assert till.sold() == [1]

    with node.broker(on_event=record) as broker:
        till.run(scenario)


@on(*TILLS)
def test_a_transaction_that_failed_or_ended_in_the_block_is_not_reported_as_committed(till, broker):
    async def scenario():
        with pytest.raises((NoTransactionError, psycopg.errors.UniqueViolation)) as failure:
            async with till.fenced(broker.lock("seat")):
                await till.sell(1)
                with contextlib.suppress(Exception):
                    # MySQL rolls back in this way after a deadlock.
                    await (till.sell(1) if till.database == "postgresql" else till.execute("ROLLBACK"))
        assert failure.type is NoTransactionError or "pipeline" in till.driver
        assert till.sold() == []
        await assert_usable(till, broker)

    till.run(scenario)


@on(("postgresql", "psycopg2"), ("postgresql", "session"), ("mysql", "pymysql"), ("sqlite", "sqlite3"))
def test_writes_after_a_rollback_in_the_block_are_not_committed_without_their_mark(till, broker):
    async def scenario():
        with pytest.raises(NoTransactionError):
            async with till.fenced(broker.lock("seat")):
                till.connection.rollback()
                await till.sell(1)
        await assert_usable(till, broker)
        assert till.sold() == [99]

    till.run(scenario)


@on(*POSTGRESQL, ("sqlite", "sqlite3"), ("sqlite", "django"), ("sqlite", "sqlalchemy"))
def test_a_failed_commit_raises_and_releases(till, broker):
    till.outside("CREATE TABLE paid (seat INTEGER REFERENCES sold DEFERRABLE INITIALLY DEFERRED)")

    async def scenario():
        if till.database == "sqlite":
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
        with transaction.atomic(), pytest.raises(ValueError, match="non_atomic_requests"):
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


@on(("sqlite", "session"))
@pytest.mark.parametrize(("hook", "sold"), [("before_commit", [99]), ("after_commit", [1, 99])])
def test_a_sessions_hook_fails_the_block_only_before_the_commit(till, broker, caplog, hook, sold):
    def fail(_session):
        raise BusinessError

    new_session = sessionmaker(till.engine)
    event.listen(new_session, hook, fail, once=True)
    outcome = pytest.raises(BusinessError) if hook == "before_commit" else contextlib.nullcontext()
    with new_session() as session:
        with outcome, fenced_transaction(broker.lock("seat"), session):
            session.connection().exec_driver_sql("INSERT INTO sold VALUES (1)")
        with fenced_transaction(broker.lock("seat"), session):
            session.connection().exec_driver_sql("INSERT INTO sold VALUES (99)")
    assert till.sold() == sold
    assert ("BusinessError" in caplog.text) == (hook == "after_commit")


# --- Faults

FROZEN_HOLDER = """
import os, signal, sys
from sqlalchemy import create_engine
from ticketing import LeaseLost, TicketBroker
from ticketing.fencing import fenced_transaction

with TicketBroker.from_config(sys.argv[1]) as broker, create_engine(sys.argv[2]).connect() as db:
    try:
        with fenced_transaction(broker.lock("seat", lease=2), db, idle_timeout=eval(sys.argv[3])):
            db.exec_driver_sql("INSERT INTO sold VALUES (1)")
            print("selling", flush=True)
            os.kill(os.getpid(), signal.SIGSTOP)
    except LeaseLost:
        print("not sold")
"""


@on(("postgresql", "psycopg"), ("mysql", "pymysql"))
@pytest.mark.parametrize("idle_timeout", [1, None])
def test_a_frozen_holder_sells_nothing(till, broker, node, idle_timeout):
    command = [sys.executable, "-c", FROZEN_HOLDER, node.config, str(till.engine.url), str(idle_timeout)]
    with (
        subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as holder,
        ThreadPoolExecutor(1) as thread,
    ):
        try:
            assert holder.stdout.readline() == "selling\n"
            assert_released(broker)
            successor = thread.submit(till.run, lambda: assert_usable(till, broker))
            if idle_timeout:
                successor.result(30)
            else:  # The frozen transaction still locks the mark.
                until_sync(lambda: held(broker), "the successor has the key")
                assert not successor.done()
            holder.send_signal(signal.SIGCONT)
            assert holder.stdout.read() == "not sold\n"
        finally:
            holder.kill()
        successor.result(30)
    assert till.sold() == [99]


@on(("postgresql", "asyncpg"))
def test_sales_stand_when_the_leader_and_then_the_cluster_die(till, make_cluster):
    async def scenario():
        cluster = make_cluster()
        cluster.start()
        leader = await cluster.wait_healthy(90)
        async with TicketBroker.from_config(cluster.folder) as broker:
            async with till.fenced(broker.lock("seat")):
                await till.sell(1)
                leader.kill()
            async with till.fenced(broker.lock("seat", wait=25)):
                await till.sell(2)
                for each in cluster.others(leader):
                    each.kill()
            assert not await broker.settled(0)  # The block did not wait for its release.
        assert till.sold() == [1, 2]

    till.run(scenario)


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
@pytest.mark.parametrize("cause", ["timeout", "anyio", "loss"])
def test_a_cancellation_in_the_body_rolls_back(till, broker, node, cause):
    async def scenario():
        with contextlib.suppress(TimeoutError, LeaseLost), anyio.CancelScope() as scope:
            async with (
                asyncio.timeout(None) as limit,
                till.fenced(broker.lock("seat", cancel_on_loss=True)) as ticket,
            ):
                await till.sell(1)
                if cause == "timeout":
                    limit.reschedule(0)
                elif cause == "anyio":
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


@on(*(each for each in TILLS if each not in ASYNC))
def test_ctrl_c_rolls_back(till, broker):
    async def scenario():
        with pytest.raises(KeyboardInterrupt):
            async with till.fenced(broker.lock("seat")):
                await till.sell(1)
                signal.raise_signal(signal.SIGINT)
        await assert_usable(till, broker)
        assert till.sold() == [99]

    previous = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        till.run(scenario)
    finally:
        signal.signal(signal.SIGINT, previous)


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
