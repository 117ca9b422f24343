"""Database servers, and a URL fixture for an empty database on each."""

import pytest
from sqlalchemy import URL

from tests.fencing.tills import Till
from tests.support import mysql
from tests.support.mysql import mariadb_server, mysql_server
from tests.support.postgres import USER, postgres
from ticketing.testing import TemporaryNode

__all__ = ["mariadb_server", "mysql_server", "postgres"]


@pytest.fixture
def sqlite_url(tmp_path):
    return URL.create("sqlite", database=str(tmp_path / "shop.db"))


@pytest.fixture
def postgresql_url(postgres):
    return URL.create(
        "postgresql", USER, database=postgres.new_database(), query={"host": str(postgres.folder)}
    )


def _url_of(server):
    query = {"unix_socket": server.socket}
    return URL.create("mysql+pymysql", mysql.USER, database=server.new_database(), query=query)


@pytest.fixture
def mysql_url(mariadb_server):
    """MariaDB serves most tests of the dialect, because it starts much sooner."""
    return _url_of(mariadb_server)


@pytest.fixture
def real_mysql_url(mysql_server):
    return _url_of(mysql_server)


@pytest.fixture(scope="package")
def node():
    with TemporaryNode() as node:
        yield node


@pytest.fixture
def broker(node):
    with node.broker() as broker:
        yield broker


@pytest.fixture
def till(request):
    database, driver = request.param
    return Till(request.getfixturevalue(f"{database}_url"), driver)
