"""What the contract leaves out of the default idle limit: `advance_marks`, and a block that re-enters its lock."""

import math
import sqlite3
from contextlib import closing, nullcontext

import psycopg
import pytest

from tests.fencing.tills import TILLS, on
from ticketing import FakeTicket
from ticketing.fencing import advance_marks, create_marks, fenced_transaction, fenced_transaction_async


@pytest.mark.parametrize(
    ("server", "chosen", "limit"),
    [("0", None, "30s"), ("1h", None, "30s"), ("20s", None, "20s"), ("20s", 40, "40s"), ("0", math.inf, "0")],
)
def test_advance_marks_limits_its_own_transaction_to_the_lease(postgresql_url, server, chosen, limit):
    show = "SHOW idle_in_transaction_session_timeout"
    options = f"-c idle_in_transaction_session_timeout={server}"
    with psycopg.connect(str(postgresql_url), options=options) as db:
        create_marks(db)
        advance_marks(db, FakeTicket(), idle_timeout=chosen)
        assert db.execute(show).fetchone() == (limit,)
        db.commit()
        assert db.execute(show).fetchone() == (server,)


@on(*TILLS)
def test_a_block_can_reenter_its_lock_only_for_another_database(till, broker, tmp_path):
    lock = broker.lock("seat", reentrant=True)

    async def scenario():
        with closing(sqlite3.connect(tmp_path / "other.db")) as other:
            create_marks(other)
            async with till.fenced(lock):
                await till.sell(1)
                if till.driver.startswith("async"):
                    with pytest.raises(TypeError, match="fenced_transaction_async for both"):
                        fenced_transaction(lock, other).__enter__()
                    async with till.open() as (db, _):
                        with pytest.raises(ValueError, match="same database"):
                            await fenced_transaction_async(lock, db).__aenter__()
                else:
                    with pytest.raises(ValueError, match="same database"):
                        fenced_transaction(lock, connect=till.engine.connect).__enter__()
                    with fenced_transaction(lock, connect=lambda: nullcontext(other)):
                        pass
        assert till.sold() == [1]

    till.run(scenario)
