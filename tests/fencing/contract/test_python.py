"""The contract for every Python driver and ORM, with a connection and with `connect`."""

import sys
from pathlib import Path

import pytest

from tests.fencing.contract import Contract, Driver, ProcessSeller
from tests.fencing.contract.runner import QuickContract
from tests.fencing.tills import POOLS, TILLS

ORMS = ("django", "sqlalchemy", "session", "engine")
FAULTS = ("cancel", "timeout", "signal", "stopped query", "ended session", "lost request", "lost answer")
WITH_FAULTS = {
    "postgresql": (
        "asyncpg-pool",
        "psycopg",
        "async-psycopg",
        "psycopg2",
        "django",
        "django-manual",
        "sqlalchemy",
        "session",
        "async-session",
        "async-session-pool",
    ),
    "mysql": ("pymysql", "django", "async-session"),
    "sqlite": ("sqlite3", "django", "session", "async-session"),
}
"""Faults take most of the time, so the other forms of the same adapters leave them out."""
LATE = "a transaction begins during the wait"


def driver(database, name):
    def has(*words):
        return any(word in name for word in words)

    blocking = not name.startswith("async")
    gaps = [
        *((fault, name not in WITH_FAULTS[database], "another form covers it") for fault in FAULTS),
        ("cancel", blocking, "blocking code cannot be cancelled"),
        ("signal", not blocking, "asyncio turns Ctrl-C into a cancellation"),
        (
            "query_timeout",
            name not in ("asyncpg-pool", "pymysql"),
            "only asyncpg and PyMySQL have such a limit",
        ),
        ("pgbouncer", not has("pool", "django", "psycopg2"), "the pools run the same adapters there"),
        *(
            (method, has("asyncpg", "psycopg2-autocommit", "=True"), "the method is missing or does nothing")
            for method in ("commit", "rollback")
        ),
        ("round trips", has("pipeline"), "a pipeline needs a sync for each look at its transaction"),
        ("outer", name in POOLS, "the block opens its own connection"),
        ("hooks", not has(*ORMS) or name == "django-manual", "it has no commit hooks"),
        ("a hook fails before the commit", has("django"), "Django has no such hook"),
        ("a hook spoils the commit", has("django"), "Django has no such hook"),
        ("a hook fails after the commit", has("sqlalchemy", "engine"), "only a session has such a hook"),
        (LATE, has("django"), "Django's connection belongs to the waiting thread"),
        (
            LATE,
            name.startswith(("psycopg2", "pymysql", "autocommit=False")),
            "released programs can rely on it",
        ),
    ]
    trips = 2 if name == "psycopg2" else 1 if has(*ORMS) else 0
    return Driver(
        name,
        database,
        name in POOLS,
        trips,
        {gap: why for gap, applies, why in gaps if applies},
        ("signal", "timeout") if blocking else (),
    )


@pytest.fixture(scope="class")
def seller():
    command = [sys.executable, "-m", "tests.fencing.contract.python_seller"]
    with ProcessSeller(command, cwd=Path(__file__).parents[3]) as seller:
        yield seller


class TestSQLite(QuickContract):
    drivers = tuple(driver(*till) for till in TILLS if till[0] == "sqlite")


class TestServers(Contract):
    drivers = (
        *(driver("postgresql", name) for name in POOLS),
        *(driver(*till) for till in TILLS if till[0] != "sqlite"),
    )
