"""The shop of the Rust guide, as copied, on PostgreSQL and a real node."""

import re
import select
import shutil
import socket
import subprocess
import threading
import tomllib
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path

import psycopg
import pytest

from tests.conformance.library import rust_library
from tests.fencing.samples.check import DECLINED, FAILED, SEAT, WROTE, check, freeze_before
from tests.fencing.samples.published import changed, sample
from tests.support import runbook
from tests.support.needs import missing
from tests.support.packages import registries, run
from tests.support.postgres import DATABASE, USER, postgres  # noqa: F401
from tests.support.relay import Relay
from tests.support.sampling import sample as sampled
from tests.support.source_tree import PROJECT
from tests.support.waiting import until_sync
from ticketing import LockTimeout
from ticketing.testing import TemporaryNode

GUIDE, SECTION = "clients/rust/README.md", "Sell a seat"
CRATE = PROJECT / "clients/rust"
MANIFEST = Path(__file__).with_name("shop") / "Cargo.toml"
KEY = "seat/17"
STATEMENTS = [
    "BEGIN",
    "SET LOCAL",
    "INSERT INTO ticketing_marks",
    "SELECT owner",
    "UPDATE seats",
    "CLOSE",
    "COMMIT",
]
MISTAKES = """
    let _ = match buyer {
        "panics" => panic!(),
        "commits" => db.execute("COMMIT").await,
        "rolls-back" => db.execute("ROLLBACK").await,
        "ignores-an-error" => db.execute("SELECT 1 / 0").await,
        "notes-the-limit" => db.execute("UPDATE seats SET owner = current_setting('idle_in_transaction_session_timeout')
            WHERE id = 17").await,
        _ => return Ok(true),
    };
"""
PATIENCE_S = 120


@pytest.fixture(scope="module")
def program(tmp_path_factory):
    """The guide's two files. Only the port differs, and some buyers' names cause a mistake after the write."""
    if not rust_library().command:  # A built driver shows that Cargo is installed and new enough.
        missing(rust_library().missing, optional=True)
    sale, main = runbook.examples(GUIDE, SECTION, "rust,ignore")
    project = tmp_path_factory.mktemp("sqlx")
    (project / "src").mkdir()
    (project / "src/sale.rs").write_text(changed(sale, "Ok(true)", MISTAKES + "Ok(true)"))
    (project / "src/main.rs").write_text("#![deny(warnings)]\n" + changed(main, ":8080", ":0"))
    (project / "Cargo.toml").write_text(changed(MANIFEST.read_text(), "../../../../clients/rust", str(CRATE)))
    shutil.copy(MANIFEST.with_suffix(".lock"), project)
    with registries():  # CI keeps the dependencies in this target directory between runs.
        run("cargo", "build", "--locked", "--target-dir", CRATE / "target", cwd=project)
    return CRATE / "target/debug/sqlx-shop"


@pytest.fixture(scope="module")
def node():
    with TemporaryNode() as node:
        yield node


@pytest.fixture
def db(postgres):  # noqa: F811
    with psycopg.connect(
        host=str(postgres.folder), dbname=postgres.new_database(), user=USER, autocommit=True
    ) as db:
        db.execute(*runbook.examples(GUIDE, SECTION, "sql"))
        yield db


def owners(db):
    return [owner for (owner,) in db.execute("SELECT owner FROM seats WHERE owner IS NOT NULL")]


def socket_of(db):
    return Path(db.info.host, ".s.PGSQL.5432")


class Shop:
    """A running copy of the program."""

    def __init__(self, program, node, database_port):
        url = f"postgres://{USER}@127.0.0.1:{database_port}/{DATABASE}"
        environment = {"TICKETING_CONFIG": str(node.config), "DATABASE_URL": url}
        self.process = subprocess.Popen([program], env=environment, stdout=subprocess.PIPE, text=True)
        self._address = self.process.stdout.readline().removeprefix("listening on ").strip()
        assert self._address, "the shop did not start"

    @contextmanager
    def request(self, buyer, seat=17):
        with closing(HTTPConnection(self._address, timeout=PATIENCE_S)) as connection:
            connection.request("POST", f"/seats/{seat}/{buyer}")
            yield connection

    def buy(self, buyer, seat=17):
        with self.request(buyer, seat) as connection:
            return connection.getresponse().status

    def close(self):
        self.process.terminate()
        try:
            self.process.communicate(timeout=PATIENCE_S)
        finally:
            self.process.kill()


class Gate:
    """Holds one statement back on its way to the database."""

    def __init__(self):
        self.statement = None
        self._reached, self._opened = threading.Event(), threading.Event()

    def before_request(self, data):
        if self.statement and self.statement.encode() in data:
            self._reached.set()
            self._opened.wait()

    def wait(self):
        assert self._reached.wait(PATIENCE_S), f"the shop did not send {self.statement}"

    def open(self):
        self._opened.set()


@pytest.fixture
def gate():
    return Gate()


@pytest.fixture
def shop(program, node, db, gate):
    with (
        closing(Relay(socket_of(db), gate.before_request)) as relay,
        closing(Shop(program, node, relay.port)) as shop,
    ):
        yield shop
        gate.open()


@pytest.fixture(scope="module")
def rival(node):
    with node.broker() as broker:
        yield broker


def assert_stays_held(rival):
    with pytest.raises(LockTimeout):
        rival.lock(KEY, wait=0.3).acquire_sync()


def disconnect(connection):
    """Return once the server has dropped the request."""
    connection.sock.shutdown(socket.SHUT_WR)
    assert connection.sock.recv(1) == b""


def test_the_guide_has_the_reference_statement_and_the_tested_dependencies():
    reference = sample("docs/reference/fencing-sql.md", "pg_advisory_xact_lock")
    statement = (
        reference[: reference.index("RETURNING token, ")].replace(":key", "$1").replace(":token", "$2")
    )
    # The idle limit differs, because the guide takes it from the lease.
    assert f"{statement}RETURNING token, set_config('idle_in_transaction_" in sample(GUIDE, "const FENCE")
    tested = tomllib.loads(MANIFEST.read_text())["dependencies"]
    for name, options in tomllib.loads(*runbook.examples(GUIDE, SECTION, "toml")).items():
        assert options.items() <= tested[name].items()


def test_a_seat_is_sold_once(shop, db):
    (console,) = runbook.examples(GUIDE, SECTION, "console")
    for seat, buyer, status in 2 * re.findall(r"/seats/(\d+)/(\w+)\n(\d+)", console):
        assert shop.buy(buyer, seat) == int(status)
    assert shop.buy("ben", 101) == 404
    assert owners(db) == ["anna"]


@pytest.mark.parametrize("statement", STATEMENTS)
def test_a_buyer_who_disconnects_holds_the_key_until_the_commit(shop, db, gate, rival, statement):
    gate.statement = statement
    with shop.request("anna") as connection:
        gate.wait()
        disconnect(connection)
    assert_stays_held(rival)
    gate.open()
    assert shop.buy("ben") == 409
    assert owners(db) == ["anna"]


def test_a_failed_statement_holds_the_key_until_the_rollback(shop, db, gate, rival):
    db.execute("ALTER TABLE seats ADD CHECK (owner <> 'anna')")
    gate.statement = "ROLLBACK"
    with shop.request("anna") as connection:
        gate.wait()
        assert_stays_held(rival)
        gate.open()
        assert connection.getresponse().status == 503
    assert shop.buy("ben") == 201


def test_a_statement_that_hangs_fails_and_frees_the_key(shop, db, rival):
    with db.transaction():
        db.execute("LOCK TABLE seats")
        assert shop.buy("anna") == 503
        with rival.lock(KEY, wait=PATIENCE_S):
            assert owners(db) == []
    assert shop.buy("ben") == 201


def test_a_sale_whose_lease_ends_during_the_commit_is_a_success(shop, db, node):
    # A slow commit is not idle, so the idle limit cannot end it while the test waits.
    db.execute("""
        CREATE FUNCTION delay() RETURNS trigger LANGUAGE plpgsql
          AS 'BEGIN PERFORM pg_advisory_xact_lock(7); RETURN NULL; END';
        CREATE CONSTRAINT TRIGGER delay AFTER UPDATE ON seats INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION delay();
        SELECT pg_advisory_lock(7)""")

    def blocked():
        return db.execute("SELECT pid FROM pg_locks WHERE NOT granted").rowcount

    with shop.request("anna") as anna:
        until_sync(lambda: blocked() == 1, "anna commits", PATIENCE_S)
        node.expire(KEY)
        with shop.request("ben") as ben:
            until_sync(lambda: blocked() == 2, "ben waits for her mark", PATIENCE_S)
            # Her next extension, after a third of the lease, tells her of the loss.
            answered, _, _ = select.select([anna.sock], [], [], 2.5)
            assert not answered
            db.execute("SELECT pg_advisory_unlock(7)")
            assert (anna.getresponse().status, ben.getresponse().status) == (201, 409)
    assert owners(db) == ["anna"]


@pytest.mark.parametrize("buyer", ["panics", "commits", "rolls-back", "ignores-an-error"])
def test_a_mistake_fails_stores_nothing_and_frees_the_seat(shop, db, buyer):
    assert shop.buy(buyer) == 503
    assert shop.buy("ben") == 201
    assert owners(db) == ["ben"]


@pytest.mark.parametrize(("server", "limit"), [("0", "5s"), ("1min", "5s"), ("4500ms", "4500ms")])
def test_the_idle_limit_is_the_lease_unless_the_server_is_stricter(db, request, server, limit):
    db.execute(f"ALTER DATABASE {db.info.dbname} SET idle_in_transaction_session_timeout = '{server}'")
    request.addfinalizer(lambda: db.execute(f"ALTER DATABASE {db.info.dbname} RESET ALL"))
    assert request.getfixturevalue("shop").buy("notes-the-limit") == 201
    assert owners(db) == [limit]


def test_a_shutdown_finishes_the_sale_of_a_buyer_who_has_left(shop, db, gate):
    gate.statement = "BEGIN"
    with shop.request("anna") as connection:
        gate.wait()
        disconnect(connection)
    shop.process.terminate()
    assert shop.buy("ben") == 503
    gate.open()
    assert shop.process.wait(PATIENCE_S) == 0
    assert owners(db) == ["anna"]


@pytest.mark.parametrize("statement", sampled(STATEMENTS, ["BEGIN", "UPDATE seats"]))
def test_a_frozen_buyer_sells_no_seat_twice(program, node, db, statement):
    def buy(name, port):
        with closing(Shop(program, node, port)) as shop:
            return {201: WROTE, 409: DECLINED, 503: FAILED}[shop.buy(name, SEAT[name])]

    anna, ben = freeze_before(statement.encode(), buy, socket=socket_of(db), expire=lambda: node.expire(KEY))
    check(anna, ben, owners(db), places=1)
    assert anna == FAILED
