"""A project with the admin, `ATOMIC_REQUESTS`, a replica and a pool, whose tests run the guides' Django recipes.

Django's settings are global, so test_django_project.py runs this module in a process of its own.
"""

import os
import sys
import unittest
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import django
from django.conf import settings
from django.contrib import admin
from django.core.management import call_command
from django.db import connection, connections, models, transaction
from django.http import HttpResponse
from django.test import Client, TestCase
from django.test.utils import CaptureQueriesContext
from django.urls import path

from tests.fencing.samples.published import DJANGO, DJANGO_ADMIN, changed, sample
from tests.support.postgres import DATABASE, USER
from tests.support.waiting import until_sync
from ticketing.fencing import create_marks, fenced_transaction

POOL = 3
LONG = "wait=60, lease=60"
recipes = {"__name__": __name__}
exec(sample(DJANGO, "class Router"), recipes)
database = {
    "ENGINE": "django.db.backends.postgresql",
    "NAME": DATABASE,
    "USER": USER,
    "HOST": os.environ["PGHOST"],
}
pooled = {"ATOMIC_REQUESTS": True, "OPTIONS": {"pool": {"min_size": POOL, "timeout": 10}}}
settings.configure(
    SECRET_KEY="test",
    ALLOWED_HOSTS=["*"],
    ROOT_URLCONF=__name__,
    DATABASES={"default": database | pooled, "replica": database},
    DATABASE_ROUTERS=[recipes["Router"]()],
    INSTALLED_APPS=[
        f"django.contrib.{app}" for app in ("admin", "auth", "contenttypes", "sessions", "messages")
    ],
    MIDDLEWARE=[
        "django.contrib.sessions.middleware.SessionMiddleware",
        "django.contrib.auth.middleware.AuthenticationMiddleware",
        "django.contrib.messages.middleware.MessageMiddleware",
        f"{__name__}.query_first",
    ],
)
django.setup()


def query_first(view):
    """Take a connection of the pool, as a login does."""

    def middleware(request):
        connection.ensure_connection()
        return view(request)

    return middleware


class Sale(models.Model):
    seat, buyer = models.IntegerField(), models.TextField()

    class Meta:
        app_label = "auth"


class Seat(models.Model):
    label, owner = models.TextField(), models.TextField()

    class Meta:
        app_label = "auth"


sys.modules["shop.models"] = SimpleNamespace(Sale=Sale)
for page, contains in (
    (DJANGO, "get_or_create("),
    (DJANGO_ADMIN, "def sell("),
    (DJANGO_ADMIN, "class SeatAdmin("),
):
    exec(changed(sample(page, contains), "wait=2, lease=5", LONG), recipes)
broker, sell = recipes["broker"], recipes["sell"]
admin.site.register(Seat, recipes["SeatAdmin"])
urlpatterns = [
    *recipes["urlpatterns"],
    path("admin/", admin.site.urls),
    path("count", lambda _: HttpResponse(Sale.objects.count())),
    path("service/<int:seat>/<buyer>", lambda _, seat, buyer: HttpResponse(sell(seat, buyer))),
]


def post(url, data=None, client=None):
    try:
        return (client or Client()).post(url, data)
    finally:
        connections.close_all()  # A server does this after each request, but the test client does not.


def scalar(sql, alias="default"):
    with connections[alias].cursor() as cursor:
        cursor.execute(sql)
        return cursor.fetchone()[0]


class InATestCase(TestCase):
    def test_the_view_keeps_the_tests_connection(self):
        assert [self.client.post(f"/seats/1/{buyer}").status_code for buyer in ("anna", "ben")] == [200, 409]

    def test_the_service_leaves_no_idle_limit(self):
        assert [sell(2, "anna"), sell(2, "ben")] == [True, False]
        assert scalar("SHOW idle_in_transaction_session_timeout") == "0"


class WithCommits(unittest.TestCase):
    def tearDown(self):
        connections.close_all()

    def test_waiting_buyers_leave_the_pool_to_the_others(self):
        with ThreadPoolExecutor(POOL + 1) as threads:
            with broker.lock("seat/3"):
                calls = [threads.submit(post, f"/seats/3/{buyer}") for buyer in range(POOL + 1)]
                until_sync(lambda: broker.inspect_sync("seat/3").waiting == POOL + 1, "all buyers wait", 30)
            assert sorted(call.result().status_code for call in calls) == [200] + [409] * POOL

    def test_a_page_that_sells_nothing_reads_the_replica(self):
        with CaptureQueriesContext(connections["replica"]) as queries:
            Client().get("/count")
        assert len(queries) == 1

    def test_the_service_works_wherever_the_block_is_refused(self):
        assert [post(f"/service/4/{buyer}").content for buyer in ("anna", "ben")] == [b"True", b"False"]
        for seat, outer in enumerate(
            [transaction.atomic(), fenced_transaction(broker.lock("cart"), connection)], 5
        ):
            with outer:
                with self.assertRaisesRegex(ValueError, r"call advance_marks\(connection, ticket\)"):  # noqa: PT027
                    fenced_transaction(broker.lock("seat/9"), connection).__enter__()
                assert [sell(seat, "anna"), sell(seat, "ben")] == [True, False]
        with transaction.atomic():
            sell(7, "anna")
            assert scalar("SHOW idle_in_transaction_session_timeout") == "1min"

    def test_an_edit_in_the_admin_keeps_a_sale_that_commits_after_its_release(self):
        client, seat = Client(), Seat.objects.create(label="A1")
        client.force_login(django.contrib.auth.get_user_model().objects.create_superuser("clerk"))
        waiting = "SELECT count(*) FROM pg_locks WHERE NOT granted"
        with ThreadPoolExecutor(1) as threads:
            with transaction.atomic():
                sell(seat.pk, "anna")
                Seat.objects.update(owner="anna")
                edit = threads.submit(post, f"/admin/auth/seat/{seat.pk}/change/", {"label": "B2"}, client)
                until_sync(lambda: scalar(waiting, "replica"), "the admin waits for the commit", 30)
            assert edit.result().status_code == 302
        assert list(Seat.objects.values_list("label", "owner")) == [("B2", "anna")]


if __name__ == "__main__":
    call_command("migrate", verbosity=0)
    with connection.schema_editor() as editor:
        editor.create_model(Sale)
        editor.create_model(Seat)
    create_marks(connection)
    try:
        unittest.main()
    finally:
        connection.close_pool()
