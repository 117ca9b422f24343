"""The manual's query ends the frozen transactions that PostgreSQL's idle limit misses, and no others."""

from contextlib import ExitStack, closing

import psycopg
import pytest

from tests.fencing.samples.published import changed, sample
from tests.support.waiting import until_sync
from ticketing import FakeTicket
from ticketing.fencing import advance_marks, create_marks

pytestmark = pytest.mark.slow

QUERY = sample("docs/reference/fenced-block.md", "pg_terminate_backend")
GAPS = {
    "executemany": lambda db: db.cursor().executemany("INSERT INTO sold VALUES (%s)", [[1], [2]]),
    "copy": lambda db: db.pgconn.exec_(b"COPY sold FROM STDIN"),
    "large result": lambda db: db.pgconn.send_query(b"SELECT repeat('x', 20000000)"),
}


@pytest.mark.parametrize("shared", [False, True])
@pytest.mark.parametrize("gap", GAPS)
def test_the_query_ends_only_a_silent_holder(postgresql_url, gap, shared):
    with ExitStack() as stack:
        holder, backup, operator = (
            stack.enter_context(closing(psycopg.connect(str(postgresql_url)))) for _ in range(3)
        )
        create_marks(operator)
        operator.execute("CREATE TABLE sold (seat int)")
        operator.commit()
        operator.autocommit = True
        backup.execute("SELECT * FROM ticketing_marks")
        advance_marks(holder, FakeTicket(shared=shared))
        GAPS[gap](holder)
        assert operator.execute(QUERY).fetchall() == []
        impatient = changed(QUERY, "30 seconds", "0 seconds")
        until_sync(lambda: operator.execute(impatient).fetchall(), "the query finds the holder")
        with operator.transaction():
            operator.execute("SET LOCAL lock_timeout = '30s'")
            advance_marks(operator, FakeTicket(token=2))
        assert backup.execute("SELECT count(*) FROM sold").fetchone() == (0,)
