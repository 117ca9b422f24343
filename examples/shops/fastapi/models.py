"""The shop's tables. They have no constraint against a second sale, so that the tests depend on the lock alone."""

from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

from ticketing.fencing import marks_table


class Base(DeclarativeBase):
    """Alembic compares the database with these models."""


marks_table(Base.metadata)


class Customer(Base):
    """A customer logs in with a token."""

    __tablename__ = "customers"
    id: Mapped[int] = mapped_column(primary_key=True)
    token: Mapped[str] = mapped_column(unique=True)


class Seat(Base):
    """A seat is free until it has an owner."""

    __tablename__ = "seats"
    id: Mapped[int] = mapped_column(primary_key=True)
    owner_id: Mapped[int | None]


class Order(Base):
    """The record of one sale."""

    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)
    seat_id: Mapped[int]
    customer_id: Mapped[int]


class Item(Base):
    """Unnumbered tickets of one kind."""

    __tablename__ = "items"
    id: Mapped[int] = mapped_column(primary_key=True)
    stock: Mapped[int]


class ItemOrder(Base):
    """The record of one sold ticket of an item."""

    __tablename__ = "item_orders"
    id: Mapped[int] = mapped_column(primary_key=True)
    item_id: Mapped[int]
    customer_id: Mapped[int]
