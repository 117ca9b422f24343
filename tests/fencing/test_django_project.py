"""The guides' Django recipes work in a whole project."""

import re
import subprocess
import sys

import pytest

from tests.fencing.samples.published import DJANGO, DJANGO_ADMIN, sample
from tests.support.runbook import examples
from tests.support.source_tree import PROJECT

SETTINGS = """
INSTALLED_APPS.append("shop")
ALLOWED_HOSTS = ["testserver"]
"""
CLERK = """
from django.contrib.auth.models import User
from django.test import Client
from shop.admin import broker
from shop.models import Sale

client = Client()
client.force_login(User.objects.create_superuser("clerk"))

def add(seat, buyer):
    print(client.post("/admin/shop/sale/add/", {"seat": seat, "buyer": buyer}, follow=True).text)

add("17", "anna")
add("017", "ben")
with broker.lock("seat/18"):
    add("18", "ben")
print(*Sale.objects.all())
"""


@pytest.mark.process
def test_the_guide_in_a_project(node, postgresql_url, monkeypatch):
    monkeypatch.setenv("TICKETING_CONFIG", str(node.config))
    monkeypatch.setenv("PGHOST", postgresql_url.query["host"])
    command = [sys.executable, "-m", "tests.fencing.django_project"]
    done = subprocess.run(command, cwd=PROJECT, capture_output=True, text=True, timeout=180, check=False)
    assert (done.returncode, "Ran 6 tests" in done.stderr) == (0, True), done.stderr


@pytest.mark.process
def test_a_new_project_sells_a_seat_in_the_admin(node, tmp_path, monkeypatch):
    def python(*arguments):
        return subprocess.check_output([sys.executable, *arguments], cwd=tmp_path, text=True, timeout=120)

    monkeypatch.setenv("TICKETING_CONFIG", str(node.config))
    monkeypatch.delenv("DJANGO_SETTINGS_MODULE", raising=False)
    python("-m", "django", "startproject", "theatre", ".")
    python("manage.py", "startapp", "shop")
    with (tmp_path / "theatre/settings.py").open("a") as settings:
        settings.write(SETTINGS)
    (tmp_path / "shop/models.py").write_text(sample(DJANGO, "class Sale("))
    python("manage.py", "makemigrations", "shop")
    (tmp_path / "shop/migrations/0002_marks.py").write_text(sample(DJANGO, "class Migration("))
    python("manage.py", "migrate")
    (tmp_path / "shop/admin.py").write_text(sample(DJANGO_ADMIN, "class SaleForm("))

    pages = re.sub(r"<[^>]*>", "", python("manage.py", "shell", "--command", CLERK))
    confirmation, refusal = (text.strip() for text in examples(DJANGO_ADMIN, language="text"))
    assert (pages.count(confirmation), pages.count(refusal)) == (1, 1)
    assert "Seat 18 was not sold: " in pages
    assert pages.splitlines()[-1] == "Seat 17 for anna"
