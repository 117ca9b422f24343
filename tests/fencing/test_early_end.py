"""A transaction that ends inside its block fails the block, and the error says what is stored."""

# ruff: noqa: PT012 - the block under test has several statements

import pytest

from tests.fencing.shops import BusinessError
from tests.fencing.tills import TILLS, on
from ticketing import FakeTicket
from ticketing.fencing import NoTransactionError

STORED = "its writes up to then are stored"
NOT_STORED = "none of its writes is stored"
LATER_STORED = "later write is stored"


def told(error):
    return " ".join([str(error), *getattr(error, "__notes__", ())])


@on(*TILLS)
def test_the_error_agrees_with_the_database(till, broker):
    async def scenario():
        for sql, words in ("COMMIT", STORED), ("ROLLBACK", NOT_STORED):
            for kind in NoTransactionError, BusinessError:
                with pytest.raises(kind) as failure:
                    async with till.fenced(broker.lock("seat"), commit_guard=False):
                        await till.sell(1)
                        await till.execute(sql)
                        await till.sell(2)
                        if kind is BusinessError:
                            raise BusinessError
                text = told(failure.value)
                assert words in text
                assert till.sold() == [1] * (sql == "COMMIT") + [2] * (LATER_STORED in text), text
                till.outside("DELETE FROM sold")

    till.run(scenario)


@on(*TILLS)
def test_only_a_failure_after_a_commit_gets_a_note(till, broker):
    async def scenario():
        for commits in (False, True):
            with pytest.raises(Exception, match=r"(?i)unique|duplicate") as failure:
                async with till.fenced(broker.lock("seat"), commit_guard=False):
                    await till.sell(1)
                    if commits:
                        await till.execute("COMMIT")
                    await till.sell(1)
            assert ("fenced transaction" in told(failure.value), STORED in told(failure.value)) == (
                commits,
            ) * 2
        with pytest.raises(BusinessError) as failure:
            async with till.fenced(broker.lock("seat")):
                raise BusinessError
        assert not told(failure.value)

    till.run(scenario)


@on(("postgresql", "psycopg"), ("postgresql", "psycopg2"), ("postgresql", "asyncpg"))
def test_a_commit_that_has_got_past_the_guard_is_reported(till, broker):
    async def scenario():
        with pytest.raises(NoTransactionError, match=STORED):
            async with till.fenced(broker.lock("seat")):
                await till.sell(1)
                await till.execute("CLOSE ALL; COMMIT")
        assert till.sold() == [1]

    till.run(scenario)


@on(("sqlite", "sqlite3"))
def test_a_token_that_was_stored_before_proves_no_commit(till):
    async def scenario():
        async with till.fenced(FakeTicket()):
            pass
        with pytest.raises(NoTransactionError, match="If your code committed it"):
            async with till.fenced(FakeTicket()):
                till.connection.rollback()

    till.run(scenario)


@on(("postgresql", "pipeline"), ("postgresql", "async-pipeline"))
def test_the_bodys_error_cancels_no_statement_in_a_pipelines_queue(till, broker):
    async def scenario():
        for slow_step in range(2):
            with pytest.raises(BusinessError) as failure:
                async with till.fenced(broker.lock("seat")):
                    for step, sql in enumerate(["COMMIT", "INSERT INTO sold VALUES (1)"]):
                        await till.execute(f"SELECT pg_sleep({0.3 * (step == slow_step)})")
                        await till.execute(sql)
                    raise BusinessError
            assert STORED in told(failure.value)
            assert LATER_STORED in told(failure.value)
            assert till.sold() == [1]
            till.outside("DELETE FROM sold")

    till.run(scenario)
