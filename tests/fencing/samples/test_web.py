"""The web recipes and the Python shops. A failure must be a 503, and Django has a read replica that lags."""

import asyncio
import re
import runpy
from functools import cache, partial
from types import SimpleNamespace

import httpx
import pytest
from django import db
from django.test import RequestFactory

from tests.fencing.samples.check import DECLINED, FAILED, SEAT, WROTE, check
from tests.fencing.samples.published import DJANGO, DJANGO_ADMIN, MOVING, SELL, changed, old_sample, sample
from tests.fencing.shops import open_django
from tests.support.postgres import DATABASE, USER
from tests.support.runbook import section
from tests.support.source_tree import PROJECT
from ticketing import LeaseLost
from ticketing.fencing import NoTransactionError

pytestmark = pytest.mark.process

FASTAPI, FASTAPI_LOGIN, FLASK = (f"{SELL}/{name}.md" for name in ("fastapi", "fastapi-login", "flask"))
ANSWERS = {200: WROTE, 201: WROTE, 409: DECLINED, 503: FAILED}
SALES = "SELECT buyer FROM sales"
ORDERS = "SELECT name FROM orders JOIN customers ON customers.id = customer_id"
DJANGO_SHOP = "examples/shops/django/shop/views.py"
MORE_MODELS = """
class Sale(models.Model):
    seat, buyer = models.IntegerField(), models.TextField()
    class Meta:
        db_table = "sales"

class Item(models.Model):
    stock = models.IntegerField()
    class Meta:
        db_table = "items"
"""


def one_seat(store, buyers):
    return lambda anna, ben: check(anna, ben, store.column(buyers), places=1)


def check_the_stock(store, anna, ben):
    check(anna, ben, 10 - store.column("SELECT stock FROM items")[0])


def environment(url):
    return {"os": {"environ": {"DATABASE_URL": str(url)}}}


def warm_up(holder, engine):
    """SQLAlchemy inspects the server on its first connection, which is no part of a sale."""
    holder.cleanup.callback(engine.dispose)
    engine.connect().close()
    return engine


def post(holder, app, path, engine=None, **options):
    async def send():
        if engine:
            await (await engine.connect()).close()
        holder.begin()
        try:
            async with httpx.AsyncClient(
                transport=httpx.ASGITransport(app, **options), base_url="http://127.0.0.1"
            ) as client:
                return await client.post(path, headers={"Authorization": f"Bearer {holder.name}"})
        finally:
            if engine:
                await engine.dispose()

    return ANSWERS[asyncio.run(send()).status_code]


def run_fastapi(store, driver, holder):
    names = holder.execute(sample(FASTAPI, "app = FastAPI()"), environment(store.url(holder, driver)))
    return post(
        holder, names["app"], f"/seats/{SEAT[holder.name]}/{holder.name}", names["Session"].kw["bind"]
    )


def test_fastapi(search, postgresql):
    (driver,) = re.findall(r"`(\S+):///shop`", section(FASTAPI))
    search(postgresql, partial(run_fastapi, postgresql, driver), one_seat(postgresql, SALES))


def run_dependency(store, source, holder):
    source = sample(FASTAPI, "app = FastAPI()") + source
    names = holder.execute(source, environment(store.url(holder, "postgresql+psycopg")))
    path = f"/orders/{SEAT[holder.name]}/{holder.name}"
    return post(holder, names["app"], path, names["Session"].kw["bind"], raise_app_exceptions=False)


def test_a_fastapi_dependency(search, postgresql):
    run = partial(run_dependency, postgresql, sample(FASTAPI, "def lock_seat("))
    search(postgresql, run, one_seat(postgresql, SALES))


def test_a_dependency_with_the_default_scope_confirms_a_seat_twice(search, postgresql):
    run = partial(
        run_dependency, postgresql, changed(sample(FASTAPI, "def lock_seat("), ', scope="function"', "")
    )
    with pytest.raises(AssertionError, match="sold twice"):
        search(postgresql, run, one_seat(postgresql, SALES))


def test_asyncpg_has_the_gap_that_the_guide_warns_of(search, postgresql):
    run = partial(run_fastapi, postgresql, "postgresql+asyncpg")
    with pytest.raises(AssertionError, match="no idle limit"):
        search(postgresql, run, one_seat(postgresql, SALES), patience_s=1)


def test_fastapi_with_a_blocking_session(search, postgresql):
    source = sample(FASTAPI, "app = FastAPI()") + sample(FASTAPI_LOGIN, "Depends(login)")

    def run(holder):
        names = holder.execute(source, environment(postgresql.url(holder, "postgresql+psycopg")))
        warm_up(holder, names["Session"].kw["bind"])
        return post(holder, names["app"], f"/seats/{SEAT[holder.name]}")

    search(postgresql, run, one_seat(postgresql, SALES))


async def test_a_blocking_login_serves_more_buyers_than_threads_and_connections(
    node, postgresql, postgres, monkeypatch
):
    url = f"postgresql+psycopg://{USER}@/{DATABASE}?host={postgres.folder}"
    monkeypatch.setenv("DATABASE_URL", url)
    monkeypatch.setenv("TICKETING_CONFIG", str(node.config))
    source = sample(FASTAPI, "app = FastAPI()") + sample(FASTAPI_LOGIN, "Depends(login)")
    exec(changed(source, "wait=2, lease=5", "wait=60, lease=60"), names := {})
    options = {"base_url": "http://127.0.0.1", "headers": {"Authorization": "Bearer anna"}}
    async with (
        names["broker"],
        httpx.AsyncClient(transport=httpx.ASGITransport(names["app"]), **options) as client,
    ):
        responses = await asyncio.gather(*(client.post(f"/seats/{seat}") for seat in range(150)))
    names["Session"].kw["bind"].dispose()
    assert [response.status_code for response in responses] == [200] * 150
    assert len(postgresql.column(SALES)) == 150


@pytest.mark.parametrize("goods", ["seats", "items"])
def test_the_fastapi_shop(search, postgresql, goods):
    folder = PROJECT / "examples/shops/fastapi"
    models = runpy.run_path(folder / "models.py")

    def run(holder):
        database = holder.execute(
            sample(folder / "database.py"), environment(postgresql.url(holder, "postgresql+psycopg"))
        )
        shop = holder.execute(sample(folder / "shop.py"), {"database": database, "models": models})
        return post(holder, shop["app"], f"/{goods}/{SEAT[holder.name]}/buy", database["engine"])

    search(
        postgresql,
        run,
        one_seat(postgresql, ORDERS) if goods == "seats" else partial(check_the_stock, postgresql),
    )


def test_flask(search, postgresql):
    source = sample(FLASK, "app = Flask(")

    def run(holder):
        names = holder.execute(source, environment(postgresql.url(holder, "postgresql+psycopg")))
        warm_up(holder, names["engine"])
        holder.begin()
        return ANSWERS[
            names["app"].test_client().post(f"/seats/{SEAT[holder.name]}/{holder.name}").status_code
        ]

    search(postgresql, run, one_seat(postgresql, SALES))


@cache
def django_models():
    source = sample("examples/shops/django/shop/models.py") + MORE_MODELS
    exec(changed(source, "db_table =", "app_label = 'samples'; db_table ="), names := {"__name__": __name__})
    return names


@pytest.fixture
def django_view(postgresql, sqlite_url):
    """Return a function that makes a `run` of a view's text."""
    with open_django(sqlite_url, autocommit=True):  # Django's setup is not thread-safe.
        models = django_models()

    def run(source, holder):
        holder.cleanup.enter_context(open_django(postgresql.url(holder), autocommit=True))
        replica = db.connections["replica"] = db.connection.copy("replica")
        replica.settings_dict["OPTIONS"]["options"] = "-c search_path=shop"
        holder.cleanup.callback(replica.close)
        names = holder.execute(source, {"shop.models": models}, broker=holder.broker(), Item=models["Item"])
        request = RequestFactory().post("/")
        request.customer = models["Customer"].objects.get(token=holder.name)
        db.connection.ensure_connection()
        holder.begin()
        if "urlpatterns" not in names:
            return ANSWERS[names["buy"](request, 17).status_code]
        path = f"seats/{SEAT[holder.name]}/{holder.name if 'book' in names else 'buy'}"
        route = names["urlpatterns"][-1].resolve(path)
        return ANSWERS[route.func(request, **route.kwargs).status_code]

    return lambda source: partial(run, source)


@pytest.fixture
def replica(django_view, monkeypatch):
    router = SimpleNamespace(
        db_for_read=lambda *_, **__: "replica",
        db_for_write=lambda *_, **__: "default",
        allow_relation=lambda *_, **__: True,
    )
    monkeypatch.setattr(db.router, "routers", [router])
    monkeypatch.setitem(db.connections.settings, "replica", {})
    return router


def test_django(search, postgresql, django_view, replica):
    search(postgresql, django_view(sample(DJANGO, "get_or_create(")), one_seat(postgresql, SALES))


ATOMIC_VIEW = """
from types import SimpleNamespace
from django.db import Error
from ticketing import TicketError
from ticketing.fencing import StaleTokenError

def buy(request, seat):
    try:
        with transaction.atomic():
            Sale.objects.using("default").count()
            return SimpleNamespace(status_code=200 if sell(seat, request.customer.token) else 409)
    except TicketError, StaleTokenError, Error:
        return SimpleNamespace(status_code=503)
"""


def test_a_django_service_in_a_requests_transaction(search, postgresql, django_view, replica):
    view = django_view(sample(DJANGO_ADMIN, "def sell(") + ATOMIC_VIEW)
    search(postgresql, view, one_seat(postgresql, SALES))


ADMIN_VIEW = """
from types import SimpleNamespace
from django.db import Error, transaction

def buy(request, seat):
    form = forms.modelform_factory(Sale, SaleForm, "__all__")({"seat": seat, "buyer": request.customer.token})
    try:
        with transaction.atomic():  # The admin validates and saves in one transaction.
            if form.is_valid():
                form.save()
                return SimpleNamespace(status_code=200)
            return SimpleNamespace(status_code=409 if "already sold" in form.errors["seat"][0] else 503)
    except Error:
        return SimpleNamespace(status_code=503)
"""


def test_the_form_of_djangos_admin(search, postgresql, django_view, replica):
    source = sample(DJANGO_ADMIN, "class SaleForm(").partition("@admin.register")[0] + ADMIN_VIEW
    search(postgresql, django_view(source), one_seat(postgresql, SALES))
    unfenced = changed(source, "advance_marks(connection, ticket)", "pass")
    with pytest.raises(AssertionError, match="sold twice"):
        search(postgresql, django_view(unfenced), one_seat(postgresql, SALES))


def test_the_django_shop(search, postgresql, django_view, replica):
    search(postgresql, django_view(sample(DJANGO_SHOP)), one_seat(postgresql, ORDERS))


def test_a_read_of_the_replica_is_refused_until_the_router_follows_the_guide(
    search, postgresql, django_view, replica
):
    view = django_view(changed(sample(DJANGO_SHOP), "using=connection.alias", ""))
    with pytest.raises(NoTransactionError, match="'replica'"):
        search(postgresql, view, one_seat(postgresql, ORDERS))
    exec(sample(DJANGO, "class Router"), names := {})
    replica.db_for_read = names["Router"]().db_for_read
    search(postgresql, view, one_seat(postgresql, ORDERS))


def test_the_mutex_view_of_1_6_loses_an_update(search, postgresql, django_view):
    view = django_view(old_sample(MOVING, "atomic(durable=True)"))

    def run(holder):
        try:
            return view(holder)
        except LeaseLost:
            return WROTE  # The mutex raises after the commit.

    with pytest.raises(AssertionError, match="anna wrote, ben wrote, stored 1"):
        search(postgresql, run, partial(check_the_stock, postgresql))
