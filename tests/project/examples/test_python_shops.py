"""The FastAPI and Django shops sell each seat once, and only because of the lock."""

import shutil

import pytest

from tests.project.examples.python_shops import DJANGO, FASTAPI
from tests.project.examples.service import assert_quoted
from tests.project.examples.shop_rush import check_oversells, check_rush
from tests.support.sampling import sample


@pytest.mark.process
@pytest.mark.parametrize("shop", [FASTAPI, DJANGO], ids=["fastapi", "django"])
def test_each_seat_is_sold_once(shop, tmp_path):
    check_rush(shop, tmp_path)


@pytest.mark.process
@pytest.mark.parametrize("shop", sample([FASTAPI, DJANGO], [DJANGO]), ids=["fastapi", "django"])
def test_the_rush_fails_if_each_buyer_locks_another_key(shop, tmp_path):
    copy = shutil.copytree(shop.cwd, tmp_path / "shop")
    for source in copy.rglob("*.py"):
        source.write_text(source.read_text().replace('f"seat:{seat.id}"', '__import__("uuid").uuid4().hex'))
    check_oversells(shop._replace(cwd=copy), tmp_path)


def test_the_guide_quotes_the_shops():
    assert_quoted("clients/python/README.md", FASTAPI.cwd / "shop.py")
    assert_quoted("clients/python/README.md", DJANGO.cwd / "shop/views.py")
