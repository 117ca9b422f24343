"""Fencing behaves the same on every supported driver and database."""

import pickle
import random
import threading
from functools import partial

import pytest

from tests.fencing.shops import KEY, SHOPS, BusinessError, Shop, new_engine
from ticketing.fencing import (
    NoTransactionError,
    StaleTokenError,
    advance_mark,
    advance_mark_async,
    check_mark,
    marks_schema,
)

GREATEST = (1 << 62) - 1


@pytest.fixture(
    params=[
        pytest.param(pair, id="-".join(pair), marks=() if pair[0] == "sqlite" else pytest.mark.slow)
        for pair in SHOPS
    ]
)
def shop(request: pytest.FixtureRequest) -> Shop:
    database, driver = request.param
    return Shop(request.getfixturevalue(f"{database}_url"), driver)


def test_autocommit_is_refused_before_the_mark_changes(shop: Shop) -> None:
    with pytest.raises(NoTransactionError):
        shop.sell(99, autocommit=True)
    shop.sell(10)
    assert shop.sold() == 1


def test_a_stale_token_is_refused_and_writes_nothing(shop: Shop) -> None:
    shop.sell(11)
    with pytest.raises(StaleTokenError) as refused:
        shop.sell(10)
    assert (refused.value.key, refused.value.token, refused.value.mark) == ("stock/42", 10, 11)
    assert shop.sold() == 1


def test_equal_and_higher_tokens_pass(shop: Shop) -> None:
    for token in (10, 10, 12, GREATEST):
        shop.sell(token)
    assert shop.sold() == 4
    with pytest.raises(StaleTokenError):
        shop.sell(GREATEST - 1)


def test_readers_pass_in_any_order_until_a_later_writer_commits(shop):
    with pytest.raises(NoTransactionError):
        shop.read(4, autocommit=True)
    shop.read(4)
    shop.sell(5)
    for token in (8, 6, 7):
        shop.read(token)
    shop.sell(9)
    with pytest.raises(StaleTokenError):
        shop.read(8)


@pytest.mark.slow
@pytest.mark.parametrize("written", [False, True], ids=["new key", "known key"])
@pytest.mark.parametrize(("database", "driver"), [("postgresql", "psycopg"), ("mysql", "pymysql")])
def test_a_reader_blocks_writers_but_not_readers(database, driver, written, request):
    shop = Shop(request.getfixturevalue(f"{database}_url"), driver)
    if written:
        shop.sell(5)
    writer = threading.Thread(target=shop.sell, args=(9,))

    def overlap():
        if written or database == "postgresql":  # On MySQL, the reader that inserts a row holds it alone.
            shop.read(6)
        writer.start()
        writer.join(0.15)
        assert (writer.is_alive(), shop.sold()) == (True, written)

    shop.read(7, before_commit=overlap)
    writer.join(20)
    assert shop.sold() == written + 1


def test_keys_are_compared_as_bytes(shop: Shop) -> None:
    shop.sell(12)
    shop.sell(10, "stock/43")
    shop.sell(10, "STOCK/42")
    shop.sell(10, "좌석/42")
    shop.sell(10, "stock/42'; DROP TABLE stock; --")
    for token, key in (
        (9, "stöck/42"),
        (8, "🎟"),
        (7, "🎫"),
        (6, "%s:token\\"),
        (5, "x" * 128),
        (4, "x" * 127),
    ):
        shop.sell(token, key)
    assert shop.sold() == 11


def test_rollback_restores_the_mark(shop: Shop) -> None:
    with pytest.raises(BusinessError):
        shop.sell(99, fail=True)
    shop.sell(10)
    assert shop.sold() == 1


def test_a_concurrent_stale_writer_blocks_and_is_then_refused(shop: Shop) -> None:
    shop.sell(5)
    refused: list[int] = []

    def stale() -> None:
        try:
            shop.sell(6)
        except StaleTokenError as error:
            refused.append(error.token)

    thread = threading.Thread(target=stale)

    def overlap() -> None:
        thread.start()
        thread.join(0.15)
        assert thread.is_alive()

    shop.sell(7, before_commit=overlap)
    thread.join(20)
    assert refused == [6]
    assert shop.sold() == 2


@pytest.mark.slow
@pytest.mark.parametrize(("database", "driver"), [("postgresql", "psycopg"), ("mysql", "pymysql")])
def test_concurrent_writers_commit_in_token_order(database, driver, request) -> None:
    shop = Shop(request.getfixturevalue(f"{database}_url"), driver)
    rng = random.Random(4)
    tokens = list(range(1, 41))
    rng.shuffle(tokens)
    passed: list[int] = []
    refused: list[tuple[int, int | None]] = []

    def work(mine: list[int]) -> None:
        for token in mine:
            try:
                shop.sell(token, before_commit=partial(passed.append, token))
            except StaleTokenError as error:
                refused.append((token, error.mark))

    threads = [threading.Thread(target=work, args=(tokens[number::4],)) for number in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    # The mark's row stays locked until the commit, so this is the commit order.
    assert passed == sorted(passed)
    assert all(mark is not None and mark > token for token, mark in refused)
    assert len(passed) + len(refused) == 40
    assert passed[-1] == 40
    assert shop.sold() == len(passed)


@pytest.mark.parametrize("token", [0, -1, 1 << 62, True, "7", 7.0, None])
def test_an_invalid_token_is_refused(token, sqlite_url) -> None:
    shop = Shop(sqlite_url, "sqlite3")
    with pytest.raises(ValueError, match="token"):
        shop.sell(token)
    assert shop.sold() == 0


@pytest.mark.parametrize("table", ["", "1x", "a b", "a;b", "a.b.c", 'a"', "x" * 64, "a\n"])
def test_an_invalid_table_name_is_refused(table: str) -> None:
    with pytest.raises(ValueError, match="table"):
        marks_schema("sqlite", table)


def test_other_databases_and_connections_are_refused() -> None:
    with pytest.raises(ValueError, match="oracle"):
        marks_schema("oracle")
    with pytest.raises(TypeError, match=r"builtins\.object"):
        advance_mark(object(), "key", 7)  # type: ignore[arg-type]


async def test_the_async_function_refuses_other_connections() -> None:
    with pytest.raises(TypeError, match="advance_mark"):
        await advance_mark_async(object(), "key", 7)


def test_the_error_can_be_pickled() -> None:
    error = pickle.loads(pickle.dumps(StaleTokenError("key", 1, 2)))
    assert (error.key, error.token, error.mark) == ("key", 1, 2)


@pytest.mark.parametrize("first_ends", ["commit", "rollback"])
def test_the_second_reader_of_a_new_key_blocks_writers_after_the_first_has_left(postgresql_url, first_ends):
    shop, engine = Shop(postgresql_url, "psycopg"), new_engine(postgresql_url)
    writer = threading.Thread(target=shop.sell, args=(9,))
    with engine.connect() as first, engine.connect() as second:
        for reader in (first, second):
            reader.exec_driver_sql("SET lock_timeout = '10s'")
            check_mark(reader, KEY, 7)
        getattr(first, first_ends)()
        writer.start()
        writer.join(0.3)
        assert (writer.is_alive(), shop.sold()) == (True, 0)
    writer.join(20)
    assert shop.sold() == 1


@pytest.mark.slow
@pytest.mark.parametrize(
    ("database", "driver"),
    [("postgresql", driver) for driver in ("psycopg", "django", "asyncpg", "async-psycopg", "async-session")]
    + [("mysql", "pymysql")],
)
def test_a_frozen_holder_blocks_the_next_only_for_its_idle_timeout(database, driver, request):
    url = request.getfixturevalue(f"{database}_url")
    frozen, following = Shop(url, driver), new_engine(url)

    def next_holder():
        with following.begin() as connection:
            if database == "postgresql":
                connection.exec_driver_sql("SET lock_timeout = '20s'")
            advance_mark(connection, KEY, 6)

    with pytest.raises(Exception, match=r"(?i)idle.in.transaction|closed|gone away|lost"):
        frozen.sell(5, idle_timeout=0.5, before_commit=next_holder)
    assert frozen.sold() == 0
    with pytest.raises(StaleTokenError):
        frozen.sell(5)


@pytest.mark.parametrize("idle_timeout", [0, -1, 86_401, float("nan"), True, "30"])
def test_an_invalid_idle_timeout_is_refused(idle_timeout, sqlite_url):
    with pytest.raises(ValueError, match="invalid idle_timeout"):
        Shop(sqlite_url, "sqlite3").sell(5, idle_timeout=idle_timeout)
