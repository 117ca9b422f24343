"""The test's own view of each database, through connections that no fault reaches."""

import sqlite3
from contextlib import closing, contextmanager

import psycopg
import pymysql

from tests.support import mysql
from tests.support.postgres import USER
from ticketing.fencing import advance_marks, create_marks

PASS_GATE = "UPDATE gate SET passed = passed + 1"
"""Waits while another transaction has run it."""


class Database:
    tables = ("CREATE TABLE sales (token bigint)",)
    socket = None

    def __init__(self):
        self._own, self._rival = self.connect(), self.connect()
        create_marks(self._own)
        for statement in ("CREATE TABLE gate (passed int)", "INSERT INTO gate VALUES (0)", *self.tables):
            self.run(statement)

    def close(self):
        self._own.close()
        self._rival.close()

    def run(self, sql):
        with closing(self._own.cursor()) as cursor:
            cursor.execute(sql)
            return list(cursor.fetchall()) if cursor.description else None

    @contextmanager
    def locking(self, sql, ending="ROLLBACK"):
        """Keep the locks of a statement, and then end its transaction."""
        with closing(self._rival.cursor()) as cursor:
            cursor.execute("BEGIN")
            cursor.execute(sql)
            try:
                yield cursor
            finally:
                cursor.execute(ending)

    def fence(self, ticket):
        with self.locking("SELECT 1"):
            advance_marks(self._rival, ticket)

    def sales(self):
        return [token for (token,) in self.run("SELECT token FROM sales ORDER BY token")]

    def marks(self):
        rows = self.run("SELECT * FROM ticketing_marks WHERE token > 0")
        stored = {key.decode() if isinstance(key, bytes) else key: token for key, token in rows}
        return {key: token for key, token in stored.items() if not key.endswith(" +")}  # MySQL's counters


class PostgreSQL(Database):
    # A commit fails for a repeated token, and waits at the gate.
    tables = (
        "CREATE TABLE sales (token bigint UNIQUE DEFERRABLE INITIALLY DEFERRED)",
        f"CREATE FUNCTION wait() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN {PASS_GATE}; RETURN NULL; END'",
        "CREATE CONSTRAINT TRIGGER pause AFTER INSERT ON sales INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION wait()",
    )
    settings = (
        "SELECT concat_ws(' ', current_setting('idle_in_transaction_session_timeout'), current_setting('search_path'),"
        " current_setting('transaction_isolation'), current_setting('transaction_read_only'),"
        " current_setting('statement_timeout'), current_setting('lock_timeout'))"
    )
    idle_limit_ms = (
        "1000 * extract(epoch FROM CAST(current_setting('idle_in_transaction_session_timeout') AS interval))"
    )
    no_idle_limit_ms = 0
    _OTHERS = "FROM pg_stat_activity WHERE backend_type = 'client backend' AND application_name <> 'contract'"

    def __init__(self, request):
        self.server = request.getfixturevalue("postgres")
        self.socket = self.server.folder / ".s.PGSQL.5432"
        self.address = {"host": str(self.server.folder), "user": USER, "dbname": self.server.new_database()}
        super().__init__()

    def connect(self):
        options = "-c lock_timeout=30s"
        return psycopg.connect(**self.address, autocommit=True, application_name="contract", options=options)

    def url(self, port):
        return f"postgresql://{USER}@127.0.0.1:{port}/{self.address['dbname']}"

    def set_idle_limit(self, seconds):
        """Give new connections a limit, or the server's default for None."""
        value = 1000 * seconds if seconds else "DEFAULT"
        self.run(f"ALTER ROLE CURRENT_USER SET idle_in_transaction_session_timeout = {value}")

    def has_transaction(self):
        return bool(self.run(f"SELECT pid {self._OTHERS} AND state <> 'idle'"))

    def has_waiter(self):
        return bool(self.run("SELECT pid FROM pg_locks WHERE NOT granted"))

    def has_writer(self):
        return bool(self.run(f"SELECT pid {self._OTHERS} AND backend_xid IS NOT NULL"))

    def stop_queries(self):
        self.run(f"SELECT pg_cancel_backend(pid) {self._OTHERS} AND state = 'active'")

    def end_sessions(self):
        self.run(f"SELECT pg_terminate_backend(pid) {self._OTHERS} AND state <> 'idle'")


class MySQL(Database):
    fixture = "mysql_server"
    idle_limit_ms = "1000 * @@wait_timeout"
    no_idle_limit_ms = 28_800_000
    settings = (
        "SELECT concat_ws(' ', @@autocommit, @@sql_mode, @@innodb_lock_wait_timeout, database(),"
        " @@wait_timeout, @@transaction_isolation)"
    )

    def __init__(self, request):
        server = request.getfixturevalue(self.fixture)
        self.socket, name = server.socket, server.new_database()
        self.address = {
            "unix_socket": self.socket,
            "user": mysql.USER,
            "database": name,
            "ssl_disabled": True,
        }
        super().__init__()

    def connect(self):
        return pymysql.connect(**self.address, autocommit=True)

    def url(self, port):
        return f"mysql://{mysql.USER}@127.0.0.1:{port}/{self.address['database']}"

    def set_idle_limit(self, seconds):
        value = seconds or "DEFAULT"
        self.run(f"SET GLOBAL wait_timeout = {value}, GLOBAL interactive_timeout = {value}")

    def has_transaction(self):
        return ", ACTIVE" in self._transactions()

    def has_waiter(self):
        return self.waiters() > 0

    def waiters(self):
        return self._transactions().count("LOCK WAIT") + sum("User lock" in row for row in self._others())

    def has_writer(self):
        return "undo log entries" in self._transactions()

    def stop_queries(self):
        for row in self._others():
            if "Query" in row:
                self.run(f"KILL QUERY {row[0]}")

    def end_sessions(self):
        for row in self._others():
            self.run(f"KILL {row[0]}")

    def _transactions(self):
        # The table innodb_trx is a cache, which is never renewed while it is polled.
        return self.run("SHOW ENGINE INNODB STATUS")[0][2].partition("LIST OF TRANSACTIONS")[2]

    def _others(self):
        own = (self._own.thread_id(), self._rival.thread_id())
        return [
            row
            for row in self.run("SHOW PROCESSLIST")
            if row[0] not in own and self.address["database"] in row
        ]


class MariaDB(MySQL):
    fixture = "mariadb_server"
    idle_limit_ms = (
        "1000 * LEAST(@@wait_timeout, IF(@@idle_transaction_timeout, @@idle_transaction_timeout, 1e9))"
    )
    settings = MySQL.settings.replace("@@transaction_isolation", "@@tx_isolation, @@idle_transaction_timeout")


class SQLite(Database):
    settings = "PRAGMA busy_timeout"

    def __init__(self, request):
        self._path = request.getfixturevalue("tmp_path_factory").mktemp("contract") / "shop.db"
        super().__init__()

    def connect(self, timeout=30):
        connection = sqlite3.connect(
            self._path, timeout=timeout, isolation_level=None, check_same_thread=False
        )
        connection.execute("PRAGMA synchronous = OFF")
        return connection

    def url(self, _port):
        return f"sqlite:///{self._path}"

    def has_transaction(self):
        try:
            with closing(self.connect(timeout=0)) as connection:
                connection.execute("BEGIN EXCLUSIVE")
        except sqlite3.OperationalError:
            return True
        return False


DATABASES = {"postgresql": PostgreSQL, "mysql": MySQL, "mariadb": MariaDB, "sqlite": SQLite}
