"""The block renews what a SQLAlchemy session loaded before the lock, or warns that it cannot."""

import enum
import uuid
from datetime import UTC, datetime
from decimal import Decimal

import pytest
from sqlalchemy import (
    JSON,
    Column,
    DateTime,
    Enum,
    ForeignKey,
    Integer,
    Numeric,
    Text,
    Uuid,
    event,
    inspect,
    literal,
    select,
    text,
)
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.ext.mutable import MutableDict
from sqlalchemy.orm import (
    Session,
    declarative_base,
    deferred,
    joinedload,
    query_expression,
    relationship,
    selectinload,
    with_expression,
    with_loader_criteria,
)
from sqlalchemy.orm.exc import ObjectDeletedError, StaleDataError

from tests.fencing.shops import new_engine
from ticketing import FakeTicket
from ticketing.fencing import (
    StaleTokenError,
    advance_mark,
    create_marks,
    fenced_transaction,
    fenced_transaction_async,
)
from ticketing.fencing.adapters import _loaded_objects

Base = declarative_base()


class Buyer(Base):
    __tablename__ = "buyer"
    id = Column(Integer, primary_key=True)
    seats = relationship("Seat", back_populates="buyer")


class Seat(Base):
    __tablename__ = "seat"
    id = Column(Integer, primary_key=True)
    kind = Column(Text)
    buyer_id = Column(ForeignKey("buyer.id"))
    buyer = relationship(Buyer, back_populates="seats")
    extras = Column(MutableDict.as_mutable(JSON))
    view = deferred(Column(Text))
    rank = query_expression()
    __mapper_args__ = {"polymorphic_on": kind, "polymorphic_identity": "seat"}  # noqa: RUF012


class Box(Seat):
    __tablename__ = "box"
    id = Column(ForeignKey("seat.id"), primary_key=True)
    chairs = Column(Integer)
    __mapper_args__ = {"polymorphic_identity": "box"}  # noqa: RUF012


class Stock(Base):
    __tablename__ = "stock"
    hall = Column(Integer, primary_key=True)
    night = Column(Integer, primary_key=True)
    units = Column(Integer)


class Price(Base):
    __tablename__ = "price"
    id = Column(Integer, primary_key=True)
    cents = Column(Integer)
    version = Column(Integer)
    __mapper_args__ = {"version_id_col": version}  # noqa: RUF012


class Order(Base):
    __tablename__ = "orders"
    id = Column(Integer, primary_key=True)
    expires = Column(DateTime)
    price = Column(Numeric(8, 2))
    status = Column(Enum(enum.Enum("Status", "pending paid")))
    cart = Column(Text().with_variant(Uuid, "postgresql"))


def only(name):
    marks = () if name == "sqlite" else pytest.mark.slow
    return pytest.mark.parametrize("db", [pytest.param(name, marks=marks)], indirect=True)


@pytest.fixture(
    params=["sqlite", *(pytest.param(name, marks=pytest.mark.slow) for name in ("postgresql", "mysql"))]
)
def db(request, monkeypatch):
    monkeypatch.setattr(_loaded_objects, "_warned", set())
    with Session(
        new_engine(request.getfixturevalue(f"{request.param}_url")), expire_on_commit=False
    ) as session:
        Base.metadata.create_all(session.connection())
        create_marks(session)
        session.add_all([Buyer(id=1), Seat(id=1), Box(id=2, chairs=4), Price(id=1, cents=10)])
        session.commit()
        session.expunge_all()
        yield session


def last_holder(db, *statements):
    db.commit()
    with db.bind.begin() as connection:
        for statement in statements:
            connection.exec_driver_sql(statement)


def block(db, reread=True):
    return fenced_transaction(FakeTicket(), db, reread=reread)


def test_loaded_columns_and_references_are_renewed_and_the_rest_is_kept(db, caplog):
    seat = db.get(Seat, 1, options=[joinedload(Seat.buyer), with_expression(Seat.rank, literal(7))])
    box = db.get(Box, 2)
    last_holder(db, """UPDATE seat SET buyer_id = 1, extras = '{"tea": 1}'""", "UPDATE box SET chairs = 3")
    with block(db):
        assert inspect(seat).unloaded == {"view"}
        assert (seat.buyer_id, seat.buyer.id, seat.rank, box.chairs) == (1, 1, 7, 3)
        assert not db.dirty
        seat.extras["tea"] += 1
    assert db.scalar(select(Seat.extras).filter_by(id=1)) == {"tea": 2}
    assert not caplog.text


async def test_asyncio_code_reads_the_new_value_without_a_query(db):
    drivers = {"sqlite": "sqlite+aiosqlite", "postgresql": "postgresql+asyncpg", "mysql": "mysql+aiomysql"}
    engine = new_engine(db.bind.url, drivers[db.bind.name], create=create_async_engine)
    async with AsyncSession(engine, expire_on_commit=False) as session:
        seat = await session.get(Seat, 1)
        await session.commit()
        last_holder(db, "UPDATE seat SET buyer_id = 1")
        async with fenced_transaction_async(FakeTicket(), session):
            assert seat.buyer_id == 1


def test_every_object_of_every_batch_is_renewed(db, monkeypatch):
    monkeypatch.setattr(_loaded_objects, "_BATCH", 2)
    db.add_all(stock := [Stock(hall=1, night=night, units=5) for night in range(5)])
    last_holder(db, "UPDATE stock SET units = 4")
    with block(db):
        assert [each.units for each in stock] == [4] * 5


def test_a_batch_costs_one_query_and_an_expired_object_none(db):
    db.add_all(stock := [Stock(hall=1, night=night, units=5) for night in range(501)])
    last_holder(db, "UPDATE stock SET units = 4 WHERE night = 500")
    sent = []
    event.listen(db, "do_orm_execute", sent.append)
    with block(db):
        assert [each.units for each in stock] == [5] * 500 + [4]
    db.expire_all()
    with block(db):
        assert sorted(each.is_column_load for each in sent) == [False, False, True]


def test_a_deleted_row_is_not_found_and_a_write_to_it_fails(db):
    seat = db.get(Seat, 1)
    last_holder(db, "DELETE FROM seat WHERE id = 1")
    with block(db):
        assert db.get(Seat, 1) is None
        assert (seat.kind, seat.buyer) == ("seat", None)
    with pytest.raises(StaleDataError), block(db):
        seat.buyer_id = 1


@pytest.mark.parametrize(
    "expire",
    [
        lambda db, _: db.expire_all(),
        lambda db, seat: db.expire(seat),
        lambda db, seat: db.expire(seat, attribute_names=["buyer_id"]),
    ],
    ids=["session", "object", "attribute"],
)
def test_a_deleted_row_that_the_body_expires_has_no_old_value(db, expire):
    seat, buyer = db.get(Seat, 1), db.get(Buyer, 1)
    last_holder(db, "DELETE FROM seat WHERE id = 1")
    with block(db):
        db.expire(buyer)
        assert db.get(Seat, 1) is None
        expire(db, seat)
        with pytest.raises(ObjectDeletedError):
            _ = seat.buyer_id
        assert db.get(Seat, 1) is None
    assert db.expire.__func__ is Session.expire


@pytest.mark.parametrize(
    "reload",
    [
        lambda db, seat: db.refresh(seat),
        lambda db, _: db.get(Seat, 1),
        lambda db, _: db.get(Seat, 1, populate_existing=True),
    ],
    ids=["refresh", "get", "populate_existing"],
)
def test_a_deleted_row_that_the_body_inserts_again_keeps_its_object(db, reload):
    seat = db.get(Seat, 1)
    last_holder(db, "CREATE TABLE sold AS SELECT * FROM seat WHERE id = 1")
    last_holder(db, "UPDATE sold SET buyer_id = 1")
    last_holder(db, "DELETE FROM seat WHERE id = 1")
    with block(db):
        db.execute(text("INSERT INTO seat SELECT * FROM sold"))
        reload(db, seat)
        assert seat.buyer_id == 1
        seat.buyer_id = None
        assert db.get(Seat, 1) is seat
        assert db.scalars(select(Seat.buyer_id).filter_by(id=1)).all() == [None]


def test_merging_the_object_of_a_deleted_row_does_not_insert_it(db):
    seat = db.get(Seat, 1)
    last_holder(db, "DELETE FROM seat WHERE id = 1")
    with block(db):
        assert db.merge(seat) is seat
    assert db.scalar(select(Seat.id).filter_by(id=1)) is None


@pytest.mark.filterwarnings("ignore::sqlalchemy.exc.LegacyAPIWarning")
@pytest.mark.parametrize("legacy", [False, True])
def test_a_new_object_can_replace_a_deleted_row_that_get_did_not_find(db, legacy):
    db.add(old := Stock(hall=1, night=1, units=5))
    last_holder(db, "DELETE FROM stock")
    with block(db):
        assert (db.query(Stock).get((1, 1)) if legacy else db.get(Stock, (1, 1))) is None
        db.add(Stock(hall=1, night=1, units=old.units + 1))
    assert db.scalar(select(Stock.units)) == 6


def test_a_deleted_row_that_the_body_expunges_stays_out_of_the_session(db):
    seat = db.get(Seat, 1)
    last_holder(db, "DELETE FROM seat WHERE id = 1")
    with block(db):
        assert db.get(Seat, 1) is None
        db.expunge_all()
    assert inspect(seat).detached
    assert db.get(Seat, 1) is None


def test_a_row_that_a_filter_hides_is_renewed(db):
    @event.listens_for(db, "do_orm_execute")
    def hide_sold_seats(call):
        if not call.is_column_load:
            call.statement = call.statement.options(with_loader_criteria(Seat, Seat.buyer_id.is_(None)))

    seat = db.get(Seat, 1)
    last_holder(db, "UPDATE seat SET buyer_id = 1")
    with block(db):
        assert (db.get(Seat, 1), seat.buyer_id) == (seat, 1)


def test_a_collection_gets_one_warning_whose_cure_works(db, caplog):
    buyer = db.get(Buyer, 1, options=[selectinload(Buyer.seats)])
    last_holder(db, "UPDATE seat SET buyer_id = 1")
    with block(db):
        assert buyer.seats == []
    with block(db):
        db.refresh(buyer, ["seats"])
        assert len(buyer.seats) == 2
    (warning,) = caplog.messages
    assert warning.startswith("Buyer.seats was loaded before the lock")
    assert "session.refresh" in warning


def test_a_versioned_object_keeps_its_check(db, caplog):
    price = db.get(Price, 1)
    last_holder(db, "UPDATE price SET cents = 20, version = 2")
    with pytest.raises(StaleDataError), block(db):
        price.cents += 1
    assert "Price.cents was loaded before the lock" in caplog.text


def test_an_object_that_cannot_be_reread_does_not_fail_the_sale(db, caplog):
    price = db.get(Price, 1)
    last_holder(db, "DROP TABLE price")
    with block(db):
        db.add(Buyer(id=price.cents))
    assert db.scalar(text("SELECT max(id) FROM buyer")) == 10
    assert "Price was loaded before the lock" in caplog.text


@only("sqlite")
@pytest.mark.parametrize(("reread", "units", "warnings"), [(None, 4, 2), (True, 4, 0), (False, 5, 0)])
def test_the_caller_chooses_the_reread_or_is_warned_once(db, caplog, reread, units, warnings):
    db.add_all(stock := [Stock(hall=1, night=night, units=5) for night in range(200)])
    last_holder(db, "UPDATE stock SET units = 4 WHERE night < 2")
    sent = []
    event.listen(db, "do_orm_execute", sent.append)
    for _ in range(2):
        with block(db, reread):
            assert stock[0].units == units
    assert (len(caplog.messages), bool(sent)) == (warnings, reread is not False)
    for text_, subject in zip(caplog.messages, ["all 200 objects", "replaced Stock.units"], strict=False):
        assert all(part in text_ for part in (subject, "reread=True", "reread=False"))


def test_a_value_in_another_form_is_not_a_change(db, caplog):
    values = {"expires": datetime.now(UTC), "price": 19.99, "status": "pending", "cart": str(uuid.uuid4())}
    if db.bind.name == "postgresql":
        db.execute(text("SET TIME ZONE 'UTC'"))
    db.add(order := Order(**values))
    db.commit()
    with block(db, None):
        assert {name: getattr(order, name) for name in values} == values
    kept = [name for name in values if name != "cart" or db.bind.name == "postgresql"]
    assert len(caplog.messages) == len(kept)
    assert all(f"kept your value of Order.{name}," in caplog.text for name in kept)
    cart = uuid.uuid4()
    last_holder(
        db,
        f"UPDATE orders SET expires = '2001-01-01 00:00:00', price = 19.98, status = 'paid', cart = '{cart}'",
    )
    with block(db, None):
        assert (order.expires.year, order.price, order.status.name) == (2001, Decimal("19.98"), "paid")
        assert str(order.cart) == str(cart)


def test_a_chosen_reread_gives_each_value_the_databases_form(db, caplog):
    db.add(order := Order(price=19.99, status="pending"))
    db.commit()
    with block(db, reread=True):
        assert (order.price, order.status.name) == (Decimal("19.99"), "pending")
    assert not caplog.text


@only("sqlite")
@pytest.mark.parametrize(
    "merge",
    [
        lambda db: db.merge(Seat(id=1, buyer_id=1)),
        lambda db: db.merge(Buyer(id=1, seats=[Seat(id=1)])),
        lambda db: db.merge_all(iter([Seat(id=1, buyer_id=1)])),
    ],
    ids=["object", "cascade", "all"],
)
def test_merging_a_new_object_replaces_a_deleted_row(db, merge):
    old = db.get(Seat, 1)
    last_holder(db, "DELETE FROM seat WHERE id = 1")
    with block(db):
        merge(db)
    assert db.scalar(select(Seat.buyer_id).filter_by(id=old.id)) == 1


@only("mysql")
def test_the_reread_leaves_no_snapshot_for_the_body(db):
    buyer = db.get(Buyer, 1)
    db.commit()
    with block(db):
        with db.bind.begin() as other:
            other.exec_driver_sql("UPDATE price SET cents = 20")
        assert (buyer.id, db.scalar(select(Price.cents))) == (1, 20)


@only("mysql")
def test_a_later_holder_between_the_reread_and_the_sale_stops_the_body(db):
    @event.listens_for(db.bind, "after_cursor_execute")
    def overtake(_connection, _cursor, statement, *_):
        if statement == "COMMIT AND CHAIN":
            with db.bind.begin() as other:
                advance_mark(other, "key", 99)

    buyer = db.get(Buyer, 1)
    db.commit()
    with pytest.raises(StaleTokenError), block(db):
        pytest.fail(f"the body ran for {buyer}")


@only("mysql")
@pytest.mark.parametrize("cause", ["a shared lock", "a hook"])
def test_a_snapshot_that_must_stay_gets_a_warning_and_nothing_commits_early(db, caplog, cause):
    buyer = db.get(Buyer, 1)
    db.commit()
    if cause == "a hook":
        event.listen(
            db, "after_begin", lambda *call: call[2].execute(text("UPDATE price SET cents = 0")), once=True
        )
    with (
        pytest.raises(LookupError),
        fenced_transaction(FakeTicket(shared=cause != "a hook"), db, reread=True),
    ):
        raise LookupError(buyer)
    (warning,) = caplog.messages
    assert cause in warning
    assert db.scalar(select(Price.cents)) == 10


@only("sqlite")
def test_a_write_to_a_deleted_rows_object_is_not_dropped_once_its_key_is_taken(db):
    db.add(old := Stock(hall=1, night=1, units=5))
    last_holder(db, "DELETE FROM stock")
    with block(db):
        assert db.get(Stock, (1, 1)) is None
        db.add(new := Stock(hall=1, night=1, units=6))
        db.flush()
        old.units = new.units + 1
    assert db.scalar(select(Stock.units)) == 7


@only("sqlite")
def test_an_object_of_another_engine_gets_a_warning(db, caplog):
    db.bind_mapper(Seat, new_engine(db.bind.url))
    seat = db.get(Seat, 1)
    last_holder(db, "UPDATE seat SET buyer_id = 1")
    with block(db):
        assert seat.buyer_id is None
    assert "it belongs to another engine" in caplog.text


@only("sqlite")
def test_ctrl_c_during_a_refresh_stops_the_block(db):
    @event.listens_for(db, "do_orm_execute")
    def interrupt(call):
        if call.is_column_load:
            raise KeyboardInterrupt

    seat = db.get(Seat, 1)
    last_holder(db, "UPDATE seat SET buyer_id = 1")
    with pytest.raises(KeyboardInterrupt), block(db):
        pytest.fail(f"the body ran for {seat}")
