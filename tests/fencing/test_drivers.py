"""Which exceptions make the block close a connection."""

import signal
import sqlite3
import sys
from unittest.mock import Mock

import pymysql
import pytest

from tests.fencing.shops import BusinessError, new_engine
from ticketing import FakeTicket
from ticketing.fencing import create_marks, fenced_transaction
from ticketing.fencing.adapters.drivers import stop_query


@pytest.mark.parametrize("package", ["pymysql", "MySQLdb"])
@pytest.mark.parametrize(("kind", "stays_open"), [(KeyboardInterrupt, False), (pymysql.IntegrityError, True)])
def test_ctrl_c_in_a_query_closes_the_connection_but_a_database_error_does_not(
    monkeypatch, package, kind, stays_open
):
    """Python's own handler of Ctrl-C leaves no frame in the traceback, unlike an application's."""
    monkeypatch.setitem(sys.modules, f"{package}.connections", pymysql.connections)
    connection = pymysql.connect(defer_connect=True, ssl_disabled=True)
    connection._sock, connection._execute_command = Mock(), Mock()
    connection._read_query_result = Mock(side_effect=kind)
    try:
        connection.query("SELECT 1")
    except kind:
        stop_query(connection, None)
    assert connection.open is stays_open


def test_a_time_limit_in_a_driver_without_an_adapter_closes_the_connection(postgresql_url, monkeypatch):
    def time_is_up(_number, _frame):
        raise BusinessError

    def interrupt(_connection, _context):
        monkeypatch.undo()
        signal.raise_signal(signal.SIGUSR1)

    def sell(db):
        monkeypatch.setattr("pg8000.core.CoreConnection.handle_messages", interrupt)
        db.exec_driver_sql("SELECT 'unread response'")

    url = postgresql_url.set(query={"unix_sock": postgresql_url.query["host"] + "/.s.PGSQL.5432"})
    previous = signal.signal(signal.SIGUSR1, time_is_up)
    try:
        with new_engine(url, "postgresql+pg8000").connect() as db:
            create_marks(db)
            db.commit()
            with pytest.raises(BusinessError), fenced_transaction(FakeTicket(), db):
                sell(db)
            assert db.invalidated
            assert db.exec_driver_sql("SELECT 'own response'").scalar() == "own response"
    finally:
        signal.signal(signal.SIGUSR1, previous)


def test_a_rollback_that_keeps_failing_with_an_unknown_error_closes_the_connection():
    db = sqlite3.connect(":memory:", factory=type("Patchable", (sqlite3.Connection,), {}))
    create_marks(db)
    with pytest.raises(OSError, match="no rollback"), fenced_transaction(FakeTicket(), db):
        db.cursor = Mock(side_effect=OSError("no rollback"))
    with pytest.raises(sqlite3.ProgrammingError, match="closed"):
        db.commit()
