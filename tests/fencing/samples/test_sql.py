"""The manual's plain SQL, as a caller in any language would send it."""

import re
from contextlib import closing

import pytest

from tests.fencing.samples.check import DECLINED, FAILED, WROTE, check
from tests.fencing.samples.published import FENCING, SELL, old_sample, sample
from tests.fencing.samples.search import whole_in_ci
from tests.fencing.samples.sql_stores import MySQL
from tests.support import sampling
from tests.support.runbook import examples

pytestmark = pytest.mark.process

READ = "SELECT owner FROM seats WHERE id = 17;"


@pytest.fixture(
    params=sampling.sample(["postgresql", "mariadb", "mysql", "sqlite"], ["postgresql", "mariadb", "sqlite"])
)
def store(request):
    if request.param in ("postgresql", "sqlite"):
        yield request.getfixturevalue(request.param)
    else:
        with closing(MySQL(request.getfixturevalue(f"{request.param}_server"))) as store:
            yield store


def fence(store, role):
    scripts = examples("docs/reference/fencing-sql.md", role, "sql")
    return dict(zip(["postgresql", "mysql", "sqlite"], scripts, strict=True))[store.dialect]


def statements(script):
    return [each + ";" for each in re.sub(r"--.*", "", script).split(";")[:-1]]


def sell_the_seat(search, store, anna, ben):
    """Each buyer is a function of the token, and of `send`, which returns a script's last value or row count."""

    def run(holder):
        def send(script):
            values = {"key": ticket.key, "token": ticket.token, "owner": holder.name}
            for each in statements(holder.with_idle_limit(script)):
                cursor.execute(
                    each if store.dialect == "sqlite" else re.sub(r":(\w+)", r"%(\1)s", each), values
                )
            return cursor.fetchall()[0][0] if cursor.description else cursor.rowcount

        cursor = holder.cleanup.enter_context(closing(store.connect(holder))).cursor()
        holder.begin()
        with closing(holder.broker().lock("seat/17").acquire_sync()) as ticket:
            try:
                return (anna if holder.name == "anna" else ben)(ticket.token, send)
            except store.error:
                return FAILED

    owners = "SELECT owner FROM seats WHERE owner IS NOT NULL"
    search(store, run, lambda *answers: check(*answers, store.column(owners), places=1))


def writer(store):
    def buy(token, send):
        if send("BEGIN;" + fence(store, "Writers")) != token:
            send("ROLLBACK;")
            return FAILED
        owner = send(READ)
        send("COMMIT;" if owner else "UPDATE seats SET owner = :owner WHERE id = 17; COMMIT;")
        return DECLINED if owner else WROTE

    return buy


def test_writers(search, store):
    sell_the_seat(search, store, writer(store), writer(store))


def test_readers(search, store):
    def look(token, send):
        if send("BEGIN;" + fence(store, "Readers")) > token:
            send("ROLLBACK;")
            return FAILED
        assert send(READ) == send(READ), "the seat changed under its reader"
        send("COMMIT;")
        return DECLINED

    sell_the_seat(search, store, look, writer(store))


def sell_a_single_row(search, store, script):
    def buy(_token, send):
        for statement in statements(script):
            result, reads = send(statement), "SELECT" in statement
            if reads and result:
                return DECLINED
            if not reads and result == 0:
                return FAILED
        return WROTE

    sell_the_seat(search, store, buy, buy)


@whole_in_ci
def test_a_single_row(search, store):
    sell_a_single_row(search, store, sample(f"{SELL}/single-row.md", "token <= :token"))


@whole_in_ci
def test_the_single_row_of_1_6_is_sold_twice(search, postgresql):
    with pytest.raises(AssertionError, match="sold twice"):
        sell_a_single_row(search, postgresql, READ + old_sample(FENCING, "token <= :token"))
