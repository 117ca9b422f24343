"""The databases of the shops' rush. Each runs until `stack` closes, and its `variables` tell a shop where it is."""

import psycopg
import pymysql

from tests.support import mysql
from tests.support.needs import missing
from tests.support.postgres import DATABASE, USER, Postgres, binaries
from tests.support.waiting import until_sync

BUYERS = 200
SEATS = 20
GATED = 4
"""Twenty buyers wait for these seats in each worker, which is more than any default pool has connections."""
LAG_MS = 2000
"""Longer than a hand-over on a busy machine, so a seat's next buyer finds it free on the replica."""


class Database:
    def run(self, sql):
        with self.connection.cursor() as cursor:
            cursor.execute(sql)
            return list(cursor.fetchall()) if cursor.description else None

    def fill(self):
        customers = ", ".join(f"({n}, 'token-{n}')" for n in range(1, BUYERS + 1))
        self.run(f"INSERT INTO customers (id, token) VALUES {customers}")
        self.run("INSERT INTO seats (id) VALUES " + ", ".join(f"({n})" for n in range(1, SEATS + 1)))
        self.run(self.trigger)

    def check_used(self):
        assert self.run("SELECT * FROM ticketing_marks"), "the shop has fenced no sale"


class PostgreSQL(Database):
    trigger = f"""
        CREATE FUNCTION pay() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            IF NEW.id <= {GATED} THEN PERFORM pg_advisory_xact_lock_shared(0, 0); END IF;
            PERFORM pg_sleep(0.1);
            RETURN NEW;
        END $$;
        CREATE TRIGGER pay BEFORE UPDATE ON seats FOR EACH ROW EXECUTE FUNCTION pay();
    """
    close_gate, open_gate = "SELECT pg_advisory_lock(0, 0)", "SELECT pg_advisory_unlock(0, 0)"
    blocked_sales = r"""
        SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND query ~* '^\s*update\s+\S*seats'
    """

    def __init__(self, stack):
        if (programs := binaries()) is None:
            missing("PostgreSQL is not installed (Debian: apt-get install postgresql)")
        self.server = Postgres(programs, connections=100)
        stack.callback(self.server.stop)
        self.server.start()
        self.variables = {"DATABASE_URL": _url(self.server)}
        self.connection = stack.enter_context(psycopg.connect(_url(self.server), autocommit=True))


class WithReplica(PostgreSQL):
    """The shop must send some reads of seats to `REPLICA_URL`."""

    def __init__(self, stack):
        super().__init__(stack)
        self.variables["REPLICA_URL"] = _url(stack.enter_context(self.server.replica(LAG_MS)))

    def fill(self):
        super().fill()
        self.server.wait_for_replicas()

    def check_used(self):
        super().check_used()
        reads = "SELECT seq_scan + idx_scan FROM pg_stat_user_tables WHERE relname = 'seats'"
        with psycopg.connect(self.variables["REPLICA_URL"], autocommit=True) as replica:
            until_sync(lambda: replica.execute(reads).fetchone()[0], "the replica reports reads of seats")


class MySQL(Database):
    trigger = f"""
        CREATE TRIGGER pay BEFORE UPDATE ON seats FOR EACH ROW BEGIN
            IF NEW.id <= {GATED} THEN DO GET_LOCK('gate', 600), RELEASE_LOCK('gate'); END IF;
            DO SLEEP(0.1);
        END
    """
    close_gate, open_gate = "DO GET_LOCK('gate', 0)", "DO RELEASE_LOCK('gate')"
    blocked_sales = "SELECT count(*) FROM information_schema.processlist WHERE state = 'User lock'"

    def __init__(self, stack):
        server = stack.enter_context(mysql.run_mysql())
        name = server.new_database()
        self.variables = {"DATABASE_URL": f"mysql://{mysql.USER}@127.0.0.1:{server.port}/{name}"}
        self.connection = stack.enter_context(
            pymysql.connect(unix_socket=server.socket, user=mysql.USER, database=name, autocommit=True)
        )


def _url(server):
    return f"postgresql://{USER}@127.0.0.1:{server.port}/{DATABASE}"
