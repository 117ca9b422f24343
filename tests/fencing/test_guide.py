"""The examples in docs/guides/fencing.md work."""

import ast
import asyncio
import re
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest
from sqlalchemy import text

from tests.fencing.shops import new_engine, open_django
from ticketing.fencing import StaleTokenError, advance_mark, create_marks
from ticketing.testing import TemporaryNode

PAGE = (Path(__file__).parents[2] / "docs/guides/fencing.md").read_text(encoding="utf-8")
PROGRAM, *SNIPPETS = re.findall(r"```python\n(.*?)```", PAGE, re.DOTALL)
POSTGRESQL, MYSQL, CONDITIONAL = re.findall(r"```sql\n(.*?)```", PAGE, re.DOTALL)


@pytest.mark.process
def test_the_first_example_rejects_the_stale_holder(tmp_path, monkeypatch):
    with TemporaryNode() as node:
        monkeypatch.setenv("TICKETING_CONFIG", str(node.config))
        output = subprocess.check_output([sys.executable, "-c", PROGRAM], cwd=tmp_path, text=True, timeout=60)
    assert output == re.search(r"```text\n(.*?)```", PAGE, re.DOTALL)[1]


def create_seats(connection):
    create_marks(connection)
    connection.execute(text("CREATE TABLE seats (id INTEGER, owner TEXT, token BIGINT)"))
    connection.execute(text("INSERT INTO seats VALUES (17, NULL, 0)"))


@pytest.mark.parametrize("source", SNIPPETS, ids=["django", "sqlalchemy", "asyncpg"])
def test_the_driver_examples_write_and_advance_the_mark(source, postgresql_url):
    engine = new_engine(postgresql_url)
    with engine.begin() as connection:
        create_seats(connection)
    names = {"ticket": SimpleNamespace(key="seat-17", token=7), "engine": engine, "dsn": str(postgresql_url)}
    with open_django(postgresql_url, autocommit=True):
        if coroutine := eval(
            compile(source, "<example>", "exec", flags=ast.PyCF_ALLOW_TOP_LEVEL_AWAIT), names
        ):
            asyncio.run(coroutine)
    with engine.connect() as connection:
        assert connection.scalar(text("SELECT owner FROM seats")) == "ben"
        assert connection.execute(text("SELECT * FROM ticketing_marks")).all() == [("seat-17", 7)]


@pytest.mark.slow
@pytest.mark.parametrize("database", ["sqlite", "postgresql", "mysql"])
def test_the_plain_sql_shares_its_marks_with_the_library(database, request):
    script = {"sqlite": POSTGRESQL.replace("GREATEST", "max"), "postgresql": POSTGRESQL, "mysql": MYSQL}[
        database
    ]
    with new_engine(request.getfixturevalue(f"{database}_url")).begin() as connection:
        create_seats(connection)
        for token, mark in ((7, 7), (7, 7), (8, 8), (7, 8)):
            values = {"key": "좌석", "token": token, "owner": str(token)}
            results = [connection.execute(text(sql), values) for sql in script.split(";")[:-1]]
            assert results[-1].scalar() == mark
            assert connection.execute(text(CONDITIONAL), values).rowcount == (token == mark)
        with pytest.raises(StaleTokenError):
            advance_mark(connection, "좌석", 7)
