"""What the contract leaves out of the default idle limit: `advance_marks`, and a block that re-enters its lock."""

import math
import sqlite3
from contextlib import closing, nullcontext, suppress

import psycopg
import pytest
from sqlalchemy import text
from sqlalchemy.orm import Session

from tests.fencing.shops import new_engine
from tests.fencing.tills import TILLS, on
from tests.support.waiting import until_sync
from ticketing import FakeTicket
from ticketing.fencing import (
    advance_marks,
    create_marks,
    fenced_transaction,
    fenced_transaction_async,
    postgresql,
)


@pytest.mark.parametrize(
    ("server", "chosen", "limit"),
    [("0", None, "30s"), ("1h", None, "30s"), ("20s", None, "20s"), ("20s", 40, "40s"), ("0", math.inf, "0")],
)
def test_advance_marks_limits_its_own_transaction_to_the_lease(postgresql_url, server, chosen, limit):
    show = "SHOW idle_in_transaction_session_timeout"
    options = f"-c idle_in_transaction_session_timeout={server}"
    with psycopg.connect(str(postgresql_url), options=options) as db:
        create_marks(db)
        advance_marks(db, FakeTicket(), idle_timeout=chosen)
        assert db.execute(show).fetchone() == (limit,)
        db.commit()
        assert db.execute(show).fetchone() == (server,)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("database", "show"),
    [
        ("postgresql", "SHOW idle_in_transaction_session_timeout"),
        ("mysql", "SELECT @@idle_transaction_timeout"),
    ],
)
def test_advance_marks_leaves_no_limit_in_the_transaction_of_a_test(database, show, request):
    """test_django_project.py has Django's `TestCase`."""
    engine = new_engine(request.getfixturevalue(f"{database}_url"))
    with engine.begin() as db:
        create_marks(db)
    with engine.connect() as outer:
        with outer.begin(), Session(outer, join_transaction_mode="create_savepoint") as session:
            advance_marks(session, FakeTicket(), idle_timeout=50)
            session.commit()
            assert str(outer.scalar(text(show))) == "0"
        with Session(outer, join_transaction_mode="create_savepoint") as session:  # It joins no transaction.
            advance_marks(session, FakeTicket(), idle_timeout=50)
            assert str(session.scalar(text(show))).startswith("50")


@on(*(each for each in TILLS if each[0] != "sqlite" and "pipeline" not in each[1]))
@pytest.mark.parametrize("writes", [False, True])
def test_the_limits_error_is_the_drivers_and_names_the_option(till, writes):
    others = {
        "postgresql": "SELECT pid FROM pg_stat_activity WHERE state = 'idle in transaction'",
        "mysql": "SELECT id FROM information_schema.processlist WHERE db = DATABASE() AND id <> CONNECTION_ID()",
    }[till.database]

    async def scenario():
        try:
            async with till.fenced(FakeTicket(), idle_timeout=1):
                await till.sell(1)
                until_sync(lambda: not till.outside(others), "the session ends")
                if writes:
                    await till.sell(2)
        except Exception as error:
            errors.append(error)

    errors = []
    with suppress(Exception):  # The till commits at its end, which fails on a closed connection.
        till.run(scenario)
    (error,) = errors
    assert not type(error).__module__.startswith(("ticketing", "builtins")), repr(error)
    assert ["longer idle_timeout" in note for note in error.__notes__] == [True], repr(error)
    assert till.sold() == []


@on(*(("postgresql", driver) for driver in ("psycopg", "psycopg2", "asyncpg")))
def test_the_servers_transaction_timeout_is_the_drivers_error(till, monkeypatch):
    """Only PostgreSQL 17 has that setting, so the server raises its code in place of the block's last check."""

    async def time_out(script):
        await script("DO $$ BEGIN RAISE SQLSTATE '25P04'; END $$")

    async def scenario():
        with pytest.raises(Exception, match="25P04") as raised:
            async with till.fenced(FakeTicket()):
                await till.sell(1)
        assert postgresql.sqlstate(raised.value) == "25P04"

    monkeypatch.setattr(postgresql, "close_guard", time_out)
    till.run(scenario)
    assert till.sold() == []


@on(*TILLS)
def test_a_block_can_reenter_its_lock_only_for_another_database(till, broker, tmp_path):
    lock = broker.lock("seat", reentrant=True)

    async def scenario():
        with closing(sqlite3.connect(tmp_path / "other.db")) as other:
            create_marks(other)
            async with till.fenced(lock):
                await till.sell(1)
                if till.driver.startswith("async"):
                    with pytest.raises(TypeError, match="fenced_transaction_async for both"):
                        fenced_transaction(lock, other).__enter__()
                    async with till.open() as (db, _):
                        with pytest.raises(ValueError, match="same database"):
                            await fenced_transaction_async(lock, db).__aenter__()
                else:
                    with pytest.raises(ValueError, match="same database"):
                        fenced_transaction(lock, connect=till.engine.connect).__enter__()
                    with fenced_transaction(lock, connect=lambda: nullcontext(other)):
                        pass
        assert till.sold() == [1]

    till.run(scenario)
