"""The block's own statements leave the application's objects, locks and connection alone."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

import pymysql
import pytest
from sqlalchemy import JSON, Column, Integer, Text, event, select, text
from sqlalchemy.ext.mutable import MutableDict
from sqlalchemy.orm import Session, declarative_base
from sqlalchemy.orm.attributes import flag_modified
from sqlalchemy.orm.exc import StaleDataError
from sqlalchemy.pool import QueuePool

from tests.fencing.shops import BusinessError, new_engine
from tests.support.waiting import until_sync
from ticketing.fencing import check_mark, create_marks, fenced_transaction

Base = declarative_base()


class Cart(Base):
    __tablename__ = "cart"
    id = Column(Integer, primary_key=True)
    owner = Column(Text)
    plain = Column(JSON)
    tracked = Column(MutableDict.as_mutable(JSON))


@pytest.fixture
def db(request):
    engine = new_engine(request.getfixturevalue(f"{request.param}_url"), poolclass=QueuePool)
    with Session(engine, expire_on_commit=False) as session:
        Base.metadata.create_all(session.connection())
        create_marks(session)
        session.add(Cart(id=1, plain={"seats": []}, tracked={"seats": []}))
        session.commit()
        yield session
    engine.dispose()


def on(*names):
    cases = [pytest.param(name, marks=() if name == "sqlite" else pytest.mark.slow) for name in names]
    return pytest.mark.parametrize("db", cases, indirect=True)


@on("sqlite")
@pytest.mark.parametrize("column", ["plain", "tracked"])
def test_a_change_in_place_before_the_block_is_never_lost_in_silence(db, broker, column):
    def add_seat(seat, *, early, reread):
        db.refresh(cart)
        db.commit()
        if early:
            getattr(cart, column)["seats"].append(seat)
        with fenced_transaction(broker.lock("cart"), db, reread=reread):
            if not early:
                getattr(cart, column)["seats"].append(seat)
            flag_modified(cart, column)

    cart = db.get(Cart, 1)
    with pytest.raises(StaleDataError, match="make your change inside the block"):
        add_seat(1, early=True, reread=True)
    add_seat(2, early=False, reread=True)
    add_seat(3, early=True, reread=False)
    assert db.scalar(select(getattr(Cart, column))) == {"seats": [2, 3]}


@on("sqlite", "postgresql", "mysql")
def test_an_error_in_an_open_savepoint_leaves_the_session_usable(db, broker, caplog):
    with suppress(BusinessError), fenced_transaction(broker.lock("cart"), db):
        db.begin_nested()
        db.execute(text("DELETE FROM cart"))
        raise BusinessError
    with fenced_transaction(broker.lock("cart"), db):
        assert db.scalar(select(Cart.id)) == 1
    assert "rolled back" not in caplog.text


@on("postgresql")
def test_the_reread_finds_a_row_of_the_tenant_that_a_hook_sets(db, broker):
    cart = db.get(Cart, 1)
    db.connection().exec_driver_sql(
        "ALTER TABLE cart ENABLE ROW LEVEL SECURITY;"
        "CREATE POLICY tenant ON cart USING (current_setting('shop.tenant', true) = 'opera');"
        "GRANT ALL ON SCHEMA public TO PUBLIC; GRANT ALL ON cart, ticketing_marks TO PUBLIC; SET ROLE pg_monitor"
    )
    db.commit()
    event.listen(db, "after_begin", lambda *call: call[2].exec_driver_sql("SET LOCAL shop.tenant = 'opera'"))
    with fenced_transaction(broker.lock("cart"), db, reread=True):
        cart.owner = "anna"
        assert db.scalar(select(Cart.owner)) == "anna"


@on("postgresql")
def test_no_sale_rests_on_another_tenants_values(db, broker):
    tenant = text("SET LOCAL search_path = shop")
    db.execute(
        text("CREATE SCHEMA shop; CREATE TABLE shop.cart AS TABLE cart; UPDATE shop.cart SET owner = 'anna'")
    )
    db.execute(tenant)
    cart = db.get(Cart, 1, populate_existing=True)
    db.commit()
    options = {"reread": True, "table": "public.ticketing_marks"}
    with (
        pytest.raises(ValueError, match="after_begin"),
        fenced_transaction(broker.lock("cart"), db, **options),
    ):
        db.execute(tenant)
    event.listen(db, "after_begin", lambda *call: call[2].execute(tenant))
    with fenced_transaction(broker.lock("cart"), db, **options):
        assert cart.owner == "anna"


@on("postgresql")
def test_the_body_does_not_run_in_a_subtransaction(db, broker):
    cart = db.get(Cart, 1)
    db.commit()
    with fenced_transaction(broker.lock(f"cart/{cart.id}"), db, reread=True):
        assert db.scalar(text("SELECT pg_export_snapshot()"))


@pytest.mark.parametrize("shared", [False, True])
@pytest.mark.parametrize("key", ["text", "varchar(255)", 'text COLLATE "POSIX"', 'text COLLATE "C"'])
@pytest.mark.parametrize(("name", "guard"), [("17", True), ("siège", True), ("siège", False)])
def test_the_marks_index_is_used_with_any_collation(postgresql_url, broker, key, shared, name, guard):
    scans = "SELECT pg_stat_get_xact_numscans('ticketing_marks'::regclass)"
    engine = new_engine(postgresql_url)
    with engine.begin() as setup:
        setup.exec_driver_sql(
            f"CREATE TABLE ticketing_marks (key {key} PRIMARY KEY, token bigint NOT NULL);"
            "INSERT INTO ticketing_marks SELECT generate_series(1, 5000), 1; ANALYZE ticketing_marks"
        )
    with closing(engine.raw_connection()) as pooled:
        db = pooled.driver_connection
        with fenced_transaction(broker.lock(name, shared=shared), db, commit_guard=guard):
            assert db.execute(scans).fetchone() == (0,)


@on("mysql")
def test_a_reader_checks_a_new_key_again_while_another_waits_for_it(db):
    def read():
        with db.bind.begin() as other:
            other.exec_driver_sql("SET innodb_lock_wait_timeout = 5")
            check_mark(other, "cart", 2)

    waiting = text("SELECT count(*) FROM information_schema.processlist WHERE info LIKE 'INSERT%'")
    check_mark(db, "cart", 1)
    with ThreadPoolExecutor(1) as threads:
        second = threads.submit(read)
        until_sync(lambda: db.scalar(waiting), "the second reader waits")
        check_mark(db, "cart", 1)
        db.commit()
    assert second.exception() is None


@on("mysql")
@pytest.mark.parametrize("code", [1105, 1235])
def test_a_reader_needs_no_named_locks(db, code):
    @event.listens_for(db.bind, "do_execute")
    def refuse(_cursor, statement, *_):
        if "_LOCK(" in statement:
            raise pymysql.OperationalError(code, "this cluster has no named locks")

    check_mark(db, "cart", 1)
    assert db.scalar(text("SELECT token FROM ticketing_marks")) == 0
