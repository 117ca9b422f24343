"""Database servers, and a URL fixture for an empty database on each."""

import pytest
from sqlalchemy import URL

from tests.fencing import mysql
from tests.fencing.postgres import USER, Postgres, binaries
from tests.operations.needs import missing


def pytest_itemcollected(item):
    if {"postgres", "mysql_socket"} & set(item.fixturenames):
        item.add_marker(pytest.mark.slow)


@pytest.fixture(scope="session")
def postgres():
    found = binaries()
    if found is None:
        missing("PostgreSQL is not installed (Debian: apt-get install postgresql)")
    server = Postgres(found)
    try:
        server.start()
        yield server
    finally:
        server.stop()


@pytest.fixture(scope="session")
def mysql_socket():
    with mysql.server() as socket:
        yield socket


@pytest.fixture
def sqlite_url(tmp_path):
    return URL.create("sqlite", database=str(tmp_path / "shop.db"))


@pytest.fixture
def postgresql_url(postgres):
    return URL.create(
        "postgresql", USER, database=postgres.new_database(), query={"host": str(postgres.folder)}
    )


@pytest.fixture
def mysql_url(mysql_socket):
    return URL.create(
        "mysql+pymysql", database=mysql.new_database(mysql_socket), query={"unix_socket": mysql_socket}
    )
