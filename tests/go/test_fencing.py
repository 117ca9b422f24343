"""Go and Python holders fence each other out of one PostgreSQL table, with `database/sql`, pgx and GORM."""

import json
import os
import subprocess
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from tests.conformance.vectors import MARKS
from tests.go.toolchain import PROJECT, run_with_go
from tests.support.fenced_sales import FencedSaleChecks
from tests.support.fenced_writes import marks, python_ticket, until_one_transaction_waits, write
from tests.support.postgres import (
    USER,
    postgres,  # noqa: F401 (a fixture)
)
from ticketing.fencing import StaleTokenError, advance_marks, create_marks, marks_schema
from ticketing.testing import TemporaryNode

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def program(tmp_path_factory):
    path = tmp_path_factory.mktemp("go") / "holder"
    # With -race, the build reuses the packages that `make test-go` has compiled.
    run_with_go(["go", "build", "-race", "-o", path], PROJECT / "tests/go/holder")
    return path


@pytest.fixture(scope="module")
def node():
    with TemporaryNode() as node:
        yield node


@pytest.fixture
def url(postgres):  # noqa: F811
    return f"host={postgres.folder} dbname={postgres.new_database()} user={USER}"


@pytest.fixture
def db(url):
    with psycopg.connect(url, autocommit=True) as connection:
        create_marks(connection)
        yield connection


@pytest.fixture(params=["sql", "pgx", "gorm"])
def key(request):
    return f"{request.param}/{request.node.originalname}"


@pytest.fixture
def go(program, node, url, db, key):
    """A function that gives the Go holder a command and returns its answer."""
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    environment = os.environ | {"TICKETING_CONFIG": str(node.config)}
    with subprocess.Popen([program, key.partition("/")[0], url], env=environment, **pipes) as process:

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


def test_only_a_transaction_is_fenced_and_a_database_error_is_returned(go, db, key):
    go("lock", keys=[key])
    assert "not an open transaction" in go("without a transaction")
    assert "does not exist" in go("begin", table="missing")
    assert marks(db) == {}


def test_a_stale_go_set_changes_no_mark(go, node, url, db, key):
    go("lock", keys=[f"{key}/b", f"{key}/a"])
    node.expire(f"{key}/b")
    successor = python_ticket(node, f"{key}/b")
    write(url, successor)
    assert go("begin") == f"stale {key}/b {successor.token}"
    assert marks(db) == {f"{key}/b": successor.token}


def test_a_stale_python_permit_is_rejected_and_a_go_permit_writes_twice(go, node, url, db, key):
    stale = node.broker().semaphore(key, 1).acquire_sync()
    stale.release_sync()
    token = int(go("lock", keys=[key], limit=1))
    assert [go("begin"), go("commit"), go("begin"), go("commit")] == ["ok"] * 4
    with pytest.raises(StaleTokenError):
        write(url, stale)
    assert marks(db) == {f"{key} 0": token}


def test_a_go_reader_blocks_a_python_writer_and_is_stale_afterwards(go, node, url, db, key):
    first = python_ticket(node, key, shared=True)
    token = int(go("lock", keys=[key], shared=True))
    # The first reader inserts the row and rolls back, so only the advisory lock protects the second.
    with psycopg.connect(url) as connection:
        advance_marks(connection, first)
        assert go("begin") == "ok"
        connection.rollback()
    for each in (first.token, token):
        assert node.broker().release_sync(key, each)
    writer = python_ticket(node, key)
    with ThreadPoolExecutor(1) as threads:
        writing = threads.submit(write, url, writer)
        try:
            until_one_transaction_waits(db)
        finally:
            assert go("commit") == "ok"
        writing.result()
    assert go("begin") == f"stale {key} {writer.token}"


def test_a_python_reader_blocks_a_go_writer(go, node, url, db, key):
    readers = [python_ticket(node, key, shared=True) for _ in range(2)]
    with ThreadPoolExecutor(1) as threads, psycopg.connect(url) as first, psycopg.connect(url) as second:
        for connection, reader in zip((first, second), readers, strict=True):
            advance_marks(connection, reader)
            assert node.broker().release_sync(key, reader.token)
        first.rollback()
        go("lock", keys=[key])
        writing = threads.submit(go, "begin")
        until_one_transaction_waits(db)
    assert writing.result() == "ok"


def test_the_idle_timeout_ends_a_frozen_go_transaction(go, node, url, key):
    go("lock", keys=[key])
    assert go("begin", idle_ms=2000) == "ok"
    node.expire(key)
    write(f"{url} options='-c lock_timeout=60s'", python_ticket(node, key))
    assert go("commit").startswith("error")


def test_another_table_has_the_same_schema(go, db, key):
    assert go("schema", table="shop.marks") == marks_schema("postgresql", "shop.marks")
    db.execute("CREATE SCHEMA shop")
    db.execute(go("schema", table="shop.marks"))
    token = int(go("lock", keys=[key]))
    assert [go("begin", table="shop.marks"), go("commit")] == ["ok", "ok"]
    assert (marks(db, "shop.marks"), marks(db)) == ({key: token}, {})


class TestTransaction(FencedSaleChecks):
    drivers = ("sql", "sql-conn", "sql-func", "pgx", "pgxpool", "gorm")
    single_connections = ("sql-conn", "pgx")

    @pytest.fixture(params=drivers)
    def driver(self, request):
        return request.param

    @pytest.fixture
    def seller_command(self, program):
        return [program, "sell"]
