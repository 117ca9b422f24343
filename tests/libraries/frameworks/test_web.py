"""The guide's FastAPI, Django and Flask applications under uvicorn and gunicorn."""

import sqlite3
from concurrent.futures import ThreadPoolExecutor, as_completed
from contextlib import closing

import httpx
import pytest

from tests.libraries.frameworks.harness import Processes, post
from tests.support.runbook import examples
from tests.support.waiting import until_sync
from ticketing import LockTimeout
from ticketing.fencing import advance_mark, create_marks

pytestmark = pytest.mark.process

PLAIN_WSGI = """
from ticketing import LockTimeout, TicketBroker

broker = TicketBroker.from_config()
assert broker.wait_ready_sync(10)

def application(environ, start_response):
    try:
        with broker.lock("seat/12", wait=2) as ticket:
            start_response("200 OK", [])
            return [b'{"token": %d}' % ticket.token]
    except LockTimeout:
        start_response("423 Locked", [])
        return []
"""
COUNT_WAITERS = """
from ticketing import Counters

counters = Counters()
broker = TicketBroker.from_config(on_event=counters)

@app.post("/waiting")
async def waiting():
    return counters.waiting
"""
FAULTS = """
from ticketing import ServerBusy

real_lock = broker.lock

def faulty_lock(key, **options):
    if key == "seat/1":
        raise ServerBusy("refused")
    return real_lock(key, **options)

broker.lock = faulty_lock
"""
SMALL_POOL = "pool_size=1, max_overflow=0, pool_timeout=0.1"
TAKE_THE_CONNECTION = {
    "FastAPI": """
@app.post("/take")
async def take():
    app.state.taken = await Session.kw["bind"].connect()
""",
    "Flask": """
@app.post("/take")
def take():
    app.taken = engine.connect()
    return {}
""",
}
DJANGO_PROJECT = """
import asyncio, pathlib
from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.db import transaction
from django.http import HttpResponse
from django.urls import path

database = {"ENGINE": "django.db.backends.sqlite3", "NAME": "shop.db", "ATOMIC_REQUESTS": True}
settings.configure(ROOT_URLCONF="booking", ALLOWED_HOSTS=["*"], DATABASES={"default": database})
application = get_wsgi_application()
from booking import broker, urlpatterns

@transaction.non_atomic_requests
async def hold_until_file_is_deleted(request, key):
    async with broker.lock(key, lease=2):
        pathlib.Path(key).touch()
        while pathlib.Path(key).exists():
            await asyncio.sleep(0.02)
    return HttpResponse()

urlpatterns.append(path("hold/<key>", hold_until_file_is_deleted))
"""
MODELS = """
from django.db import models

class Sale(models.Model):
    seat = models.IntegerField(primary_key=True)
    buyer = models.TextField()

    class Meta:
        app_label, db_table = "shop", "sales"
"""


def application(framework):
    heading = {"FastAPI": "Write the application", "Django": "Write the view", "Flask": None}[framework]
    return examples(f"docs/guides/sell/{framework.lower()}.md", heading)[0]


def database(apps):
    return closing(sqlite3.connect(apps.folder / "shop.db", isolation_level="IMMEDIATE"))


def create_tables(apps):
    with database(apps) as db:
        create_marks(db)
        db.execute("CREATE TABLE sales (seat, buyer)")  # Only the lock prevents a second sale.


def serve_fastapi(apps, source=None):
    create_tables(apps)
    environment = "import os; os.environ['DATABASE_URL'] = 'sqlite+aiosqlite:///shop.db'\n"
    apps.write(api=environment + (source or application("FastAPI")))
    return apps.serve("uvicorn api:app --fd {fd}")


def serve_django(apps, options, startup="", source=None):
    create_tables(apps)
    (apps.folder / "shop").mkdir()
    (apps.folder / "shop/models.py").write_text(MODELS)
    apps.write(booking=source or application("Django"), project=DJANGO_PROJECT + startup)
    return apps.serve(f"gunicorn project --bind fd://{{fd}} {options}")


def serve_flask(apps, source=None):
    create_tables(apps)
    apps.write(app=source or application("Flask"))
    return apps.serve("gunicorn app:app --threads 16 --bind fd://{fd} --env DATABASE_URL=sqlite:///shop.db")


def serve(apps, framework, source=None):
    if framework == "Django":
        return serve_django(apps, "", source=source)
    return (serve_fastapi if framework == "FastAPI" else serve_flask)(apps, source)


def check_booking(apps, port, rival):
    with ThreadPoolExecutor(4) as pool:
        statuses = list(pool.map(lambda buyer: post(port, f"/seats/12/{buyer}")[0], range(12)))
    assert sorted(statuses) == [200] + [409] * 11
    with database(apps) as db:
        assert db.execute("SELECT * FROM sales").fetchall() == [(12, str(statuses.index(200)))]
    with rival.lock("seat/12"):
        assert post(port, "/seats/12/anna")[0] == 423


def test_fastapi(apps, rival):
    check_booking(apps, serve_fastapi(apps), rival)


def test_flask(apps, rival):
    check_booking(apps, serve_flask(apps), rival)


@pytest.mark.parametrize("framework", ["FastAPI", "Django"])
def test_an_outage_is_503(tmp_path, framework):
    with Processes(tmp_path, TICKETING_ADDRS="127.0.0.1:1", HOME=str(tmp_path)) as apps:
        assert post(serve(apps, framework), "/seats/12/anna")[0] == 503


@pytest.mark.parametrize("framework", ["FastAPI", "Django"])
def test_busy_is_429_and_a_stale_token_503(apps, framework):
    port = serve(apps, framework, application(framework) + FAULTS)
    with database(apps) as db, db:
        advance_mark(db, "seat/2", 2**53 - 1)
    assert [post(port, f"/seats/{seat}/anna")[0] for seat in (1, 2, 3)] == [429, 503, 200]


@pytest.mark.parametrize("framework", ["FastAPI", "Flask"])
def test_an_empty_pool_is_503(apps, framework):
    source = application(framework).replace('_URL"]', '_URL"], ' + SMALL_POOL)
    port = serve(apps, framework, source + TAKE_THE_CONNECTION[framework])
    assert [post(port, path)[0] for path in ("/seats/1/anna", "/take", "/seats/2/anna")] == [200, 200, 503]


def test_a_django_link_buys_nothing(apps):
    url = f"http://127.0.0.1:{serve(apps, 'Django')}/seats/12/anna"
    assert httpx.get(url, timeout=60, trust_env=False).status_code == 405


def test_fastapi_serves_more_waiters_than_it_has_threads(apps, rival):
    source = application("FastAPI").replace("max_waiting=5", "max_waiting=50")
    port = serve_fastapi(apps, source.replace("wait=2", "wait=30") + COUNT_WAITERS)
    with ThreadPoolExecutor(50) as pool:
        with rival.lock("seat/12"):
            responses = [pool.submit(post, port, "/seats/12/anna") for _ in range(50)]
            until_sync(lambda: post(port, "/waiting")[1] == "50", within_s=30)
        assert {response.result()[0] for response in responses} == {200}


@pytest.mark.parametrize("server", ["uvicorn", "--threads 8", "-k gevent"])
def test_buyers_beyond_the_limit_get_423_while_the_others_wait(apps, rival, server):
    source = application("FastAPI" if server == "uvicorn" else "Django")
    source = source.replace("wait=2", "wait=60")
    port = serve_fastapi(apps, source) if server == "uvicorn" else serve_django(apps, server, source=source)
    with ThreadPoolExecutor(7) as pool:
        with rival.lock("seat/12"):
            responses = as_completed([pool.submit(post, port, "/seats/12/anna") for _ in range(7)])
            assert [next(responses).result()[0] for _ in range(2)] == [423, 423]
        assert [response.result()[0] for response in responses] == [200] * 5


@pytest.mark.parametrize("options", ["--preload -w 2 --threads 2", "-k gevent"])
def test_django_with_a_broker_used_at_import(apps, rival, options):
    check_booking(apps, serve_django(apps, options, "assert broker.wait_ready_sync(10)"), rival)


def test_worker_that_is_patched_after_the_fork(apps, rival):
    # Plain WSGI, because Django's database connections fail if Django is imported before the patch.
    apps.write(plain=PLAIN_WSGI)
    port = apps.serve("gunicorn plain --bind fd://{fd} --preload -k gevent")
    with ThreadPoolExecutor(4) as pool:
        responses = set(pool.map(lambda _: post(port, "/"), range(12)))
    assert [status for status, _ in responses] == [200] * 12  # each with its own fencing token
    with rival.lock("seat/12", wait=0):
        assert post(port, "/")[0] == 423


def test_finished_async_view_does_not_affect_another(apps, rival):
    port = serve_django(apps, "--threads 2")
    with ThreadPoolExecutor(2) as pool:
        requests = {}
        for key in ("early", "late"):
            requests[key] = pool.submit(post, port, f"/hold/{key}")
            until_sync((apps.folder / key).exists, within_s=30)
        (apps.folder / "early").unlink()
        assert requests["early"].result()[0] == 200
        with pytest.raises(LockTimeout):
            rival.acquire_sync("late", 3, 1, 0)
        (apps.folder / "late").unlink()
        assert requests["late"].result()[0] == 200
