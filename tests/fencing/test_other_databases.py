"""One block uses one database, apart from those that the caller has named."""

# ruff: noqa: PT012 - the block under test has several statements

from contextlib import suppress

import pytest
from django import db
from sqlalchemy import select
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session

from tests.fencing.shops import STOCK, new_engine
from tests.fencing.tills import Sale, Till, on
from ticketing import FakeTicket
from ticketing.fencing import (
    NoTransactionError,
    advance_marks,
    fenced_transaction,
    fenced_transaction_async,
    is_fenced,
)

WRITE = "INSERT INTO sold VALUES (2)"


@pytest.fixture
def audit(sqlite_url, tmp_path):
    return Till(sqlite_url.set(database=str(tmp_path / "audit.db")), "sqlite3")


@on(("sqlite", "django"))
@pytest.mark.parametrize("sql", [WRITE, "SELECT * FROM sold"])
def test_djangos_other_alias_fails_the_block_unless_it_is_named(till, audit, monkeypatch, sql):
    async def scenario():
        settings = till.connection.settings_dict | {"NAME": audit.engine.url.database}
        monkeypatch.setitem(db.connections.settings, "audit", settings)
        early = (other := db.connections["audit"]).cursor()
        try:
            for cursor in other.cursor, lambda: early:
                with pytest.raises(
                    NoTransactionError, match=r"'audit'.*using='default'.*is_fenced.*other_databases"
                ):
                    async with till.fenced(FakeTicket()):
                        await till.sell(1)
                        with suppress(NoTransactionError):
                            cursor().execute(sql)
            assert till.sold() == audit.sold() == []
            async with till.fenced(FakeTicket()):
                db.transaction.on_commit(lambda: early.execute("INSERT INTO sold VALUES (3)"))
            async with till.fenced(FakeTicket(), other_databases=["audit"]):
                await till.sell(1)
                other.cursor().execute(WRITE)
            assert (till.sold(), audit.sold()) == ([1], [2, 3])
            with pytest.raises(ValueError, match="'audti' is no alias"):
                fenced_transaction(FakeTicket(), till.connection, other_databases=["audti"]).__enter__()
        finally:
            other.close()
            del db.connections["audit"]

    till.run(scenario)


@on(("sqlite", "sqlite3"))
def test_a_sessions_other_bind_fails_the_block_unless_it_is_named(till, audit):
    with Session(till.engine, binds={Sale: audit.engine}) as session:
        with pytest.raises(NoTransactionError, match=r"audit\.db"), fenced_transaction(FakeTicket(), session):
            session.add(Sale(seat=1))
        with pytest.raises(NoTransactionError), fenced_transaction(FakeTicket(), session):
            for _ in range(2):
                with pytest.raises(NoTransactionError):
                    session.scalar(select(Sale))
        with fenced_transaction(FakeTicket(), session, other_databases=[audit.engine]):
            session.add(Sale(seat=2))
        session.add(Sale(seat=3))
        session.commit()
        with pytest.raises(ValueError, match="is no engine"):
            fenced_transaction(FakeTicket(), session, other_databases=["audit"]).__enter__()
        with pytest.raises(TypeError, match="pass a list"):
            fenced_transaction(FakeTicket(), session, other_databases=audit.engine)
    assert audit.sold() == [2, 3]


@on(("sqlite", "sqlite3"))
def test_a_session_without_a_default_bind_is_fenced_in_the_database_that_is_not_named(till, audit):
    with Session(binds={STOCK: till.engine, Sale: audit.engine}) as session:
        with pytest.raises(ValueError, match="all but one as other_databases"):
            fenced_transaction(FakeTicket(), session).__enter__()
        with fenced_transaction(FakeTicket(), session, other_databases=[audit.engine]):
            pass
    assert [each.outside("SELECT token FROM ticketing_marks") for each in (till, audit)] == [[1], []]


@on(("sqlite", "sqlite3"))
async def test_an_asyncio_session_takes_an_asyncio_engine(till, audit):
    own, other = (
        new_engine(each.engine.url, "sqlite+aiosqlite", create=create_async_engine) for each in (till, audit)
    )
    async with AsyncSession(own, binds={Sale: other}) as session:
        with pytest.raises(NoTransactionError):
            async with fenced_transaction_async(FakeTicket(), session):
                session.add(Sale(seat=1))
        async with fenced_transaction_async(FakeTicket(), session, other_databases=[other]):
            session.add(Sale(seat=2))
    assert audit.sold() == [2]


@on(("sqlite", "django"))
def test_an_alias_whose_backend_does_not_load_stops_no_sale(till, monkeypatch):
    async def scenario():
        settings = till.connection.settings_dict | {"ENGINE": "a_backend_that_is_not_installed"}
        monkeypatch.setitem(db.connections.settings, "reports", settings)
        async with till.fenced(FakeTicket()):
            await till.sell(1)

    till.run(scenario)
    assert till.sold() == [1]


@on(("sqlite", "django"))
@pytest.mark.parametrize("fails", [False, True])
def test_a_router_can_tell_a_fenced_transaction_from_any_other(till, fails):
    async def scenario():
        seen = [is_fenced(connection := till.connection)]
        with suppress(ZeroDivisionError):
            async with till.fenced(FakeTicket()):
                seen.append(is_fenced(db.connections["default"]))
                _ = 1 / (not fails)
        with suppress(ZeroDivisionError), db.transaction.atomic():
            seen.append(is_fenced(connection))
            with db.transaction.atomic():
                advance_marks(connection, FakeTicket())
            seen.append(is_fenced(connection))
            _ = 1 / (not fails)
        with db.transaction.atomic():
            seen.append(is_fenced(connection))
        assert seen == [False, True, False, True, False]

    till.run(scenario)
    with pytest.raises(TypeError, match=r"django\.db\.connection"):
        is_fenced("default")
