"""Create the shop's tables and the marks."""

import sqlalchemy as sa
from alembic import op

from ticketing.fencing import marks_schema

revision = "1"
down_revision = None


def upgrade() -> None:
    """Apply this migration."""
    op.create_table(
        "customers",
        sa.Column("id", sa.Integer, primary_key=True),
        sa.Column("token", sa.String, nullable=False, unique=True),
    )
    op.create_table("seats", sa.Column("id", sa.Integer, primary_key=True), sa.Column("owner_id", sa.Integer))
    op.create_table(
        "orders",
        sa.Column("id", sa.Integer, primary_key=True),
        sa.Column("seat_id", sa.Integer, nullable=False),
        sa.Column("customer_id", sa.Integer, nullable=False),
    )
    op.create_table(
        "items", sa.Column("id", sa.Integer, primary_key=True), sa.Column("stock", sa.Integer, nullable=False)
    )
    op.create_table(
        "item_orders",
        sa.Column("id", sa.Integer, primary_key=True),
        sa.Column("item_id", sa.Integer, nullable=False),
        sa.Column("customer_id", sa.Integer, nullable=False),
    )
    op.execute(marks_schema("postgresql"))
