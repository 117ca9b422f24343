"""Go's fencing package on PostgreSQL, MySQL and MariaDB, with each driver and GORM."""

import json
import os
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

import psycopg
import pytest

from tests.conformance.vectors import MARKS
from tests.fencing.contract import Contract, Driver, ProcessSeller
from tests.fencing.contract.databases import DATABASES
from tests.libraries.go.toolchain import PROJECT, run_with_go
from tests.support.fenced_writes import marks
from tests.support.mysql import mariadb_server, mysql_server  # noqa: F401 (fixtures)
from tests.support.postgres import (
    USER,
    postgres,  # noqa: F401 (a fixture)
)
from tests.support.waiting import until_sync
from ticketing.fencing import create_marks, marks_schema

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def program(tmp_path_factory):
    path = tmp_path_factory.mktemp("go") / "holder"
    # With -race, the build reuses the packages that `make test-go` has compiled.
    run_with_go(["go", "build", "-race", "-o", path], PROJECT / "tests/libraries/go/holder")
    return path


@pytest.fixture
def url(postgres):  # noqa: F811
    return f"host={postgres.folder} dbname={postgres.new_database()} user={USER}"


@pytest.fixture
def db(url):
    with psycopg.connect(url, autocommit=True) as connection:
        create_marks(connection)
        yield connection


@contextmanager
def holder(program, driver, url, **defaults):
    """Yield a function that gives the Go holder a command and returns its answer."""
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen([program, driver, url], **pipes) as process:

        def ask(do, **arguments):
            print(json.dumps({"do": do} | defaults | arguments), file=process.stdin, flush=True)
            return process.stdout.readline().strip()

        yield ask
        process.kill()


@pytest.fixture(params=["sql", "pq", "pgx", "gorm-prepared"])
def go(program, url, db, request):
    with holder(program, request.param, url) as ask:
        yield ask


def check_vectors(go, execute, read_marks, schema):
    execute("DROP TABLE ticketing_marks")
    execute(schema)
    for case in MARKS["cases"]:
        execute("DELETE FROM ticketing_marks")
        for step in case["steps"]:
            go("describe", **step)
            if step["stale"]:
                assert go("begin").startswith("stale"), case["name"]
            else:
                assert [go("begin"), go("commit")] == ["ok", "ok"], case["name"]
        assert {key: str(token) for key, token in read_marks().items() if token} == case["marks"], case[
            "name"
        ]


@pytest.mark.parametrize("schema", MARKS["schemas"]["postgresql"], ids=["text", "varchar"])
def test_the_marks_are_those_of_every_library(go, db, schema):
    check_vectors(go, db.execute, lambda: marks(db), schema)


@pytest.mark.parametrize("shared", [False, True])
@pytest.mark.parametrize("collation", ["", 'COLLATE "C"', 'COLLATE "POSIX"'])
@pytest.mark.parametrize("go", ["pgx"], indirect=True)
def test_a_block_uses_the_index_whatever_the_collation_of_the_keys(go, db, collation, shared):
    db.execute(f"CREATE TABLE orm_marks (key text {collation} PRIMARY KEY, token bigint NOT NULL)")
    db.execute(
        "INSERT INTO orm_marks SELECT 'order/' || n, 1 FROM generate_series(1, 5000) n; ANALYZE orm_marks"
    )
    go("describe", keys=["order/new"], token="7", shared=shared)
    scanned = "SELECT seq_tup_read::text FROM pg_stat_xact_user_tables WHERE relname = 'orm_marks'"
    assert go("block", table="orm_marks", sql=scanned) == "0"


def check_the_largest_weight(go, read_marks):
    go("describe", keys=["pool"], token="7", slot=0, slots=list(range(10_000)))
    assert [go("begin"), go("commit")] == ["ok", "ok"]
    assert read_marks() == {f"pool {slot}": 7 for slot in range(10_000)}
    go("describe", keys=["pool"], token="9", slot=9999, slots=[9999])
    assert [go("begin"), go("commit")] == ["ok", "ok"]
    go("describe", keys=["pool"], token="8", slot=0, slots=list(range(10_000)))
    assert go("begin") == "stale pool 9999 9"


@pytest.mark.parametrize("go", ["pq", "pgx"], indirect=True)
def test_an_own_transaction_fences_the_largest_weight(go, db):
    check_the_largest_weight(go, lambda: marks(db))


def test_only_a_transaction_is_fenced_and_a_database_error_is_returned(go, db):
    go("describe", keys=["seat"], token="7")
    assert "not an open transaction" in go("without a transaction")
    assert "does not exist" in go("begin", table="missing")
    assert marks(db) == {}


@pytest.fixture
def serializable(monkeypatch):
    monkeypatch.setenv("PGOPTIONS", "-c default_transaction_isolation=serializable")


def test_an_own_transaction_spends_no_advisory_lock_on_a_written_key(serializable, go, db):
    go("describe", keys=["seat"], token="7")
    assert [go("begin"), go("commit"), go("begin")] == ["ok"] * 3
    assert db.execute("SELECT pid FROM pg_locks WHERE mode = 'SIReadLock'").fetchall()
    assert not db.execute("SELECT pid FROM pg_locks WHERE locktype = 'advisory'").fetchall()


def test_an_own_transaction_has_an_idle_limit_unless_it_declines(go):
    go("describe", keys=["seat"], token="7")
    for options, limit in (({}, "30s"), ({"idle_ms": 0}, "0"), ({"idle_ms": 61_000}, "61s")):
        assert go("begin", **options) == "ok"
        assert [go("read", sql="SHOW idle_in_transaction_session_timeout"), go("commit")] == [limit, "ok"]


def test_another_table_has_the_same_schema(go, db):
    assert go("schema", table="shop.marks") == marks_schema("postgresql", "shop.marks")
    db.execute("CREATE SCHEMA shop")
    db.execute(go("schema", table="shop.marks"))
    go("describe", keys=["seat"], token="7")
    assert [go("begin", table="shop.marks"), go("commit")] == ["ok", "ok"]
    assert (marks(db, "shop.marks"), marks(db)) == ({"seat": 7}, {})


class TestAnOwnTransactionOnMySQL:
    @pytest.fixture(params=["mysql", "mariadb"])
    def database(self, request):
        return request.param

    @pytest.fixture
    def db(self, database, request):
        with closing(DATABASES[database](request)) as db:
            yield db

    @pytest.fixture
    def url(self, database, db, request):
        return db.url(request.getfixturevalue(f"{database}_server").port)

    @pytest.fixture(params=["sql", "gorm-prepared"])
    def go(self, program, url, request):
        with holder(program, request.param, url + "?sql_mode=''", mysql=request.param == "sql") as ask:
            yield ask

    def test_the_table_and_marks_are_those_of_every_library(self, go, db):
        assert go("schema", mysql=True) == marks_schema("mysql")
        for schema in MARKS["schemas"]["mysql"]:
            check_vectors(go, db.run, db.marks, schema)

    @pytest.mark.parametrize("go", ["sql"], indirect=True)
    def test_it_fences_the_largest_weight(self, go, db):
        check_the_largest_weight(go, db.marks)

    @pytest.mark.parametrize("shared", [False, True])
    def test_an_old_snapshot_is_refused_and_a_repeat_works(self, go, db, shared):
        go("describe", keys=["seat"], token="7", shared=shared)
        go("begin", sql="SELECT * FROM sales")
        db.run("INSERT INTO ticketing_marks VALUES ('seat', 6)")
        assert "outdated rows" in go("advance")
        assert [go("begin"), go("advance"), go("commit")] == ["ok"] * 3

    @pytest.mark.parametrize("shared", [False, True])
    @pytest.mark.parametrize("second", ["own", "block"])
    @pytest.mark.parametrize("go", ["sql"], indirect=True)
    def test_a_snapshot_between_two_transactions_of_a_holder_is_refused(
        self, go, program, url, second, shared
    ):
        with holder(program, "sql", url, mysql=True) as earlier:
            earlier("describe", keys=["seat"], token="6")
            assert [earlier("begin"), earlier("commit")] == ["ok", "ok"]
            go("describe", keys=["seat"], token="7", shared=shared)
            go("begin", sql="SELECT * FROM sales")
            if second == "own":
                assert [earlier("begin"), earlier("commit")] == ["ok", "ok"]
            else:
                assert earlier("block", sql="SELECT 'ok'") == "ok"
        assert "outdated rows" in go("advance")
        assert [go("begin"), go("advance"), go("commit")] == ["ok"] * 3

    def test_a_block_with_a_new_ticket_stores_no_counter(self, go, db):
        for token in ("6", "7"):
            go("describe", keys=["seat"], token=token)
            assert go("block", sql="SELECT count(*) FROM ticketing_marks") == "1"

    @pytest.mark.parametrize("shared", [False, True])
    def test_it_sees_the_holder_that_it_waited_for(self, go, db, shared):
        go("describe", keys=["seat"], token="7", shared=shared)
        mark = "INSERT INTO ticketing_marks VALUES ('seat', 6)"
        with ThreadPoolExecutor() as pool, db.locking(mark, "COMMIT") as earlier:
            earlier.execute("INSERT INTO sales VALUES (6)")
            begun = pool.submit(go, "begin")
            until_sync(db.has_waiter, "the mark waits")
        assert [begun.result(), go("read", sql="SELECT token FROM sales")] == ["ok", "6"]

    @pytest.mark.parametrize("column", ["token TINYINT", "`key` VARBINARY(2)"])
    def test_a_narrow_column_is_reported(self, go, db, column):
        db.run(f"ALTER TABLE ticketing_marks MODIFY {column}")
        go("describe", keys=["seat"], token="700")
        assert "too narrow" in go("begin")

    def test_a_mark_in_a_text_column_is_compared_as_an_exact_number(self, go, db):
        db.run("ALTER TABLE ticketing_marks MODIFY token VARCHAR(32)")
        db.run("INSERT INTO ticketing_marks VALUES ('seat', NULL)")
        for token in (9, 10, 2**61 + 1):
            go("describe", keys=["seat"], token=str(token))
            assert [go("begin"), go("commit")] == ["ok", "ok"]
        go("describe", keys=["seat"], token=str(2**61))
        assert go("begin").startswith("stale")

    def test_the_advice_of_each_error_works(self, program, url, database):
        isolation = "transaction_isolation" if database == "mysql" else "tx_isolation"
        with holder(program, "sql", f"{url}?wait_timeout=500&{isolation}='READ-COMMITTED'") as go:
            go("describe", keys=["seat"], token="7")
            assert "pass the option fencing.MySQL()" in go("begin")
            assert "set wait_timeout in the DSN" in go("begin", mysql=True, idle_ms=5000)
            assert go("begin", mysql=True) == "ok"
            assert (
                go("read", sql=f"SELECT CONCAT_WS(' ', @@wait_timeout, @@{isolation})")
                == "500 READ-COMMITTED"
            )


LACKS = {
    "signal": "a signal reaches Go code only as a cancelled context",
    "query_timeout": "the drivers have no time limit besides the context's",
    "hooks": "the drivers and GORM have no commit hooks",
}
PREPARES = {
    "behind PgBouncer": "GORM prepares the program's own statements, which PgBouncer 1.18 does not track"
}


class TestContract(Contract):
    drivers = (
        # The marks and the commit guard share one round trip, and closing the guard takes another.
        *(Driver(name, pooled=True, added_trips=2, lacks=LACKS) for name in ("sql", "pgxpool", "gorm", "pq")),
        Driver("sql-func", pooled=True, added_trips=2, lacks=LACKS, in_ci="short"),
        Driver("gorm-prepared", pooled=True, added_trips=2, lacks=LACKS | PREPARES, in_ci="short"),
        Driver("pgx", added_trips=2, lacks=LACKS),
        *(Driver(name, added_trips=2, lacks=LACKS, in_ci="short") for name in ("sql-conn", "pgxpool-conn")),
        # lib/pq hides whether a connection is in a transaction, so the block asks before and after the wait.
        Driver("pq-conn", added_trips=4, lacks=LACKS, in_ci="short"),
        *(
            Driver(name, database, pooled=name != "sql-conn", added_trips=trips, lacks=LACKS, in_ci=in_ci)
            for name, database, trips, in_ci in (
                ("sql", "mysql", 6, "short"),
                ("sql-conn", "mysql", 10, "short"),
                ("gorm-prepared", "mysql", 6, "none"),
                ("gorm", "mariadb", 6, "short"),
                ("sql", "mariadb", 6, "none"),
                ("sql-conn", "mariadb", 8, "none"),
            )
        ),
    )

    @pytest.fixture(scope="class")
    @classmethod
    def seller(cls, program):
        with ProcessSeller(
            [program], env=os.environ | {"PGSSLMODE": "disable", "GORACE": "halt_on_error=1"}
        ) as seller:
            yield seller
