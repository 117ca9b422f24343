"""A MySQL snapshot that is older than the lock must not hide the previous holder's write."""

import threading
from types import SimpleNamespace

import pytest
from sqlalchemy import NullPool, create_engine, text

from ticketing import FakeTicket
from ticketing.fencing import (
    StaleSnapshotError,
    advance_mark,
    advance_marks,
    check_mark,
    create_marks,
    fenced_transaction,
)

pytestmark = pytest.mark.slow

STOCK = text("SELECT units FROM stock")


@pytest.fixture(params=["OFF", "ON", "MySQL"], ids="snapshot isolation {}".format)
def engine(request):
    url = request.getfixturevalue("real_mysql_url" if request.param == "MySQL" else "mysql_url")
    # MySQL reads the statement as a comment.
    setting = {"init_command": f"/*M! SET SESSION innodb_snapshot_isolation = {request.param} */"}
    engine = create_engine(url, poolclass=NullPool, connect_args=setting | {"ssl_disabled": True})
    with engine.begin() as connection:
        create_marks(connection)
        connection.execute(text("CREATE TABLE stock SELECT 10 AS units"))
    return engine


def sell(connection, token, key="b"):
    advance_mark(connection, key, token)
    connection.execute(text("UPDATE stock SET units = :units"), {"units": connection.scalar(STOCK) - 1})


@pytest.mark.parametrize("fence", [advance_mark, check_mark])
@pytest.mark.parametrize("earlier_sales", [0, 1])
def test_a_snapshot_from_before_the_last_commit_is_refused(engine, earlier_sales, fence):
    with engine.connect() as first, engine.connect() as second:
        for _ in range(earlier_sales):
            sell(first, 4)
            first.commit()
        second.scalar(STOCK)
        sell(first, 5)
        first.commit()
        with pytest.raises(StaleSnapshotError, match="after taking the lock"):
            fence(second, "b", 6)
        second.rollback()
        sell(second, 6)
        assert second.scalar(STOCK) == 8 - earlier_sales


@pytest.mark.parametrize(("level", "key"), [("READ COMMITTED", "b"), ("REPEATABLE READ", "other")])
def test_a_harmless_early_read_passes_and_earlier_writes_are_kept(engine, level, key):
    with engine.connect() as first, engine.connect().execution_options(isolation_level=level) as second:
        second.scalar(STOCK)
        sell(first, 5, key)
        first.commit()
        second.execute(text("INSERT INTO stock VALUES (100)"))
        advance_mark(second, "b", 6)
        assert second.scalar(text("SELECT max(units) FROM stock")) == 100


def test_fencing_opens_no_snapshot_of_its_own(engine):
    with engine.connect() as first, engine.connect() as second:
        advance_marks(second, SimpleNamespace(keys=["x", "y"], slot=None, token=6))
        sell(first, 5)
        first.commit()
        assert second.scalar(STOCK) == 9


def test_a_commit_during_the_wait_for_a_mark_is_visible(engine):
    with engine.connect() as first, engine.connect() as second:
        sell(first, 5)
        commit = threading.Timer(0.2, first.commit)
        commit.start()
        advance_marks(second, SimpleNamespace(keys=["a", "b"], slot=None, token=6))
        commit.join()
        assert second.scalar(STOCK) == 9


def stored(connection):
    rows = connection.execute(text("SELECT * FROM ticketing_marks")).all()
    connection.rollback()
    return {key.decode(): value for key, value in rows}


@pytest.mark.parametrize("fence", [advance_mark, check_mark])
@pytest.mark.parametrize("key", ["b", "b" * 252 + "€"], ids=["short", "longest"])
def test_a_snapshot_between_two_transactions_of_one_holder_is_refused(engine, fence, key):
    with engine.connect() as first, engine.connect() as second:
        sell(first, 5, key)
        first.commit()
        second.scalar(STOCK)
        sell(first, 5, key)
        first.commit()
        with pytest.raises(StaleSnapshotError):
            fence(second, key, 6)
        second.rollback()
        second.scalar(STOCK)  # This snapshot is current.
        fence(second, key, 6)
        fence(second, key, 6)
        assert second.scalar(STOCK) == 8


def test_a_block_counts_only_if_its_ticket_can_write_again(engine, broker):
    with engine.connect() as first, engine.connect() as second:
        with fenced_transaction(broker.lock("once"), first) as ticket:
            pass
        assert stored(first) == {"once": ticket.token}
        with broker.lock("b", reentrant=True):
            for _ in range(2):
                second.rollback()
                second.scalar(STOCK)
                with fenced_transaction(broker.lock("b", reentrant=True), first):
                    pass
        assert stored(first)["b +"] == 2
        with broker.lock("b") as ticket, pytest.raises(StaleSnapshotError):
            advance_marks(second, ticket)


def test_a_second_transaction_that_commits_during_the_wait_is_visible(engine):
    with engine.connect() as first, engine.connect() as second:
        sell(first, 5)
        first.commit()
        sell(first, 5)
        commit = threading.Timer(0.2, first.commit)
        commit.start()
        advance_mark(second, "b", 6)
        commit.join()
        assert second.scalar(STOCK) == 8


@pytest.mark.parametrize("shared", [False, True])
def test_a_mark_without_a_counter_passes_and_blocks_no_neighbour(engine, shared):
    """Version 2.0 and a block with its own lock write such a mark."""
    with engine.connect() as first, engine.connect() as second:
        first.execute(text("INSERT INTO ticketing_marks VALUES ('b', 5)"))
        first.commit()
        first.scalar(STOCK)
        advance_marks(first, FakeTicket("b", token=6, shared=shared))
        second.exec_driver_sql("SET innodb_lock_wait_timeout = 1")
        advance_mark(second, "c", 7)
        first.commit()
        assert stored(first) == ({"b": 5} if shared else {"b": 6, "b +": 1})
