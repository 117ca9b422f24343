"""Database servers, and a URL fixture for an empty database on each."""

import pytest
from sqlalchemy import URL

from tests.support import mysql
from tests.support.mysql import mysql_socket
from tests.support.postgres import USER, postgres
from ticketing.testing import TemporaryNode

__all__ = ["mysql_socket", "postgres"]


def pytest_itemcollected(item):
    if {"postgres", "mysql_socket"} & set(item.fixturenames):
        item.add_marker(pytest.mark.slow)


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


@pytest.fixture(scope="package")
def node():
    with TemporaryNode() as node:
        yield node
