"""The drivers of tills.py, and those that only the contract runs."""

from contextlib import contextmanager
from functools import partial
from importlib import import_module

from tests.fencing import shops, tills


@contextmanager
def open_mysqlclient(url, autocommit):
    options = url.translate_connect_args(username="user")
    with import_module("MySQLdb").connect(autocommit=autocommit, **options) as connection:
        assert type(connection).__module__.startswith("MySQLdb"), "PyMySQL has taken the module's name"
        yield connection, connection.cursor().execute


def open_django_mysqlclient(url):
    return shops.open_django(url.set(drivername="mysql+mysqldb"), autocommit=True)


def mysql_engine_pool(url):
    return tills.engine_pool(url.set(drivername="mysql+mysqldb"))


MYSQLCLIENT = {
    "django-mysqlclient": open_django_mysqlclient,
    "mysqlclient": partial(open_mysqlclient, autocommit=False),
    "mysqlclient-autocommit": partial(open_mysqlclient, autocommit=True),
}
FURTHER = {
    "postgresql": {"sqlalchemy-pg8000": partial(tills.open_engine, driver="postgresql+pg8000")},
    "mysql": {
        "sqlalchemy-connector": partial(tills.open_engine, driver="mysql+mysqlconnector"),
        "async-session-asyncmy": partial(tills.open_async_session, driver="mysql+asyncmy"),
    },
}
POOLS = tills.POOLS | {"engine-mysqlclient-pool": mysql_engine_pool}
OPENERS = tills.OPENERS | {
    "postgresql": tills.OPENERS["postgresql"] | FURTHER["postgresql"],
    "mysql": tills.OPENERS["mysql"] | FURTHER["mysql"] | MYSQLCLIENT,
}
