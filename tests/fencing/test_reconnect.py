"""A body that reconnects has lost its marks, so none of its writes is stored."""

# ruff: noqa: PT012 - the block under test has several statements

import multiprocessing
import sys
from concurrent.futures import ProcessPoolExecutor
from contextlib import suppress
from types import SimpleNamespace

import pymysql
import pytest

from tests.fencing.contract.python_drivers import FURTHER, MYSQLCLIENT, OPENERS
from tests.fencing.shops import new_engine
from tests.fencing.tills import Till, done, open_engine
from tests.support.needs import need_mysqlclient
from tests.support.sampling import sample
from ticketing import FakeTicket
from ticketing.fencing import NoTransactionError, fenced_transaction

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore:.*reconnect:DeprecationWarning")]

USUAL = ["pymysql", "pymysql-autocommit", "django", "sqlalchemy", "async-session"]
ON_MYSQL = OPENERS["mysql"] | {"sqlalchemy-mysqlclient": lambda url: open_engine(url, "mysql+mysqldb")}


async def native(till):
    if "session" in till.driver:
        return (await (await till.connection.connection()).get_raw_connection()).driver_connection
    if "sqlalchemy" in till.driver:
        return till.connection.connection.driver_connection
    return till.connection.connection if "django" in till.driver else till.connection


async def ping(driver):
    await done(driver.ping(True))


async def connect(driver):
    with pytest.raises(driver.OperationalError):
        driver.query("DO 1")
    driver.connect()


async def retry(driver):
    """mysqlclient remembers an earlier `ping(True)`, and reconnects by itself after it has reported the loss."""
    for _ in range(3):
        with suppress(driver.OperationalError):
            driver.query("INSERT IGNORE INTO sold VALUES (5)")


def sell_across_a_reconnect(url, name, reconnect):
    async def scenario():
        async with till.fenced(FakeTicket()):
            await ping(await native(till))
            await till.sell("1000 + CONNECTION_ID()")
        (first,) = till.sold()
        with pytest.raises(NoTransactionError):
            async with till.fenced(FakeTicket(), idle_timeout=60):
                driver = await native(till)
                await till.sell(1)
                till.outside(f"KILL {first - 1000}")
                await reconnect(driver)
                await till.sell(2)
        assert till.sold() == [first]
        async with till.fenced(FakeTicket()):
            await till.sell(3)
        assert till.sold() == [3, first]
        if driver is till.connection:
            assert driver.get_autocommit() == ("autocommit" in name)

    till = Till(url, name, ON_MYSQL)
    till.run(scenario)


@pytest.fixture
def url(mysql_url, mariadb_server):
    return mysql_url.set(host="127.0.0.1", port=mariadb_server.port, query={})


@pytest.mark.parametrize("name", sample([*USUAL, *FURTHER["mysql"]], USUAL))
def test_a_ping(url, name):
    sell_across_a_reconnect(url, name, ping)


def test_pymysqls_connect(url):
    sell_across_a_reconnect(url, "pymysql-autocommit", connect)


@pytest.mark.parametrize("advice", ["without reconnect=True", "use PyMySQL"])
def test_a_driver_that_can_reconnect_unseen_is_refused(url, monkeypatch, advice):
    """PyMySQL stands in for MariaDB Connector/Python 1 and for pyodbc, which the tests do not install."""
    with new_engine(url).connect() as db:
        if advice == "use PyMySQL":
            monkeypatch.setitem(sys.modules, "pyodbc", SimpleNamespace(Connection=pymysql.Connection))
        else:
            db.connection.driver_connection.auto_reconnect = True
        with pytest.raises(TypeError, match=advice), fenced_transaction(FakeTicket(), db):
            pytest.fail("the body ran")
        assert not db.in_transaction()


@pytest.fixture(scope="module")
def own_process():
    """In this one, PyMySQL may have taken mysqlclient's name."""
    need_mysqlclient()
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as process:
        yield process


@pytest.mark.parametrize("reconnect", [ping, retry])
@pytest.mark.parametrize("name", [*MYSQLCLIENT, "sqlalchemy-mysqlclient"])
def test_mysqlclient(own_process, url, name, reconnect):
    own_process.submit(sell_across_a_reconnect, url, name, reconnect).result(120)


def sell_with_a_ping_before_each_query(url, name):
    """Such a subclass is one way to survive `wait_timeout`."""

    async def scenario():
        async with till.fenced(FakeTicket()):
            driver = await native(till)

        class Pinging(type(driver)):
            def query(self, *arguments, **options):
                self.ping(True)
                return super().query(*arguments, **options)

        driver.__class__ = Pinging
        async with till.fenced(FakeTicket()):
            assert await native(till) is driver
            await till.sell(1)
        with pytest.raises(NoTransactionError):
            async with till.fenced(FakeTicket(), idle_timeout=60):
                await till.sell(2)
                till.outside(f"KILL {driver.thread_id()}")
                await till.sell(3)
        async with till.fenced(FakeTicket()):
            await till.sell(4)
        assert till.sold() == [1, 4]
        if "autocommit" in name:
            assert driver.get_autocommit()
            till.outside(f"KILL {driver.thread_id()}")
            await till.sell(5)
            assert till.sold() == [1, 4, 5]

    till = Till(url, name, ON_MYSQL)
    till.run(scenario)


@pytest.mark.parametrize("name", ["pymysql", "pymysql-autocommit", "django", "sqlalchemy"])
def test_pymysql_subclass_that_pings_before_each_query(url, name):
    sell_with_a_ping_before_each_query(url, name)


@pytest.mark.parametrize("name", [*MYSQLCLIENT, "sqlalchemy-mysqlclient"])
def test_mysqlclient_subclass_that_pings_before_each_query(own_process, url, name):
    own_process.submit(sell_with_a_ping_before_each_query, url, name).result(120)


def close_after_a_lost_connection(url, name, pooled):
    async def scenario():
        driver, pool = till.connection, []
        if pooled:
            driver.close = lambda: pool.append(driver)
        with pytest.raises(driver.OperationalError):
            async with till.fenced(FakeTicket(), idle_timeout=60):
                till.outside(f"KILL {driver.thread_id()}")
        pool.clear()
        driver.close()
        assert (driver.open, pool) == ((True, [driver]) if pooled else (False, []))

    till = Till(url, name, ON_MYSQL)
    till.run(scenario)


@pytest.mark.parametrize("name", ["mysqlclient", "mysqlclient-autocommit"])
@pytest.mark.parametrize("pooled", [False, True])
def test_the_owner_can_close_what_the_block_has_closed(own_process, url, name, pooled):
    own_process.submit(close_after_a_lost_connection, url, name, pooled).result(120)


class Pooled(pymysql.connections.Connection):
    """Like pymysql-pool's connection, it commits when it returns to its pool."""

    def close(self):
        self.commit()
        self.returns += 1


@pytest.mark.parametrize("name", ["pymysql", "pymysql-autocommit"])
def test_a_pool_gets_its_connection_once_and_without_the_sale_after_an_unread_error(url, name):
    async def scenario():
        driver = till.connection
        driver.__class__, driver.returns = Pooled, 0
        with pytest.raises(ZeroDivisionError):
            async with till.fenced(FakeTicket(), idle_timeout=60):
                await till.sell(1)
                driver.query("BEGIN NOT ATOMIC SELECT 1; SIGNAL SQLSTATE '45000'; END")
                raise ZeroDivisionError
        driver.close()
        assert (driver.returns, driver.open, till.sold()) == (1, True, [])
        driver.__class__ = pymysql.connections.Connection

    till = Till(url, name)
    till.run(scenario)


@pytest.mark.parametrize("closes", [False, True])
@pytest.mark.parametrize("database", ["sqlite", "postgresql", "mysql"])
def test_djangos_connect_is_refused(request, database, closes):
    async def scenario():
        with pytest.raises(NoTransactionError, match="cannot reconnect"):
            async with till.fenced(FakeTicket(), idle_timeout=60):
                if closes:
                    till.connection.close()
                till.connection.connect()
                await till.sell(1)
        async with till.fenced(FakeTicket()):
            await till.sell(2)

    till = Till(request.getfixturevalue(f"{database}_url"), "django")
    till.run(scenario)
    assert till.sold() == [2]
