"""`advance_marks` on key sets and semaphore permits."""

import asyncio
import random
from contextlib import suppress
from types import SimpleNamespace

import pytest

from tests.fencing.shops import open_asyncpg, open_sqlite
from ticketing.fencing import (
    StaleTokenError,
    advance_marks,
    advance_marks_async,
    create_marks,
    create_marks_async,
)


def ticket(token, *keys, slot=None):
    return SimpleNamespace(token=token, keys=keys, slot=slot, slots=[] if slot is None else [slot])


@pytest.fixture
def db(sqlite_url):
    with open_sqlite(sqlite_url, autocommit=False) as (connection, _):
        create_marks(connection)
        yield connection


def marks(db):
    return dict(db.execute("SELECT key, token FROM ticketing_marks"))


def test_one_stale_key_rejects_the_whole_set(db):
    with db:
        advance_marks(db, ticket(5, "c", "a", "b"))
        advance_marks(db, ticket(7, "b"))
    with pytest.raises(StaleTokenError) as refused, db:
        advance_marks(db, ticket(6, "c", "a", "b"))
    assert refused.value.key == "b"
    assert marks(db) == {"a": 5, "b": 7, "c": 5}


def test_each_slot_has_its_own_mark(db):
    advance_marks(db, ticket(7, "pool", slot=0))
    advance_marks(db, ticket(6, "pool", slot=1))
    with pytest.raises(StaleTokenError):
        advance_marks(db, ticket(5, "pool", slot=0))
    assert marks(db) == {"pool 0": 7, "pool 1": 6}


@pytest.mark.parametrize("more", [{}, {"slots": []}, {"slots": [1, 5]}, {"slots": 3}])
def test_a_copy_of_a_permit_that_may_lack_slots_is_refused(db, more):
    with pytest.raises(ValueError, match=r"copy ticket\.slots too"):
        advance_marks(db, SimpleNamespace(token=7, keys=["pool"], slot=0, **more))
    assert marks(db) == {}


def test_a_reader_leaves_the_mark(db):
    advance_marks(db, ticket(5, "a"))
    advance_marks(db, SimpleNamespace(token=7, keys=["a"], slot=None, shared=True))
    assert marks(db) == {"a": 5}


async def test_sets_in_any_order_do_not_deadlock(postgresql_url):
    keys = [f"seat/{number}" for number in range(16)]
    connected = asyncio.Barrier(6)

    async def write(token):
        with suppress(StaleTokenError):
            async with open_asyncpg(postgresql_url, autocommit=False) as (connection, _):
                await connected.wait()
                await advance_marks_async(connection, ticket(token, *random.Random(token).sample(keys, 16)))

    async with open_asyncpg(postgresql_url, autocommit=True) as (connection, _):
        await create_marks_async(connection)
        await asyncio.gather(*map(write, range(1, 7)))
        assert dict(await connection.fetch("SELECT * FROM ticketing_marks")) == dict.fromkeys(keys, 6)
