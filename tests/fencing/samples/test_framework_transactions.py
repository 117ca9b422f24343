"""`advance_marks` in a transaction that has read before the lock, and commits after the release."""

import sqlite3
from contextlib import closing

import pytest
from sqlalchemy import URL, text
from sqlalchemy.exc import DBAPIError
from sqlalchemy.orm import Session

from tests.fencing.samples.check import DECLINED, FAILED, WROTE, check
from tests.fencing.samples.published import SELL, changed, sample
from tests.fencing.samples.sql_stores import MySQL
from tests.fencing.shops import new_engine
from tests.support import mysql, sampling
from ticketing import FakeTicket, TicketError
from ticketing.fencing import StaleSnapshotError, StaleTokenError, advance_marks, create_marks

pytestmark = pytest.mark.process

PAGE = f"{SELL}/framework-transaction.md"
LEVELS = ("READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE")
CASES = [f"{server}:{level}" for server in ("postgresql", "mariadb", "mysql") for level in LEVELS]
IN_CI = [*CASES[:5], "sqlite:SERIALIZABLE"]


class SerializableMySQL(MySQL):
    def has_waiter(self):
        """MySQL's status page leaves out a transaction that waits before its first write."""
        with self._connection.cursor() as cursor:
            cursor.execute("SHOW GLOBAL STATUS LIKE 'Innodb_row_lock_current_waits'")
            return int(cursor.fetchone()[1]) > 0


@pytest.fixture
def store(case, request):
    if (server := case.partition(":")[0]) in ("postgresql", "sqlite"):
        yield request.getfixturevalue(server)
    else:
        kind = SerializableMySQL if case == "mysql:SERIALIZABLE" else MySQL
        with closing(kind(request.getfixturevalue(f"{server}_server"))) as store:
            yield store


def engine_of(store, holder, level):
    options = {"poolclass": None}
    if store.dialect == "sqlite":
        url, options["creator"] = URL.create("sqlite"), lambda: store.connect(holder, "")
    elif store.dialect == "postgresql":
        url = store.url(holder)
    else:
        url = URL.create("mysql+pymysql", mysql.USER, None, "127.0.0.1", store.port(holder), mysql.DATABASE)
        # The guide leaves this limit to the application.
        options["connect_args"] = {
            "ssl_disabled": True,
            "init_command": f"SET wait_timeout = {holder.idle_s}",
        }
    engine = new_engine(url, **options)
    holder.cleanup.callback(engine.dispose)
    engine.connect().close()
    return engine.execution_options(isolation_level=level)


def sell_the_seat(search, store, level, source):
    def run(holder):
        engine = engine_of(store, holder, level)
        reserve = holder.execute(source, broker=holder.broker())["reserve"]
        holder.begin()
        # At READ COMMITTED, Ben's first transaction must succeed. Above it, the guide lets him repeat it.
        for _ in range(2 if holder.name == "ben" and level != LEVELS[0] else 1):
            try:
                with Session(engine) as db, db.begin():
                    db.execute(text("SELECT owner FROM seats")).all()
                    sold = reserve(db, 17, holder.name)
            except TicketError, StaleTokenError, StaleSnapshotError, DBAPIError:
                continue
            return WROTE if sold else DECLINED
        return FAILED

    owners = "SELECT owner FROM seats WHERE owner IS NOT NULL"
    search(store, run, lambda *answers: check(*answers, store.column(owners), places=1))


@pytest.mark.parametrize("case", sampling.sample([*CASES, IN_CI[-1]], IN_CI))
def test_each_isolation_level(search, store, case):
    sell_the_seat(search, store, case.partition(":")[2], sample(PAGE, "def reserve("))


def test_a_plain_lock_sells_the_seat_twice(search, postgresql):
    source = changed(sample(PAGE, "def reserve("), "advance_marks(db, ticket, reread=True)", "pass")
    with pytest.raises(AssertionError, match="sold twice"):
        sell_the_seat(search, postgresql, LEVELS[0], source)


def test_sqlite_refuses_a_transaction_that_read_before_the_last_commit(tmp_path):
    """The search does not reach this, because `sqlite3` begins its transaction only at the first write."""
    with (
        closing(sqlite3.connect(tmp_path / "shop.db")) as anna,
        closing(sqlite3.connect(tmp_path / "shop.db")) as ben,
    ):
        anna.execute("PRAGMA journal_mode = WAL")
        create_marks(anna)
        ben.execute("BEGIN")
        ben.execute("SELECT * FROM ticketing_marks").fetchall()
        with anna:
            advance_marks(anna, FakeTicket(token=1))
        with pytest.raises(sqlite3.OperationalError, match="database is locked"):
            advance_marks(ben, FakeTicket(token=2))
