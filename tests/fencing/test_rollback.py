"""A block rolls back until the last moment, and leaves the connection in the mode that it had."""

import sqlite3
from contextlib import closing

import pytest
from sqlalchemy import event
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session

from tests.fencing.shops import BusinessError, new_engine
from tests.fencing.tills import Sale, Till
from ticketing import FakeTicket, LeaseLost
from ticketing.fencing import fenced_transaction, fenced_transaction_async


@pytest.fixture
def till(sqlite_url):
    return Till(sqlite_url, "sqlite3")


def sell_with_a_slow_flush(session, ticket):
    session.add(Sale(seat=1))
    event.listen(session, "after_flush", lambda *_: ticket.lose())


def test_a_lease_that_ends_during_the_last_flush_commits_nothing(till):
    with Session(till.engine) as db, pytest.raises(LeaseLost), fenced_transaction(FakeTicket(), db) as ticket:
        sell_with_a_slow_flush(db, ticket)
    assert till.sold() == []


async def test_a_lease_that_ends_during_the_last_async_flush_commits_nothing(till, sqlite_url):
    engine = new_engine(sqlite_url, "sqlite+aiosqlite", create=create_async_engine)
    with pytest.raises(LeaseLost):
        async with AsyncSession(engine) as db, fenced_transaction_async(FakeTicket(), db) as ticket:
            sell_with_a_slow_flush(db.sync_session, ticket)
    assert till.sold() == []


def test_sqlite_still_commits_each_statement_after_a_failed_block(till, sqlite_url):
    with closing(sqlite3.connect(sqlite_url.database, isolation_level=None)) as db:
        with pytest.raises(BusinessError), fenced_transaction(FakeTicket(), db):
            raise BusinessError
        db.execute("INSERT INTO sold VALUES (1)")
    assert till.sold() == [1]
