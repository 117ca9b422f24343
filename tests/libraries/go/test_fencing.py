"""Go's fencing package on PostgreSQL, with pgx, lib/pq and GORM."""

import json
import os
import subprocess

import psycopg
import pytest

from tests.conformance.vectors import MARKS
from tests.fencing.contract import Contract, Driver, ProcessSeller
from tests.libraries.go.toolchain import PROJECT, run_with_go
from tests.support.fenced_writes import marks
from tests.support.postgres import (
    USER,
    postgres,  # noqa: F401 (a fixture)
)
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


@pytest.fixture(params=["sql", "pq", "pgx", "gorm-prepared"])
def go(program, url, db, request):
    """A function that gives the Go holder a command and returns its answer."""
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen([program, request.param, url], **pipes) as process:

        def ask(do, **arguments):
            print(json.dumps({"do": do, **arguments}), file=process.stdin, flush=True)
            return process.stdout.readline().strip()

        yield ask
        process.kill()


@pytest.mark.parametrize("schema", MARKS["schemas"]["postgresql"], ids=["text", "varchar"])
def test_the_marks_are_those_of_every_library(go, db, schema):
    db.execute("DROP TABLE ticketing_marks")
    db.execute(schema)
    for case in MARKS["cases"]:
        db.execute("DELETE FROM ticketing_marks")
        for step in case["steps"]:
            go("describe", **step)
            if step["stale"]:
                assert go("begin").startswith("stale"), case["name"]
            else:
                assert [go("begin"), go("commit")] == ["ok", "ok"], case["name"]
        assert {key: str(token) for key, token in marks(db).items() if token} == case["marks"], case["name"]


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


def test_another_table_has_the_same_schema(go, db):
    assert go("schema", table="shop.marks") == marks_schema("postgresql", "shop.marks")
    db.execute("CREATE SCHEMA shop")
    db.execute(go("schema", table="shop.marks"))
    go("describe", keys=["seat"], token="7")
    assert [go("begin", table="shop.marks"), go("commit")] == ["ok", "ok"]
    assert (marks(db, "shop.marks"), marks(db)) == ({"seat": 7}, {})


LACKS = {
    "signal": "a signal reaches Go code only as a cancelled context",
    "query_timeout": "the drivers have no time limit besides the context's",
    "hooks": "the drivers and GORM have no commit hooks",
}


class TestContract(Contract):
    drivers = (
        *(Driver(name, pooled=True, lacks=LACKS) for name in ("sql", "sql-func", "pgxpool", "gorm")),
        *(Driver(name, lacks=LACKS) for name in ("sql-conn", "pgx", "pgxpool-conn")),
        # lib/pq prepares a statement with parameters in a trip of its own.
        Driver("pq", pooled=True, added_trips=2, lacks=LACKS),
        # This one sets binary_parameters, which saves that trip. But lib/pq hides whether a connection is in a
        # transaction, so the block asks before and after the wait.
        Driver("pq-conn", added_trips=3, lacks=LACKS),
    )

    @pytest.fixture(scope="class")
    @classmethod
    def seller(cls, program):
        with ProcessSeller(
            [program], env=os.environ | {"PGSSLMODE": "disable", "GORACE": "halt_on_error=1"}
        ) as seller:
            yield seller
