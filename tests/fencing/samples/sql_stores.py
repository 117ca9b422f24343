"""The SQL databases of the search.

Each store has `reset(idle_s)`, which restores the data before an order, and `has_waiter()`, which says whether a
request waits for another's transaction. `shortest_idle_s` is None if nothing can end a frozen transaction.
"""

import re
import sqlite3
from contextlib import closing

import psycopg
import pymysql
from psycopg_pool import ConnectionPool
from sqlalchemy import URL

from tests.fencing.samples.holder import LONG_S
from tests.support import mysql, postgres
from tests.support.relay import Relay
from ticketing.fencing import marks_schema

# No constraint prevents a second sale.
_SEATS = {"seats": ("id int PRIMARY KEY, owner text, owner_id int, token bigint", "(17, NULL, NULL, 0)")}
_SHOP = {
    "sales": ("seat int, buyer text, id serial", None),
    "stock": ("units int", "(10)"),
    "ledger": ("state text", "('')"),
    "accounts": ("balance int, fee int", "(10, 1)"),
    "fee_runs": ("day date PRIMARY KEY", None),
    "invoices": ("number int", None),
    "customers": ("id int, token text, name text", "(1, 'anna', 'anna'), (2, 'ben', 'ben')"),
    "orders": ("id serial, seat_id int, customer_id int", None),
    "items": ("id int, stock int", "(17, 10)"),
    "item_orders": ("id serial, item_id int, customer_id int", None),
}


class _Sql:
    tables = _SEATS

    def __init__(self, connection):
        self._connection = connection
        self.close = connection.close
        self.column(marks_schema(self.dialect))
        for name, (columns, _) in self.tables.items():
            self.column(f"CREATE TABLE {name} ({columns})")

    def column(self, statement):
        with closing(self._connection.cursor()) as cursor:
            cursor.execute(statement)
            return [row[0] for row in cursor.fetchall()] if cursor.description else None

    def reset(self, _idle_s):
        self.column("DELETE FROM ticketing_marks")
        for name, (_, rows) in self.tables.items():
            self.column(f"DELETE FROM {name}")
            if rows:
                self.column(f"INSERT INTO {name} VALUES {rows}")


class _Server(_Sql):
    def port(self, holder):
        """Return a port at which the holder stops before each statement, whatever its driver."""

        def stop(data):
            if self.is_statement(data):
                holder.before(b" ".join(re.findall(rb"[ -~]{3,}", data)).decode() or "a prepared statement")

        return holder.cleanup.enter_context(closing(Relay(self.socket, stop))).port


class PostgreSQL(_Server):
    """The schema `shop` keeps the first rows, as a read replica does while it lags."""

    dialect, shortest_idle_s, tables = "postgresql", 0.1, _SEATS | _SHOP
    error = psycopg.Error

    def __init__(self, server):
        self.socket = server.folder / ".s.PGSQL.5432"
        address = f"host={server.folder} dbname={server.new_database()} user={postgres.USER}"
        super().__init__(psycopg.connect(address, autocommit=True))
        self.reset(None)
        self.column("CREATE SCHEMA shop")
        for name in self.tables:
            self.column(f"CREATE TABLE shop.{name} AS TABLE {name}")

    @staticmethod
    def is_statement(data):
        """Look for a Query or an Execute message. A start-up message begins with a zero."""
        while data[:1].isalpha():
            if data[:1] in b"QE":
                return True
            data = data[1 + int.from_bytes(data[1:5]) :]
        return False

    def url(self, holder, driver="postgresql"):
        return URL.create(driver, postgres.USER, None, "127.0.0.1", self.port(holder), postgres.DATABASE)

    def connect(self, holder):
        return psycopg.connect(str(self.url(holder)), autocommit=True)

    def pool(self, holder):
        return holder.cleanup.enter_context(ConnectionPool(str(self.url(holder)), min_size=1, num_workers=1))

    def has_waiter(self):
        return self.column("SELECT pid FROM pg_locks WHERE NOT granted")


class MySQL(_Server):
    dialect, shortest_idle_s = "mysql", 1
    error = pymysql.Error

    def __init__(self, server):
        self.socket = server.socket
        self._options = {"user": mysql.USER, "database": server.new_database(), "ssl_disabled": True}
        super().__init__(pymysql.connect(unix_socket=self.socket, autocommit=True, **self._options))

    @staticmethod
    def is_statement(data):
        return data[3:5] == b"\0\3"  # COM_QUERY

    def connect(self, holder):
        options = self._options | {"autocommit": True, "client_flag": pymysql.constants.CLIENT.FOUND_ROWS}
        return pymysql.connect(host="127.0.0.1", port=self.port(holder), **options)

    def has_waiter(self):
        with self._connection.cursor() as cursor:  # information_schema would answer from a cache.
            cursor.execute("SHOW ENGINE INNODB STATUS")
            return "LOCK WAIT" in cursor.fetchone()[2].partition("LIST OF TRANSACTIONS")[2]


class SQLite(_Sql):
    dialect, shortest_idle_s = "sqlite", None
    error = sqlite3.OperationalError

    def __init__(self, path):
        self.path, self._writers = path, set()
        super().__init__(self._open(isolation_level=None))

    def _open(self, **options):
        connection = sqlite3.connect(self.path, timeout=LONG_S, check_same_thread=False, **options)
        connection.execute("PRAGMA synchronous = OFF")
        return connection

    def reset(self, idle_s):
        self._writers.clear()
        for name in self.column("SELECT name FROM sqlite_master WHERE type = 'table'"):
            self.column(f"DELETE FROM {name}")
        super().reset(idle_s)

    def connect(self, holder, isolation_level=None):
        def stop(statement):
            holder.before(statement)
            if statement in ("COMMIT", "ROLLBACK"):
                self._writers.discard(holder)
            elif connection.in_transaction and statement.strip().startswith(("INSERT", "UPDATE", "DELETE")):
                self._writers.add(holder)

        connection = holder.cleanup.enter_context(closing(self._open(isolation_level=isolation_level)))
        connection.set_trace_callback(stop)
        return connection

    def module(self, holder):
        """Return a `sqlite3` for a sample that opens its own file."""
        return {"sqlite3": vars(sqlite3) | {"connect": lambda *_, **__: self.connect(holder, "")}}

    def has_waiter(self):
        return len(self._writers) > 1  # SQLite admits one writer at a time.
