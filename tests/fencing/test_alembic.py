"""Alembic creates and keeps a marks table that is declared with `marks_table`."""

import pytest
import sqlalchemy
from alembic.autogenerate import compare_metadata, produce_migrations, render_python_code
from alembic.migration import MigrationContext
from alembic.operations import Operations
from sqlalchemy import MetaData, NullPool, create_engine

from ticketing.fencing import StaleTokenError, advance_mark, create_marks
from ticketing.fencing.models import marks_table


@pytest.fixture(
    params=["sqlite", *(pytest.param(name, marks=pytest.mark.slow) for name in ("postgresql", "mysql"))]
)
def db(request):
    url = request.getfixturevalue(f"{request.param}_url")
    with create_engine(url, poolclass=NullPool).connect() as connection:
        yield connection


def test_an_existing_table_is_left_alone(db):
    create_marks(db)
    context, models = MigrationContext.configure(db), MetaData()
    assert [change[0] for change in compare_metadata(context, models)] == ["remove_table"]
    marks_table(models)
    assert compare_metadata(context, models) == []


def test_a_generated_migration_creates_a_table_that_compares_keys_as_bytes(db):
    context, models = MigrationContext.configure(db), MetaData()
    marks_table(models)
    upgrade = render_python_code(produce_migrations(context, models).upgrade_ops)
    exec(f"if True:\n    {upgrade}", {"op": Operations(context), "sa": sqlalchemy})
    assert compare_metadata(context, models) == []
    advance_mark(db, "seat", 2**50)
    advance_mark(db, "SEAT", 1)
    with pytest.raises(StaleTokenError):
        advance_mark(db, "seat", 1)


def test_the_table_has_the_name_that_the_block_uses():
    models = MetaData(schema="tenant")
    assert marks_table(models).fullname == "ticketing_marks"
    assert marks_table(models, "shop.marks").fullname == "shop.marks"
    assert marks_table(models) is marks_table(models)
    with pytest.raises(ValueError, match="invalid table name"):
        marks_table(models, "two words")
