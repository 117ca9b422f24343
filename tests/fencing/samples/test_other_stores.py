"""The recipes for MongoDB, Redis and S3 hold, and the mistakes that their pages warn of do not."""

import threading
from functools import cache

import pytest

from tests.fencing.samples.check import DECLINED, FAILED, SEAT, WROTE, check
from tests.fencing.samples.holder import LONG_S, Holder
from tests.fencing.samples.other_stores import S3, MongoDB, Redis
from tests.fencing.samples.published import SELL, changed, sample
from ticketing import LeaseLost

pytestmark = pytest.mark.process

START = sample("docs/guides/other-stores.md", "def lock_seat")
PAGES = {MongoDB: f"{SELL}/mongodb.md", Redis: f"{SELL}/redis.md", S3: f"{SELL}/s3.md"}


@pytest.fixture(scope="module")
def started(request, tmp_path_factory):
    @cache
    def start(kind):
        store = kind(tmp_path_factory.mktemp(kind.__name__))
        request.addfinalizer(store.close)
        store.start()
        return store

    return start


def answer(holder, sell, buyer):
    holder.begin()
    try:
        return WROTE if sell(SEAT[holder.name], buyer) else DECLINED
    except LeaseLost:
        return FAILED


def sell_the_seat(search, store, source):
    def run(holder):
        return answer(holder, holder.execute(START + source, **store.names(holder))["sell"], holder.name)

    search(store, run, lambda *answers: check(*answers, store.owners(), places=1))


RECIPES = [(MongoDB, "db.seats"), (MongoDB, "db.marks"), (Redis, "HSET"), (S3, "put_object")]


# CI samples only the transaction, whose wake-ups each wait a second for its idle limit.
@pytest.mark.parametrize(
    ("kind", "text", "search"),
    [
        (MongoDB, "db.marks", "last wake-up"),
        *(
            pytest.param(
                kind, text, "every wake-up", marks=pytest.mark.exhaustive if text == "db.marks" else ()
            )
            for kind, text in RECIPES
        ),
    ],
    indirect=["search"],
)
def test_a_recipe(search, started, kind, text):
    sell_the_seat(search, started(kind), sample(PAGES[kind], text))


@pytest.mark.parametrize(("kind", "text"), RECIPES)
def test_a_recipe_knows_its_buyer_as_a_number_and_as_text(node, started, kind, text):
    def run(holder):
        sell = holder.execute(START + sample(PAGES[kind], text), **store.names(holder))["sell"]
        return [sell(17, buyer) for buyer in (42, 42, "42", 43)]

    (store := started(kind)).reset(LONG_S)
    holder = Holder("anna", run, config=node.config, idle_s=LONG_S, changed=threading.Event())
    holder.join()
    assert holder.answer == [True, True, True, False], holder.error


def test_mongodb_needs_the_inc_in_a_tickets_second_transaction(search, started):
    earlier = 'db.marks.update_one({"_id": ticket.key}, {"$max": {"token": ticket.token}}, upsert=True)'
    source = changed(sample(PAGES[MongoDB], "db.marks"), "return session.", f"{earlier}; return session.")
    with pytest.raises(AssertionError, match="sold twice"):
        sell_the_seat(search, started(MongoDB), changed(source, ', "$inc": {"transactions": 1}', ""))


def test_redis_rounds_a_token_as_the_page_says(started):
    script = "local token = tonumber(ARGV[1]) return {cjson.encode(token), tostring(token)}"
    assert started(Redis).client.eval(script, 0, 1885916274886705) == ["1.8859162748867e+15"] * 2
