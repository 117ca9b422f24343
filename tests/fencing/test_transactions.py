"""Driver-specific transaction states, session binds and custom tables."""

import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Any

import psycopg
import pymysql
import pytest
import sqlalchemy
from sqlalchemy import text
from sqlalchemy.orm import Session

from ticketing.fencing import (
    TABLE,
    NoTransactionError,
    StaleTokenError,
    advance_mark,
    create_marks,
    marks_schema,
)

KEY = "stock/42"


@pytest.fixture
def dsn(postgresql_url) -> str:
    return str(postgresql_url)


def test_sqlite_needs_an_explicit_begin_in_autocommit_mode() -> None:
    connection = sqlite3.connect(":memory:", isolation_level=None)
    create_marks(connection)
    with pytest.raises(NoTransactionError):
        advance_mark(connection, KEY, 10)
    connection.execute("BEGIN IMMEDIATE")
    advance_mark(connection, KEY, 10)
    connection.rollback()
    assert connection.execute("SELECT count(*) FROM ticketing_marks").fetchone() == (0,)
    connection.close()


def test_sqlite_begins_a_transaction_implicitly() -> None:
    connection = sqlite3.connect(":memory:")
    create_marks(connection)
    advance_mark(connection, KEY, 10)
    assert connection.in_transaction
    connection.rollback()
    assert connection.execute("SELECT count(*) FROM ticketing_marks").fetchone() == (0,)
    connection.close()


def test_psycopg_needs_a_transaction_block_in_autocommit_mode(dsn: str) -> None:
    with psycopg.connect(dsn, autocommit=True) as connection:
        create_marks(connection)
        with pytest.raises(NoTransactionError):
            advance_mark(connection, KEY, 10)
        with connection.transaction():
            advance_mark(connection, KEY, 10)
        assert connection.execute("SELECT token FROM ticketing_marks").fetchone() == (10,)


class WrappedSqlite:
    """A wrapper that, like aiosqlite, is not a `sqlite3.Connection` and hides `autocommit`."""

    def __init__(self, path: Path) -> None:
        self.__dict__["inner"] = sqlite3.connect(path)

    def __getattr__(self, name: str) -> Any:
        if name == "autocommit":
            raise AttributeError(name)
        return getattr(self.__dict__["inner"], name)

    def __setattr__(self, name: str, value: object) -> None:
        setattr(self.__dict__["inner"], name, value)


class HiddenAutocommit(WrappedSqlite):
    """Autocommits without showing it, like a wrapped connection with `autocommit=True`."""

    def __getattr__(self, name: str) -> Any:
        return "" if name == "isolation_level" else super().__getattr__(name)


def test_hidden_autocommit_is_detected(tmp_path: Path) -> None:
    def connect() -> HiddenAutocommit:
        connection = HiddenAutocommit(tmp_path / "shop.db")
        connection.isolation_level = None
        return connection

    engine = sqlalchemy.create_engine("sqlite://", creator=connect)
    with engine.connect() as connection:
        create_marks(connection)
        with pytest.raises(NoTransactionError):
            advance_mark(connection, KEY, 10)
    engine.dispose()


def test_separate_tables_keep_separate_marks(dsn: str) -> None:
    with psycopg.connect(dsn) as connection:
        connection.execute("CREATE SCHEMA shop")
        for table in ("ticketing_marks", "shop.marks_of_b"):
            create_marks(connection, table=table)
            create_marks(connection, table=table)  # Creation is idempotent.
        advance_mark(connection, KEY, 10)
        advance_mark(connection, KEY, 5, table="shop.marks_of_b")
        with pytest.raises(StaleTokenError):
            advance_mark(connection, KEY, 4, table="shop.marks_of_b")


def test_a_serializable_transaction_of_your_own_spends_no_advisory_lock_on_a_written_key(dsn):
    with psycopg.connect(dsn) as connection:
        connection.isolation_level = psycopg.IsolationLevel.SERIALIZABLE
        create_marks(connection)
        for token, locks in ((10, 1), (11, 0)):
            advance_mark(connection, KEY, token)
            assert connection.execute("SELECT FROM pg_locks WHERE locktype = 'advisory'").rowcount == locks
            connection.commit()


def test_the_primary_key_is_the_lock_key_alone() -> None:
    connection = sqlite3.connect(":memory:")
    connection.execute(marks_schema("sqlite"))
    columns = connection.execute("PRAGMA table_info(ticketing_marks)").fetchall()
    assert [(name, key) for _, name, _, _, _, key in columns] == [("key", 1), ("token", 0)]
    connection.close()


def test_queued_pipeline_statements_are_not_mistaken_for_a_transaction(dsn):
    with psycopg.connect(dsn, autocommit=True) as connection, connection.pipeline():
        create_marks(connection)
        connection.execute("BEGIN")
        advance_mark(connection, KEY, 10)
        connection.execute("COMMIT")
        connection.execute("SELECT pg_sleep(0.05)")
        with pytest.raises(NoTransactionError):
            advance_mark(connection, KEY, 11)


@pytest.mark.parametrize("level", ["READ COMMITTED", "REPEATABLE READ"])
def test_mysql_refuses_a_token_that_is_current_only_in_its_snapshot(mysql_url, level):
    engine = sqlalchemy.create_engine(mysql_url, isolation_level=level, poolclass=sqlalchemy.NullPool)
    with engine.connect() as stale, engine.connect() as later:
        create_marks(stale)
        advance_mark(stale, KEY, 10)
        stale.commit()
        assert stale.scalar(text("SELECT token FROM ticketing_marks")) == 10
        advance_mark(later, KEY, 11)
        later.commit()
        with pytest.raises(StaleTokenError) as refused:
            advance_mark(stale, KEY, 10)
        assert refused.value.mark == 11


def test_mysql_keys_ignore_the_connection_charset_and_are_never_truncated(mysql_url):
    options = {"database": "shop", "sql_mode": "", **mysql_url.query}
    with pymysql.connect(charset="latin1", **options) as latin, pymysql.connect(**options) as utf8:
        create_marks(latin)
        advance_mark(latin, "café", 10)
        latin.commit()
        with pytest.raises(StaleTokenError):
            advance_mark(utf8, "café", 9)
        with pytest.raises(ValueError, match="255"):
            advance_mark(utf8, "é" * 128, 11)


def test_a_session_with_several_databases_must_identify_the_right_one():
    shop, audit = (sqlalchemy.create_engine("sqlite://") for _ in range(2))
    seats, events, marks = (
        sqlalchemy.Table(name, sqlalchemy.MetaData()) for name in ("seats", "events", TABLE)
    )
    with Session(binds={events: audit, seats: shop}) as session:
        with pytest.raises(ValueError, match="bind_arguments"):
            advance_mark(session, KEY, 10)
        session.bind_table(marks, shop)
        create_marks(session)
        advance_mark(session, KEY, 10)
        with pytest.raises(StaleTokenError):
            advance_mark(session.connection(bind_arguments={"bind": shop}), KEY, 9)
    with pytest.raises(TypeError, match="Engine"):
        advance_mark(shop, KEY, 10)
    shop.dispose()


def check_released_table(connection, columns):
    connection.execute(f"CREATE TABLE ticketing_marks {columns}")
    connection.execute("INSERT INTO ticketing_marks VALUES ('stock/42', 10)")
    create_marks(connection)
    with pytest.raises(StaleTokenError):
        advance_mark(connection, KEY, 9)
    advance_mark(connection, KEY, 11)
    assert connection.execute("SELECT * FROM ticketing_marks").fetchall() == [(KEY, 11)]


def test_the_sqlite_table_of_release_0_1_keeps_its_marks():
    with closing(sqlite3.connect(":memory:")) as connection:
        check_released_table(connection, "(key TEXT PRIMARY KEY, token INTEGER NOT NULL) WITHOUT ROWID")


def test_the_postgresql_table_of_release_0_1_keeps_its_marks(dsn):
    with psycopg.connect(dsn) as connection:
        check_released_table(connection, '(key text COLLATE "C" PRIMARY KEY, token bigint NOT NULL)')
