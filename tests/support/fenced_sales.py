"""The guarantees of a fenced transaction, checked against a seller process on a real PostgreSQL server.

A library's tests subclass `FencedSaleChecks`, and provide `drivers`, `single_connections`, and the fixtures `driver`
and `seller_command`. The seller takes the driver's name as its last argument, and finds the database through the `PG*`
variables. It reads JSON lines, whose `do` is one of these:

- `sell` starts a call with `keys`, `limit` and `idle_ms`. The work inserts its fencing token into `sales`, and prints
  `working TOKEN`. When the call ends, the seller prints `committed`, or the error's HTTP status and message.
- `return`, `fail` and `panic` end the work.
- `sql` makes the work run `sql` and ignore any error. `extend` extends the ticket, which reveals a loss. `cancel`
  cancels the call. Each prints `ok`.
- `nest` tries to sell inside the seller's own transaction, which then commits a sale with token 0.
- `intrude` does the same, but that transaction begins on the call's connection during the wait for the lock. Only the
  drivers in `single_connections` get it.
"""

import contextlib
import json
import os
import signal
import subprocess

import psycopg
import pytest

from tests.support.fenced_writes import marks, python_ticket, until_one_transaction_waits
from tests.support.postgres import DATABASE, USER
from ticketing.fencing import advance_marks, create_marks
from ticketing.testing import TemporaryNode

TABLES = """
CREATE TABLE sales (token bigint UNIQUE DEFERRABLE INITIALLY DEFERRED);
CREATE FUNCTION pause() RETURNS trigger LANGUAGE plpgsql
    AS 'BEGIN PERFORM pg_advisory_xact_lock(7); RETURN NULL; END';
CREATE CONSTRAINT TRIGGER pause AFTER INSERT ON sales INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION pause();
"""
"""A commit fails for a repeated token, and waits while the test holds the advisory lock 7."""


class Seller:
    def __init__(self, process):
        self.process = process

    def tell(self, do, **arguments):
        print(json.dumps({"do": do, **arguments}), file=self.process.stdin, flush=True)

    def hear(self):
        return self.process.stdout.readline().strip()

    def ask(self, do, **arguments):
        self.tell(do, **arguments)
        return self.hear()

    def begin(self, *keys, **options):
        """Start a sale, and return its fencing token once the work has written."""
        answer = self.ask("sell", keys=keys or ["seat"], **options)
        assert answer.startswith("working "), answer
        return int(answer.split()[1])


@contextlib.contextmanager
def started(command, config, postgres):
    variables = {
        "TICKETING_CONFIG": config,
        "PGHOST": postgres.folder,
        "PGUSER": USER,
        "PGDATABASE": DATABASE,
    }
    environment = os.environ | {name: str(value) for name, value in variables.items()}
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen(command, env=environment, **pipes) as process:
        try:
            yield Seller(process)
        finally:
            process.kill()


def sales(db):
    return [token for (token,) in db.execute("SELECT token FROM sales ORDER BY token")]


def assert_ended(node, db):
    """The key is released long before its lease of 250 s ends, and no transaction stays open."""
    with node.broker() as broker, broker.lock("seat", wait=60):
        assert not db.execute(
            "SELECT FROM pg_stat_activity WHERE state LIKE 'idle in transaction%'"
        ).fetchall()


@pytest.mark.slow
class FencedSaleChecks:
    @pytest.fixture(scope="class")
    @classmethod
    def shop(cls):
        with TemporaryNode() as node:
            yield node

    @pytest.fixture
    def db(self, postgres):
        url = f"host={postgres.folder} dbname={postgres.new_database()} user={USER} options='-c lock_timeout=60s'"
        with psycopg.connect(url, autocommit=True) as connection:
            create_marks(connection)
            connection.execute(TABLES)
            yield connection

    @pytest.fixture
    def seller(self, seller_command, driver, shop, postgres, db):
        with started([*seller_command, driver], shop.config, postgres) as seller:
            yield seller
        with shop.broker() as broker:  # A test may have ended while its seller held the key.
            for holder in broker.inspect_sync("seat").holders:
                broker.release_sync("seat", holder.token)

    def test_the_call_fails_unless_the_database_commits(self, seller, shop, db):
        def assert_fails(ending, expected):
            answer = seller.ask(ending)
            assert answer.startswith(expected[:4]), answer
            assert expected[4:] in answer
            assert_ended(shop, db)
            assert (sales(db), marks(db)) == ([], {})

        for ending in ("fail", "panic"):
            seller.begin()
            assert_fails(ending, "500 sold out")

        seller.begin()
        assert seller.ask("sql", sql="INSERT INTO sales SELECT * FROM sales") == "ok"
        assert_fails("return", "500 duplicate key")

        seller.begin()
        assert seller.ask("sql", sql="SELECT 1 / 0") == "ok"
        assert_fails("return", "500 ")

        seller.begin()
        assert seller.ask("cancel") == "ok"
        assert_fails("return", "500 cancel")

        seller.begin()
        shop.expire("seat")
        assert seller.ask("extend") == "ok"
        assert_fails("return", "503 was lost")

        db.execute("INSERT INTO ticketing_marks VALUES ('seat', %s)", [2**62 - 1])
        assert seller.ask("sell", keys=["seat"]).startswith("503 ")
        assert_ended(shop, db)
        db.execute("DELETE FROM ticketing_marks")

        assert "already in a transaction" in seller.ask("nest", keys=["seat"])
        both = seller.begin("seat", "aisle")
        assert seller.ask("return") == "committed"
        permit = seller.begin("hall", limit=2)
        assert seller.ask("return") == "committed"
        assert sales(db) == [0, both, permit]
        assert marks(db) == {"seat": both, "aisle": both, "hall 0": permit}

    def test_a_transaction_that_begins_during_the_wait_is_left_alone(
        self, seller_command, shop, postgres, db
    ):
        for driver in self.single_connections:
            with started([*seller_command, driver], shop.config, postgres) as seller:
                assert "already in a transaction" in seller.ask("intrude", keys=["seat"]), driver
                assert_ended(shop, db)
            assert (sales(db), marks(db)) == ([0], {})
            db.execute("DELETE FROM sales")

    def test_a_commit_that_has_begun_outlasts_a_cancellation_and_a_lost_lease(self, seller, shop, db):
        for lost in (False, True):
            db.execute("SELECT pg_advisory_lock(7)")
            token = seller.begin()
            seller.tell("return")
            until_one_transaction_waits(db)
            assert seller.ask("cancel") == "ok"
            with shop.broker() as broker:
                assert [holder.token for holder in broker.inspect_sync("seat").holders] == [token]
            if lost:
                shop.expire("seat")
                assert seller.ask("extend") == "ok"
            db.execute("SELECT pg_advisory_unlock(7)")
            assert seller.hear() == "committed"
            assert sales(db)[-1] == token
            assert_ended(shop, db)

    def test_a_frozen_holder_neither_blocks_its_successor_nor_sells(self, seller, shop, db):
        seller.begin(idle_ms=1500)
        seller.process.send_signal(signal.SIGSTOP)
        shop.expire("seat")
        successor = python_ticket(shop, "seat")
        with db.transaction():
            advance_marks(db, successor)
        seller.process.send_signal(signal.SIGCONT)
        assert seller.ask("return").startswith("50")
        assert (sales(db), marks(db)) == ([], {"seat": successor.token})
        assert seller.process.poll() is None

    async def test_a_sale_stands_although_the_leader_is_killed(
        self, seller_command, make_cluster, postgres, db
    ):
        cluster = make_cluster(3)
        cluster.start()
        leader = await cluster.wait_healthy()
        with started([*seller_command, self.drivers[0]], cluster.folder / "client.toml", postgres) as seller:
            first = seller.begin()
            leader.kill()
            assert seller.ask("return") == "committed"
            second = seller.begin()  # The next leader has got the release.
            for node in cluster.others(leader):
                node.kill()
            assert seller.ask("return") == "committed"
        assert sales(db) == [first, second]
