"""The block refuses what a SQLAlchemy session loaded before the lock, or rereads or keeps it as the caller chooses."""

import enum
from contextlib import nullcontext
from decimal import Decimal

import pytest
from sqlalchemy import (
    JSON,
    Column,
    Enum,
    ForeignKey,
    Integer,
    Numeric,
    Text,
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
    contains_eager,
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
    StaleSnapshotError,
    StaleTokenError,
    advance_mark,
    advance_marks,
    advance_marks_async,
    check_mark,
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
    price = Column(Numeric(8, 2))
    status = Column(Enum(enum.Enum("Status", "pending paid")))
    details = Column(JSON)


def only(name):
    marks = () if name == "sqlite" else pytest.mark.slow
    return pytest.mark.parametrize("db", [pytest.param(name, marks=marks)], indirect=True)


@pytest.fixture(
    params=["sqlite", *(pytest.param(name, marks=pytest.mark.slow) for name in ("postgresql", "mysql"))]
)
def db(request):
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


@only("sqlite")
def test_a_session_with_old_values_is_refused_before_the_lock_and_each_choice_works(db):
    with block(db, None):  # It has no objects yet.
        seat = db.get(Seat, 1)
    last_holder(db, "UPDATE seat SET buyer_id = 1")
    ticket = FakeTicket()
    with pytest.raises(ValueError, match=r"of Seat .*outdated; pass reread=True.*reread=False"):
        fenced_transaction(ticket, db).__enter__()
    assert not ticket.released
    with block(db, reread=False):
        assert seat.buyer_id is None
    with block(db, reread=True):
        assert seat.buyer_id == 1
    db.expire_all()  # A commit does this by default.
    with block(db, None):
        assert seat.buyer_id == 1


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
        seat, box = await session.get(Seat, 1), await session.get(Box, 2)
        buyer = await session.get(Buyer, 1, options=[selectinload(Buyer.seats)])
        await session.commit()
        last_holder(db, "DELETE FROM box", "DELETE FROM seat WHERE id = 2", "UPDATE seat SET buyer_id = 1")
        async with fenced_transaction_async(FakeTicket(), session, reread=True):
            assert (seat.buyer_id, buyer.seats, await session.get(Box, box.id)) == (1, [seat], None)
        assert (seat.buyer_id, buyer.seats) == (1, [seat])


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
        assert len(sent) == 2


def test_a_deleted_row_is_not_found_and_its_object_can_be_neither_read_nor_written(db):
    seat = db.get(Seat, 1)
    last_holder(db, "DELETE FROM seat WHERE id = 1")
    with pytest.raises(StaleDataError), block(db):  # noqa: PT012
        assert db.get(Seat, seat.id) is None
        with pytest.raises(ObjectDeletedError):
            _ = seat.buyer_id
        seat.buyer_id = 1


@pytest.mark.filterwarnings("ignore::sqlalchemy.exc.LegacyAPIWarning")
@pytest.mark.parametrize("legacy", [False, True])
def test_a_new_object_can_replace_a_deleted_row_that_get_did_not_find(db, legacy):
    db.add(old := Stock(hall=1, night=1, units=5))
    last_holder(db, "DELETE FROM stock")
    with block(db):
        assert (db.query(Stock).get((1, 1)) if legacy else db.get(Stock, (1, 1))) is None
        db.add(Stock(hall=1, night=1, units=old.night + 5))
    assert db.scalar(select(Stock.units)) == 6


def test_a_row_that_a_filter_hides_is_renewed(db):
    @event.listens_for(db, "do_orm_execute")
    def hide_sold_seats(call):
        if not call.is_column_load:
            call.statement = call.statement.options(with_loader_criteria(Seat, Seat.buyer_id.is_(None)))

    seat = db.get(Seat, 1)
    last_holder(db, "UPDATE seat SET buyer_id = 1")
    with block(db):
        assert (db.get(Seat, 1), seat.buyer_id) == (seat, 1)


def test_no_collection_or_json_value_stays_outdated(db):
    db.add(order := Order(details={}))
    buyer = db.get(Buyer, 1, options=[selectinload(Buyer.seats)])
    last_holder(db, "UPDATE seat SET buyer_id = 1", """UPDATE orders SET details = '{"sold": true}'""")
    with block(db):
        assert (len(buyer.seats), order.details) == (2, {"sold": True})


FIRST_SEAT = Buyer.seats.and_(Seat.id == 1)


@only("sqlite")
@pytest.mark.parametrize(
    "query",
    [
        select(Buyer).join(FIRST_SEAT).options(contains_eager(Buyer.seats)),
        select(Buyer).options(selectinload(FIRST_SEAT)),
    ],
    ids=["contains_eager", "and"],
)
def test_a_collection_that_would_lose_its_filter_is_refused_until_it_is_expired(db, query):
    last_holder(db, "UPDATE seat SET buyer_id = 1")
    buyer = db.scalars(query).unique().one()
    db.commit()
    with pytest.raises(ValueError, match=r"cannot reread Buyer\.seats"), block(db):
        pytest.fail("the body ran")
    assert len(buyer.seats) == 1
    db.expire(buyer, ["seats"])
    with block(db):
        assert "seats" in inspect(buyer).unloaded


@only("sqlite")
@pytest.mark.parametrize(
    ("options", "seats"),
    [([], 2), ([joinedload(Buyer.seats)], 2), ([joinedload(FIRST_SEAT)], 1)],
    ids=["lazy", "joined", "joined with a filter"],
)
def test_any_other_collection_is_reread_as_it_was_loaded(db, options, seats):
    last_holder(db, "UPDATE seat SET buyer_id = 1 WHERE id = 1")
    buyer = db.scalars(select(Buyer).options(*options)).unique().one()
    assert len(buyer.seats) == 1
    last_holder(db, "UPDATE seat SET buyer_id = 1")
    with block(db):
        assert len(buyer.seats) == seats


@pytest.mark.parametrize("change", ["UPDATE price SET cents = 20, version = 2", "DELETE FROM price"])
def test_an_outdated_version_fails_the_block_and_a_current_one_does_not(db, change):
    price = db.get(Price, 1)
    db.commit()
    with block(db):
        price.cents += 1
    last_holder(db, change.replace("= 2", "= 3"))
    with pytest.raises(StaleDataError, match=r"Price \(1,\)"), block(db):
        pytest.fail("the body ran")


@only("sqlite")
@pytest.mark.parametrize("units", [5, 4])
def test_an_unflushed_change_is_kept_unless_its_old_value_is_outdated(db, units):
    db.add(stock := Stock(hall=1, night=1, units=5))
    last_holder(db, f"UPDATE stock SET units = {units}")
    event.listen(db, "after_begin", lambda *_: setattr(stock, "units", stock.units - 2), once=True)
    with pytest.raises(StaleDataError) if units == 4 else nullcontext(), block(db):
        assert stock.units == 3
    assert db.scalar(select(Stock.units)) == (4 if units == 4 else 3)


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


@only("sqlite")
@pytest.mark.parametrize("changes", [{}, {"buyer_id": 1}])
def test_merging_the_object_of_a_deleted_row_fails_and_does_not_insert_it(db, changes):
    old = db.get(Seat, 1)
    last_holder(db, "DELETE FROM seat WHERE id = 1")
    with pytest.raises(StaleDataError, match=r"Seat \(1,\)"), block(db):  # noqa: PT012
        merged = db.merge(old)
        for name, value in changes.items():
            setattr(merged, name, value)
    assert db.scalar(select(Seat.id).filter_by(id=1)) is None


@only("sqlite")
@pytest.mark.parametrize("name", ["buyer_id", "buyer", "view"])
@pytest.mark.parametrize("model", [Seat, Box])
def test_an_object_that_the_session_inserted_says_that_its_row_is_deleted(db, model, name):
    db.add(old := model(id=3, buyer_id=1))
    last_holder(db, "DELETE FROM box WHERE id = 3", "DELETE FROM seat WHERE id = 3")
    with pytest.raises(StaleDataError, match=r"\(3,\)"), block(db):  # noqa: PT012
        with pytest.raises(ObjectDeletedError):
            getattr(old, name)
        db.merge(old)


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
def test_a_reread_whose_snapshot_would_stay_is_refused_and_nothing_commits_early(db, cause):
    buyer = db.get(Buyer, 1)
    db.commit()
    if cause == "a hook":
        event.listen(
            db, "after_begin", lambda *call: call[2].execute(text("UPDATE price SET cents = 0")), once=True
        )
    with (
        pytest.raises(ValueError, match="use READ COMMITTED"),
        fenced_transaction(FakeTicket(shared=cause != "a hook"), db, reread=True),
    ):
        pytest.fail(f"the body ran for {buyer}")
    assert db.scalar(select(Price.cents)) == 10


@only("sqlite")
def test_ctrl_c_during_a_refresh_stops_the_block(db):
    @event.listens_for(db, "do_orm_execute")
    def interrupt(_call):
        if seat:
            raise KeyboardInterrupt

    seat = None
    seat = db.get(Seat, 1)
    last_holder(db, "UPDATE seat SET buyer_id = 1")
    with pytest.raises(KeyboardInterrupt), block(db):
        pytest.fail(f"the body ran for {seat}")


@only("mysql")
def test_a_snapshot_between_the_reread_and_the_sale_is_refused_to_the_next_holder(db, broker):
    @event.listens_for(db.bind, "after_cursor_execute")
    def read_early(_connection, _cursor, statement, *_):
        if statement == "COMMIT AND CHAIN":
            later.scalar(select(Price.cents))

    seat = db.get(Seat, 1)
    db.commit()
    with db.bind.connect() as later:
        with fenced_transaction(broker.lock("seat"), db, reread=True):
            seat.buyer_id = 1
        with broker.lock("seat") as ticket, pytest.raises(StaleSnapshotError):
            advance_marks(later, ticket)


def test_advance_marks_gives_the_blocks_choice(db):
    if db.bind.name == "mysql":
        db.bind = db.bind.execution_options(isolation_level="READ COMMITTED")
    seat = db.get(Seat, 1)
    last_holder(db, "UPDATE seat SET buyer_id = 1")
    for fence in advance_mark, check_mark:
        with pytest.raises(ValueError, match=r"of Seat .*pass reread=True"):
            fence(db, "key", 1)
    with pytest.raises(ValueError, match=r"of Seat .*pass reread=True"):
        advance_marks(db, FakeTicket())
    with pytest.raises(ValueError, match="invalid reread"):
        advance_marks(db, FakeTicket(), reread="no")
    advance_marks(db, FakeTicket(), reread=False)
    assert seat.buyer_id is None
    advance_marks(db, FakeTicket(), reread=True)
    assert seat.buyer_id == 1
    db.rollback()
    assert db.scalar(text("SELECT count(*) FROM ticketing_marks")) == 0


@only("mysql")
def test_advance_marks_refuses_a_reread_that_would_need_a_commit(db):
    advance_marks(db, FakeTicket(), reread=True)  # Without objects, there is nothing to read.
    price = db.get(Price, 1)
    price.cents = 0
    db.flush()
    with pytest.raises(ValueError, match="use READ COMMITTED"):
        advance_marks(db, FakeTicket(), reread=True)
    db.rollback()
    assert price.cents == 10


@only("sqlite")
@pytest.mark.parametrize("merges", [False, True])
def test_the_callers_commit_refuses_a_write_to_a_row_that_the_reread_found_deleted(db, merges):
    seat = db.get(Seat, 1)
    last_holder(db, "DELETE FROM seat WHERE id = 1")
    advance_marks(db, FakeTicket(), reread=True)
    if merges:
        db.merge(seat)
    else:
        seat.buyer_id = 1
    with pytest.raises(StaleDataError):
        db.commit()
    db.rollback()
    db.add(Seat(id=3))
    db.commit()  # The checks have ended with their transaction.
    assert db.scalars(select(Seat.id).order_by(Seat.id)).all() == [2, 3]


@only("sqlite")
async def test_advance_marks_rereads_an_asyncio_session(db):
    engine = new_engine(db.bind.url, "sqlite+aiosqlite", create=create_async_engine)
    async with AsyncSession(engine, expire_on_commit=False) as session:
        seat = await session.get(Seat, 1)
        await session.commit()
        last_holder(db, "UPDATE seat SET buyer_id = 1")
        with pytest.raises(ValueError, match="pass reread=True"):
            await advance_marks_async(session, FakeTicket())
        await advance_marks_async(session, FakeTicket(), reread=True)
        assert seat.buyer_id == 1
        await session.commit()


def test_a_tickets_next_transaction_keeps_the_objects_of_its_previous_one(db):
    for _ in range(3):
        with db.begin():
            advance_mark(db, "price", 5)
            with db.begin_nested():
                price = db.get(Price, 1)
            price.cents += 1
    assert price.cents == 13
    for key, token in ("price", 6), ("seat", 5):
        with pytest.raises(ValueError, match="values of Price from before the lock"):
            advance_mark(db, key, token)
    seat = db.get(Seat, 1)
    db.commit()
    with pytest.raises(ValueError, match="values of Seat from before the lock"):
        advance_mark(db, "price", 5)
    db.expunge(seat)
    with db.bind.begin() as later:
        advance_mark(later, "price", 6)
    with pytest.raises(StaleTokenError):
        advance_mark(db, "price", 5)


@only("sqlite")
async def test_an_asyncio_session_writes_twice_with_one_ticket(db):
    engine = new_engine(db.bind.url, "sqlite+aiosqlite", create=create_async_engine)
    ticket = FakeTicket()
    async with AsyncSession(engine, expire_on_commit=False) as session:
        for _ in range(2):
            async with session.begin():
                await advance_marks_async(session, ticket)
                price = await session.get(Price, 1)
                price.cents += 1
    assert price.cents == 12


@only("sqlite")
@pytest.mark.parametrize("first", ["reader", "kept", "rollback", "close", "savepoint"])
def test_objects_are_refused_if_another_holder_can_have_written_since_the_previous_fence(db, first):
    if first == "savepoint":
        savepoint = db.begin_nested()
    fence = check_mark if first == "reader" else advance_mark
    fence(db, "price", 5, reread=False if first == "kept" else None)
    if first == "savepoint":
        savepoint.rollback()
    elif first in ("rollback", "close"):
        getattr(db, first)()
    price = db.get(Price, 1)
    db.commit()
    with pytest.raises(ValueError, match=f"values of {type(price).__name__} from before the lock"):
        advance_mark(db, "price", 5)
