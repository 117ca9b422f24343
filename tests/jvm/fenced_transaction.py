"""The fenced transaction on PostgreSQL, through a connection, a pool and Spring's transaction manager."""

import contextlib
import os
import queue
import signal
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.conformance.clusters import STARTUP_S
from tests.support.cluster import Cluster
from tests.support.fenced_writes import marks, python_ticket, until_one_transaction_waits, write
from tests.support.waiting import until_sync

WAYS = ("connection", "pool", "spring")
IDLE = "autocommit=true borrowed=0"
# A commit waits while the test holds advisory lock 1, and fails for a key that is sold twice.
SCHEMA = """
CREATE TABLE sales (key text UNIQUE DEFERRABLE INITIALLY DEFERRED, token bigint);
CREATE FUNCTION gate() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_advisory_xact_lock(1); RETURN NULL; END';
CREATE CONSTRAINT TRIGGER gate AFTER INSERT ON sales INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION gate();
"""


class Seller:
    """A process of shop.Seller."""

    def __init__(self, process):
        self.process = process
        self._answers = queue.Queue()
        threading.Thread(target=self._read, daemon=True).start()

    def _read(self):
        with self.process.stdout as lines:
            for line in lines:
                if line.startswith("> "):
                    self._answers.put(line[2:].strip())

    def tell(self, command):
        print(command, file=self.process.stdin, flush=True)

    def answer(self):
        return self._answers.get(timeout=120)

    def ask(self, command):
        self.tell(command)
        return self.answer()


@contextlib.contextmanager
def selling(java, config, jdbc_url):
    command, env = [*java, "shop.Seller", jdbc_url], os.environ | {"TICKETING_CONFIG": str(config)}
    process = subprocess.Popen(command, env=env, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
    try:
        yield Seller(process)
    finally:
        process.kill()
        process.wait()
        process.stdin.close()


def sales(db):
    return dict(db.execute("SELECT key, token FROM sales").fetchall())


def until_free(broker, key):
    """The lease of 200 s outlasts this wait, so only a release passes it."""
    until_sync(lambda: not broker.inspect_sync(key).holders, f"{key} is released", STARTUP_S)


def until_queued(broker, key):
    until_sync(lambda: broker.inspect_sync(key).waiting, f"a sale waits for {key}", STARTUP_S)


class FencedTransactionChecks:
    """Each test tries all ways in one process, because starting a JVM costs more than the test."""

    @pytest.fixture
    def seller(self, java, node, db, jdbc_url):
        db.execute(SCHEMA)
        with selling(java, node.config, jdbc_url) as seller:
            yield seller

    def test_the_result_is_the_commits(self, seller, node, db):
        for way in WAYS:
            assert seller.ask(f"sell {way} {way}") == "sold"
            before = sales(db)
            assert marks(db) == before
            assert way in before
            db.execute("INSERT INTO ticketing_marks VALUES (%s, %s)", (f"stale/{way}", 2**62 - 1))
            failures = {
                way: "SQL 23505",
                "failed throw": "ArithmeticException",
                "failed swallow": "SQL 25P02",
                f"stale/{way} pause": "StaleTokenException",
            }
            for sale, error in failures.items():
                assert seller.ask(f"sell {way} {sale}") == error, (way, sale)
                until_free(node.broker(), sale.split()[0])
                assert seller.ask("state") == IDLE
            db.execute("DELETE FROM ticketing_marks WHERE key LIKE 'stale/%'")
            assert sales(db) == marks(db) == before

    def test_the_call_owns_its_transaction(self, seller, node, db):
        assert seller.ask("sell connection manual manual") == "sold"
        assert seller.ask("state") == "autocommit=false borrowed=0"
        with node.broker().lock("taken"):
            for way in ("connection", "spring"):
                assert seller.ask(f"sell {way} taken manual nested") == "INVALID_INPUT"
                assert db.execute("DELETE FROM sales WHERE key = 'outer'").rowcount == 1
        for way in ("pool", "spring"):
            with node.broker().lock(f"queued/{way}") as held:
                seller.tell(f"sell {way} {held.key}")
                until_queued(node.broker(), held.key)
                assert seller.ask("state") == IDLE
            assert seller.answer() == "sold"

    def test_a_transaction_that_begins_during_the_wait_is_left_alone(self, seller, node, db):
        with node.broker().lock("late") as held:
            seller.tell("sell connection late manual")
            until_queued(node.broker(), held.key)
            assert seller.ask("sql INSERT INTO sales VALUES ('outer', 0)") == "done"
        assert seller.answer() == "INVALID_INPUT"
        until_free(node.broker(), "late")
        assert not sales(db)
        assert seller.ask("sql COMMIT") == "done"
        assert sales(db) == {"outer": 0}

    def test_a_spring_callback_fails_a_sale_only_before_the_commit(self, seller, db):
        assert seller.ask("sell spring before fail-before-commit") == "ArithmeticException"
        assert seller.ask("sell spring after fail-after-commit") == "sold"
        assert seller.ask("state") == IDLE
        assert set(sales(db)) == {"after"}

    def test_an_interrupt_rolls_back_before_the_commit_but_not_during_it(self, seller, node, db):
        for way in WAYS:
            key = f"interrupt/{way}"
            assert seller.ask(f"sell {way} {key} pause") == "paused"
            assert {seller.ask("interrupt"), seller.answer()} == {"interrupted", "InterruptedException"}
            assert seller.ask(f"sell {way} {key} pause deaf") == "paused"
            assert seller.ask("interrupt") == "interrupted"
            assert seller.ask("go") == "InterruptedException"
            assert key not in sales(db)
            db.execute("SELECT pg_advisory_lock(1)")
            seller.tell(f"sell {way} {key}")
            until_one_transaction_waits(db)
            assert seller.ask("interrupt") == "interrupted"
            (holder,) = node.broker().inspect_sync(key).holders
            db.execute("SELECT pg_advisory_unlock(1)")
            assert seller.answer() == "sold +interrupt"
            assert sales(db)[key] == holder.token
            until_free(node.broker(), key)

    def test_a_lost_lease_fails_a_sale_only_before_the_commit(self, seller, node, db):
        for way in WAYS:
            key = f"lost/{way}"
            assert seller.ask(f"sell {way} {key} brief pause await-loss") == "paused"
            node.expire(key)
            assert seller.ask("go") == "LEASE_LOST"
            assert seller.ask(f"sell {way} {key} brief pause stoppable") == "paused"
            node.expire(key)
            assert seller.answer() == "LEASE_LOST"
            assert key not in sales(db)
            db.execute("SELECT pg_advisory_lock(1)")
            seller.tell(f"sell {way} {key}")
            until_one_transaction_waits(db)
            node.expire(key)
            db.execute("SELECT pg_advisory_unlock(1)")
            assert seller.answer() == "sold"
            assert key in sales(db)

    @pytest.mark.parametrize("option", ["idle", "patient"])
    def test_a_frozen_holder_commits_nothing(self, seller, node, db, option):
        key = f"frozen/{option}"
        assert seller.ask(f"sell connection {key} brief pause {option}") == "paused"
        with ThreadPoolExecutor(1) as threads:
            seller.process.send_signal(signal.SIGSTOP)
            try:
                successor = python_ticket(node, key, wait=STARTUP_S)
                writing = threads.submit(write, db.info.dsn, successor)
                writing.result(STARTUP_S) if option == "idle" else until_one_transaction_waits(db)
            finally:
                seller.process.send_signal(signal.SIGCONT)
                outcome = seller.ask("go")
            writing.result()
        assert outcome == "LEASE_LOST" or (option == "idle" and outcome.startswith("SQL ")), outcome
        assert (sales(db), marks(db)) == ({}, {key: successor.token})

    def test_a_broken_connection_fails_the_sale_and_frees_the_key(self, seller, node, db):
        for way in WAYS:
            assert seller.ask(f"sell {way} broken pause throw") == "paused"
            db.execute(
                "SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity"
                " WHERE datname = current_database() AND state = 'idle in transaction'"
            )
            assert seller.ask("go") == "ArithmeticException"
            until_free(node.broker(), "broken")
        assert not sales(db)

    async def test_a_sale_outlives_the_leader_and_then_the_cluster(self, java, db, jdbc_url, tmp_path):
        db.execute(SCHEMA)
        with contextlib.ExitStack() as stack:
            cluster = Cluster(tmp_path / "cluster", 3)
            stack.callback(cluster.end)
            cluster.start()
            await cluster.wait_healthy(STARTUP_S)
            seller = stack.enter_context(selling(java, cluster.folder, jdbc_url))
            assert seller.ask("sell pool first pause") == "paused"
            first = await cluster.leader()
            first.kill()
            assert seller.ask("go") == "sold"
            # This sale can only get the key after the first one's release has reached the new leader.
            assert seller.ask("sell pool first") == "SQL 23505"
            assert seller.ask("sell pool second pause") == "paused"
            (await cluster.leader()).kill()
            assert seller.ask("go") == "sold"
        assert set(sales(db)) == {"first", "second"}
