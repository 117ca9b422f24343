"""The FastAPI and Django shops sell each seat once, and only because they lock it."""

import shutil

import pytest

from tests.project.examples.python_shops import DJANGO, FASTAPI
from tests.project.examples.service import assert_quoted
from tests.project.examples.shop_databases import MySQL, WithReplica
from tests.project.examples.shop_rush import check_oversells, check_rush
from tests.support.needs import need_mysqlclient
from tests.support.sampling import sample

DJANGO_ROUTER = """
class Router:
    def db_for_read(self, model, **hints):
        return "replica"

    def db_for_write(self, model, **hints):
        return "default"

    def allow_relation(self, *objects, **hints):
        return True

DATABASES["replica"] = DATABASES["default"] | {"PORT": urlsplit(os.environ["REPLICA_URL"]).port}
DATABASE_ROUTERS = [Router()]
"""
SQLALCHEMY_ROUTER = """
from sqlalchemy import Select
from sqlalchemy.orm import Session

replica = create_async_engine(engine.url.set(port=make_url(os.environ["REPLICA_URL"]).port))

class RoutingSession(Session):
    def get_bind(self, mapper=None, clause=None, **options):
        return (replica if isinstance(clause, Select) else engine).sync_engine

sessions.configure(sync_session_class=RoutingSession)
"""
ROUTERS = {FASTAPI: ("database.py", SQLALCHEMY_ROUTER), DJANGO: ("shop/settings.py", DJANGO_ROUTER)}


def each_shop(*, in_ci):
    return pytest.mark.parametrize("shop", sample([FASTAPI, DJANGO], in_ci), ids=["fastapi", "django"])


def copy_of(shop, folder, old="", new=""):
    copy = shutil.copytree(shop.cwd, folder / "shop")
    for source in copy.rglob("*.py"):
        source.write_text(source.read_text().replace(old, new))
    return shop._replace(cwd=copy)


def with_router(shop, folder):
    copy, (name, router) = copy_of(shop, folder), ROUTERS[shop]
    with (copy.cwd / name).open("a") as settings:
        settings.write(router)
    return copy


@pytest.mark.process
@each_shop(in_ci=[FASTAPI])
def test_each_seat_is_sold_once(shop, tmp_path):
    check_rush(shop, tmp_path)


@pytest.mark.process
@each_shop(in_ci=[DJANGO])
def test_each_seat_is_sold_once_with_a_lagging_replica(shop, tmp_path):
    check_rush(with_router(shop, tmp_path), tmp_path, WithReplica)


@pytest.mark.process
@pytest.mark.exhaustive
def test_django_sells_each_seat_once_on_mysql(tmp_path):
    need_mysqlclient()
    check_rush(DJANGO, tmp_path, MySQL)


@pytest.mark.process
@each_shop(in_ci=[])
def test_the_rush_fails_if_each_buyer_locks_another_key(shop, tmp_path):
    check_oversells(copy_of(shop, tmp_path, 'f"seat/{seat.id}"', '__import__("uuid").uuid4().hex'), tmp_path)


def test_the_guide_quotes_the_django_shop():
    assert_quoted("docs/guides/sell/django.md", DJANGO.cwd / "shop/views.py")
