"""The contract for every Python driver and ORM, with a connection and with `connect`."""

import sys
from pathlib import Path

import pytest

from tests.fencing import tills
from tests.fencing.contract import Contract, Driver, ProcessSeller
from tests.fencing.contract.python_drivers import FURTHER, MYSQLCLIENT, POOLS
from tests.fencing.contract.runner import QuickContract
from tests.fencing.contract.scenarios import INNODB
from tests.support.needs import need_mysqlclient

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
        *FURTHER["postgresql"],
    ),
    "mariadb": ("pymysql", "django", "async-session"),
    "mysql": ("pymysql", "async-session", "engine-mysqlclient-pool", *MYSQLCLIENT, *FURTHER["mysql"]),
    "sqlite": ("sqlite3", "django", "session", "async-session"),
}
"""Faults take most of the time, so the other forms of the same adapters leave them out."""
WHOLE_IN_CI = {
    "postgresql": (
        "asyncpg-pool",
        "psycopg",
        "async-psycopg",
        "psycopg2",
        "django",
        "session",
        "async-session",
    ),
    "mariadb": WITH_FAULTS["mariadb"],
}
"""One form of each driver and ORM. CI runs the short contract for their other forms."""
TRIPS_ON_MYSQL = {
    "django-manual": 7,  # The block asks for an open transaction before and after its wait.
    "pymysql": 6,
    "mysqlclient": 6,
    "mysqlclient-autocommit": 6,
    "sqlalchemy-connector": 14,  # It pings the server for each new cursor.
}
"""With an idle limit, where the count is not 5."""
KEEP_SETTINGS_AFTER_A_PING = (
    "pymysql",
    "pymysql-autocommit",
    "django",
    "django-manual",
    "mysqlclient-autocommit",
)
LATE = "a transaction begins during the wait"


def added_trips(database, name, commit_guard):
    """The counts that design/python-client.md#round-trips explains."""
    orm = any(word in name for word in ORMS)
    if "pg8000" in name:
        return 4  # The marks take three trips to parse, describe and run. One more checks the transaction.
    if database == "postgresql":
        return 1 if orm or not commit_guard else 2
    if database == "mysql":
        return TRIPS_ON_MYSQL.get(name, 5)
    plain = 3 if name in ("django", "pymysql-autocommit") else 5 if name in TRIPS_ON_MYSQL else 4
    return plain + 2  # MariaDB's idle limit is set and restored in statements of their own.


def driver(database, name, in_ci="all", **options):
    def has(*words):
        return any(word in name for word in words)

    blocking = not name.startswith("async")
    guarded = options.get("commit_guard", True)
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
            (
                method,
                has("asyncpg", "=True"),
                "the method is missing or does nothing",
            )
            for method in ("commit", "rollback")
        ),
        ("round trips", has("pipeline"), "a pipeline needs a sync for each look at its transaction"),
        ("outer", name in POOLS, "the block opens its own connection"),
        ("hooks", not has(*ORMS) or name == "django-manual", "it has no commit hooks"),
        ("a hook fails before the commit", has("django"), "Django has no such hook"),
        ("a hook spoils the commit", has("django"), "Django has no such hook"),
        ("a hook fails after the commit", has("sqlalchemy", "engine"), "only a session has such a hook"),
        (LATE, has("django"), "Django's connection belongs to the waiting thread"),
    ]
    return Driver(
        name,
        database,
        name in POOLS,
        added_trips(database, name, guarded),
        {gap: why for gap, applies, why in gaps if applies},
        ("signal", "timeout") if blocking else (),
        options,
        in_ci,
        # mysqlclient cannot reopen what the block has closed, and Django would forget `set_autocommit(False)`.
        reconnects=has("pymysql", *ORMS) and name != "django-manual",
        # After a ping, mysqlclient reconnects with the server's defaults, with or without a block.
        pings=database in INNODB and name in KEEP_SETTINGS_AFTER_A_PING,
    )


@pytest.fixture(scope="class")
def seller():
    command = [sys.executable, "-m", "tests.fencing.contract.python_seller"]
    with ProcessSeller(command, cwd=Path(__file__).parents[3]) as seller:
        yield seller


ON_POSTGRESQL = (*tills.POOLS, *tills.OPENERS["postgresql"])


class TestSQLite(QuickContract):
    drivers = tuple(driver("sqlite", name) for name in tills.OPENERS["sqlite"])


class TestServers(Contract):
    drivers = (
        *(
            driver(database, name, "all" if name in WHOLE_IN_CI[database] else "short")
            for database, names in (("postgresql", ON_POSTGRESQL), ("mariadb", tills.OPENERS["mysql"]))
            for name in names
        ),
        *(driver("mysql", name, "none") for name in tills.OPENERS["mysql"]),
        *(driver(database, name, "none") for database, names in FURTHER.items() for name in names),
    )


class TestOptions(Contract):
    drivers = (
        *(
            driver(
                "postgresql",
                name,
                "short" if name in ("asyncpg-pool", "psycopg") else "none",
                commit_guard=False,
            )
            for name in ON_POSTGRESQL
        ),
        driver("postgresql", "session", "short", reread=False),
        driver("postgresql", "async-session", "short", reread=True),
        *(driver("mysql", "session", "none", reread=reread) for reread in (False, True)),
        driver("mysql", "pymysql-autocommit", "none", commit_guard=False),
    )


class TestMysqlclient(Contract):
    """These need a seller of their own, because the others give Django PyMySQL under mysqlclient's name."""

    drivers = tuple(driver("mysql", name, "short") for name in (*MYSQLCLIENT, "engine-mysqlclient-pool"))

    @classmethod
    def setup_class(cls):
        need_mysqlclient()
