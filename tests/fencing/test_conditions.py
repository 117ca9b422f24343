"""Each term of a condition that guards the fence decides a case alone. These tests need no server."""

# ruff: noqa: PT012 - the block under test has several statements

from contextlib import nullcontext, suppress

import pytest
from sqlalchemy.exc import IntegrityError
from sqlalchemy.orm import Session

from tests.fencing.shops import BusinessError
from tests.fencing.tills import Sale, Till
from ticketing import FakeTicket, Indeterminate, LeaseLost
from ticketing.fencing import (
    NoTransactionError,
    StaleSnapshotError,
    StaleTokenError,
    advance_mark,
    fenced_transaction,
    mysql,
)
from ticketing.fencing.marks import TABLE, Marks


def marks(shared):
    return Marks(["key"], 5, TABLE, None, shared)


def raises(kind):
    return nullcontext() if kind is None else pytest.raises(kind)


@pytest.mark.parametrize(
    ("row", "raised", "error"),
    [
        ([5], True, None),
        ([4], False, None),
        ([6], False, StaleTokenError),
        ([4], True, StaleTokenError),
        (None, False, StaleTokenError),
    ],
)
def test_a_mark_must_exist_and_not_exceed_the_token_and_a_writers_must_equal_it(row, raised, error):
    with raises(error):
        marks(shared=False).require_current("key", row, raised=raised)


@pytest.mark.parametrize("key", ["", b"key"])
def test_a_key_must_be_text(sqlite_url, key):
    with Till(sqlite_url, "sqlalchemy").engine.begin() as db, pytest.raises(ValueError, match="invalid key"):
        advance_mark(db, key, 1)


@pytest.mark.parametrize(
    ("snapshots", "mark", "shared", "error", "updates"),
    [
        ([4], 4, False, None, 1),
        ([5], 5, False, None, 0),
        ([4], 4, True, None, 0),
        ([3, 4], 4, False, None, 1),
        ([3, 3], 4, False, StaleSnapshotError, 0),
    ],
)
def test_mysql_raises_only_a_writers_lower_mark_and_refuses_only_an_old_snapshot(
    snapshots, mark, shared, error, updates
):
    """test_snapshots.py runs these statements on a server."""

    def execute(statement, _parameters):
        sent.append(statement.split()[0])
        if statement.endswith(("FOR UPDATE", "SHARE MODE")):
            return [5 if "UPDATE" in sent else mark]
        return [unread.pop(0), None] if sent[-1] == "SELECT" else None

    sent, unread = [], list(snapshots)
    with raises(error):
        mysql.fence(execute, marks(shared=shared))
    assert (sent.count("UPDATE"), unread) == (updates, [])


@pytest.mark.parametrize("field", ["args", "errno"])
def test_mysqls_overflow_means_a_stale_token(field):
    """MariaDB's own connector has the code only in `errno`."""

    def execute(statement, _parameters):
        if "~0" in statement:
            error = RuntimeError("BIGINT UNSIGNED value is out of range")
            setattr(error, field, (1690,) if field == "args" else 1690)
            raise error
        return (9,)

    with pytest.raises(StaleTokenError):
        mysql.fence_fresh(execute, marks(shared=False))


@pytest.mark.parametrize("failure", [None, TimeoutError])
def test_a_mysql_reader_always_releases_its_named_lock(failure):
    """A rollback does not release it, so every later reader of the key would wait."""

    def execute(statement, _parameters):
        sent.append(statement.partition("(")[0])
        if failure and statement.startswith("INSERT"):
            raise failure
        return (0,)

    sent = []
    with raises(failure):
        mysql.fence_fresh(execute, marks(shared=True))
    assert (sent[0], sent[-1]) == ("SELECT GET_LOCK", "SELECT RELEASE_LOCK")


@pytest.mark.parametrize("driver", ["sqlite3", "async-session"])
@pytest.mark.parametrize(
    ("body_fails", "failure", "error"),
    [
        (False, LeaseLost, None),
        (False, Indeterminate, None),
        (False, OSError, OSError),
        (True, LeaseLost, LeaseLost),
    ],
)
def test_only_a_lock_error_after_the_commit_is_not_raised(
    sqlite_url, caplog, driver, body_fails, failure, error
):
    class FailingRelease(FakeTicket):
        def close(self):
            raise failure("the release failed")

    async def scenario():
        with raises(error) as raised:
            async with till.fenced(FailingRelease()):
                await till.sell(1)
                if body_fails:
                    raise BusinessError
        if error and driver == "sqlite3":
            assert hasattr(raised.value, "__notes__") is not body_fails

    till = Till(sqlite_url, driver)
    till.run(scenario)
    assert till.sold() == ([] if body_fails else [1])
    assert ("is committed, but its release failed" in caplog.text) == (failure is Indeterminate)


@pytest.mark.parametrize(
    ("driver", "ending"), [("django", "close"), ("sqlalchemy", "invalidate"), ("sqlalchemy", "rollback")]
)
def test_a_body_that_ends_the_transaction_without_an_error_fails_the_block(sqlite_url, driver, ending):
    async def scenario():
        with pytest.raises(NoTransactionError):
            async with till.fenced(FakeTicket()):
                await till.sell(1)
                getattr(till.connection, ending)()

    till = Till(sqlite_url, driver)
    till.run(scenario)
    assert till.sold() == []


def test_a_session_fails_the_block_after_a_caught_flush_error_but_may_commit_a_savepoint(sqlite_url):
    till = Till(sqlite_url, "session")
    with Session(till.engine) as db, fenced_transaction(FakeTicket(), db), db.begin_nested():
        db.add(Sale(seat=1))
    with Session(till.engine) as db, pytest.raises(NoTransactionError), fenced_transaction(FakeTicket(), db):
        db.add_all([Sale(seat=2), Sale(seat=1)])
        with suppress(IntegrityError):
            db.flush()
    assert till.sold() == [1]


def test_django_without_autocommit_is_refused_only_after_it_has_begun(sqlite_url):
    async def scenario():
        await till.sell(1)
        with pytest.raises(ValueError, match="already in a transaction"):
            async with till.fenced(FakeTicket()):
                pytest.fail("the body ran")
        till.connection.rollback()
        async with till.fenced(FakeTicket()):
            await till.sell(2)

    till = Till(sqlite_url, "django-manual")
    till.run(scenario)
    assert till.sold() == [2]
