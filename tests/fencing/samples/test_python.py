"""The Python samples that need no web framework."""

import asyncio
from functools import partial
from types import SimpleNamespace

import psycopg
import pytest
from apscheduler.schedulers.blocking import BlockingScheduler
from psycopg_pool import AsyncConnectionPool
from sqlalchemy import create_engine
from sqlalchemy.exc import DBAPIError

from tests.fencing.samples.check import DECLINED, FAILED, SEAT, WROTE, check
from tests.fencing.samples.holder import LONG_S
from tests.fencing.samples.published import FENCING, PYTHON, SELL, changed, old_sample, sample
from tests.fencing.samples.search import whole_in_ci
from ticketing import BrokerClosed, TicketError
from ticketing.fencing import StaleTokenError, advance_marks

pytestmark = pytest.mark.process


def check_the_stock(store, anna, ben):
    check(anna, ben, 10 - store.column("SELECT units FROM stock")[0])


@whole_in_ci
def test_the_readme(search, sqlite):
    def run(holder):
        holder.begin()
        source = changed(sample("README.md", "fenced_transaction("), "Anna", holder.name)
        try:
            holder.execute(source, sqlite.module(holder))
        except TicketError:
            return FAILED
        return DECLINED if holder.printed == ["already sold"] else WROTE

    search(sqlite, run, lambda *answers: check(*answers, sqlite.column("SELECT buyer FROM sales"), places=1))


@whole_in_ci
def test_the_first_sale(search, postgresql):
    source = sample(FENCING, "def sell(").partition("\nprint(")[0]

    def run(holder):
        sell = holder.execute(source, pool=postgresql.pool(holder))["sell"]
        holder.begin()
        try:
            return WROTE if sell(SEAT[holder.name], holder.name) else DECLINED
        except TicketError, psycopg.Error:
            return FAILED

    search(
        postgresql,
        run,
        lambda *answers: check(*answers, postgresql.column("SELECT owner FROM seats"), places=1),
    )


def test_the_cart(search, postgresql):
    source = sample(f"{SELL}/cart.md", "def sell_cart(")

    async def run(holder):
        async with AsyncConnectionPool(str(postgresql.url(holder)), min_size=1, open=False) as pool:
            sell = holder.execute(source, pool=pool, broker=holder.broker())["sell_cart"]
            holder.begin()
            try:
                await sell([SEAT[holder.name]], holder.name)
            except LookupError:
                return DECLINED
            except TicketError, psycopg.Error:
                return FAILED
            return WROTE

    search(
        postgresql,
        lambda holder: asyncio.run(run(holder)),
        lambda *answers: check(*answers, postgresql.column("SELECT owner FROM seats"), places=1),
    )


def test_sqlalchemy(search, postgresql):
    source = sample(PYTHON, "sessionmaker(engine)")

    def run(holder):
        engine = create_engine(postgresql.url(holder, "postgresql+psycopg2"), use_native_hstore=False)
        holder.cleanup.callback(engine.dispose)
        engine.connect().close()
        holder.begin()
        try:
            holder.execute(source, engine=engine, broker=holder.broker())
        except TicketError, DBAPIError:
            return FAILED
        return WROTE

    search(postgresql, run, partial(check_the_stock, postgresql))


def test_asyncio(search, postgresql):
    source = sample(PYTHON, "asyncio.timeout(")

    async def run(holder):
        async with AsyncConnectionPool(str(postgresql.url(holder)), min_size=1, open=False) as pool:
            holder.begin()
            try:
                await holder.execute(source, pool=pool, broker=holder.broker())
            except TicketError, psycopg.Error:
                return FAILED
            return WROTE

    search(postgresql, lambda holder: asyncio.run(run(holder)), partial(check_the_stock, postgresql))


def keep_the_ledger(search, store, source):
    """Each elected program adds its name to the state, and a deploy stops it."""

    def run(holder):
        def work(state, stop):
            broker.drain_sync(LONG_S)
            assert stop.wait(LONG_S)
            return f"{state} {holder.name}"

        def fenced(ticket, statement, *values):
            with pool.connection() as db:
                advance_marks(db, ticket)
                return db.execute(statement, values).fetchone()[0]

        broker, pool = holder.broker(), store.pool(holder)
        old = {
            "fenced": fenced,
            "name": holder.name,
            "TicketBroker": SimpleNamespace(from_config=holder.broker),
        }
        holder.begin()
        try:
            holder.execute(source, broker=broker, pool=pool, work=work, BrokerClosed=BrokerClosed, **old)
        except BrokerClosed as closed:
            if not isinstance(closed.__cause__, StaleTokenError | psycopg.Error | None):
                raise
        return WROTE if holder.printed == ["saved"] else FAILED

    search(store, run, lambda *answers: check(*answers, store.column("SELECT state FROM ledger")[0].split()))


def test_a_nightly_job(search, postgresql):
    """Ben is the second attempt, so Anna's marker ends with her lease."""
    source = sample("docs/guides/jobs/record-each-run.md", "def charge_fees")

    def run(holder):
        broker, scheduler = holder.broker(), BlockingScheduler()
        holder.keys.add(marker := "fees~once")
        for grant in broker.inspect_sync(marker).holders:  # The previous order has left it.
            broker.release_sync(marker, grant.token)
        holder.execute(source, broker=broker, pool=postgresql.pool(holder), scheduler=scheduler)
        holder.begin()
        try:
            scheduler.get_jobs()[0].func()
        except TicketError, StaleTokenError, psycopg.Error:
            if not holder.printed:  # `once` also reports a lost lease after the work has committed.
                return FAILED
        return WROTE if holder.printed == ["charged"] else DECLINED

    def judge(anna, ben):
        check(anna, ben, 10 - postgresql.column("SELECT balance FROM accounts")[0], places=1)

    search(postgresql, run, judge)


def test_an_elected_program(search, postgresql):
    keep_the_ledger(search, postgresql, sample(f"{SELL}/elected-program.md", "def lead_and_save"))


def test_the_second_broker_of_1_6_loses_an_update(search, postgresql):
    """That sample only prints, so it gets a load and a save. Each is fenced with the lock that it runs under."""
    load = "state = fenced(ticket, 'SELECT state FROM ledger')"
    save = "fenced(new, 'UPDATE ledger SET state = %s RETURNING 1', f'{state} {name}')"
    source = changed(old_sample(PYTHON, "def lead_and_save"), "stop):", f"stop):\n    {load}")
    source = changed(source, "wait=5):", f"wait=5) as new:\n        {save}")
    with pytest.raises(AssertionError, match="disagree with the store: anna wrote, ben wrote"):
        keep_the_ledger(search, postgresql, source)
