"""The table of scenarios, at the end of this file, and the functions that play them."""

import asyncio
import itertools
import re
from contextlib import contextmanager

from tests.fencing.contract.databases import DATABASES, PASS_GATE
from tests.fencing.contract.shop import KEY, until

POSTGRESQL, INNODB = ("postgresql",), ("mysql", "mariadb")
SERVERS = POSTGRESQL + INNODB
NO_LIMIT = {"idle_ms": 0}
EARLIER, LATER = 1, 2**62 - 1
"""Fencing tokens below and above all that a node grants."""

INTERRUPTS = ("cancel", "timeout", "signal")
BROKEN = (
    "connect|closed|terminat|EOF|I/O|reset|broken pipe|gone away|link failure|network error"
    "|EPIPE|socket has been ended"  # Node says this if it writes before it has read the end.
    r"|another operation \(2\) is in progress"  # So does asyncpg, once it has read the server's last error.
)
CAUSES = {
    "cancel": "cancel|abort|interrupt",
    "timeout": "timeout|timed out|deadline|not granted within",
    "signal": "cancel|abort|interrupt",
    "stopped query": "cancel|interrupt",
    "ended session": BROKEN,
    "lost request": BROKEN,
    "lost answer": BROKEN,
    "lost lease": "lost",
}
SPOILED = "missing|abort|roll|failed|ended"
STORED = "(is|are|was|were|be|been) (committed|stored)"
REACTION_S = 0.02
"""The time that a seller gets to react wrongly. A seller that is slower than this still passes."""


def inject(shop, fault):
    if fault in INTERRUPTS:
        shop.seller.ask("interrupt", how=fault)
        shop.seller.peek("ended", within_s=REACTION_S)
    elif fault == "lost lease":
        shop.node.expire(KEY)
        shop.seller.ask("extend")
    elif fault == "stopped query":
        shop.db.stop_queries()
        until(lambda: not shop.db.has_waiter(), "the query stops")
    elif fault == "ended session":
        links = set(shop.relay.links)  # A pool may open another at once.
        shop.db.end_sessions()
        until(lambda: not links & shop.relay.links, "the session ends")
    else:
        shop.relay.cut()


# --- Sales without a fault


def sale(shop, options, marked):
    shop.begin(**options)
    assert shop.db.sales() == []
    shop.seller.tell("return")
    shop.check(sold=True, marks=dict.fromkeys(marked, shop.token))


def largest_weight(shop):
    """PostgreSQL's default settings leave room for fewer than two such grants with an advisory lock on each slot."""
    shop.begin(keys=["hall"], limit=10_000, weight=10_000)
    if shop.driver.database in POSTGRESQL:
        assert shop.db.run(
            "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND pid <> pg_backend_pid()"
        ) == [(0,)]
    shop.seller.tell("return")
    shop.check(sold=True, marks={f"hall {slot}": shop.token for slot in range(10_000)})


def savepoint(shop):
    shop.begin()
    assert shop.step("sql", sql="SAVEPOINT optional")
    assert shop.step("sql", sql="SELECT * FROM missing", swallow=True)
    assert shop.step("sql", sql="ROLLBACK TO SAVEPOINT optional")
    shop.seller.tell("return")
    shop.check(sold=True)


def round_trips(shop):
    def fewest(transaction, **options):
        counts = []
        for _ in range(
            4
        ):  # Drivers spend extra trips on preparing statements, and pools on checking connections.
            before = shop.relay.trips
            transaction(**options)
            counts.append(shop.relay.trips - before)
        return min(counts)

    def fenced(**options):
        shop.start(**options)
        assert shop.proceeds()
        assert shop.step("sql", sql="SELECT 1")
        shop.commit()

    plain = fewest(lambda: shop.seller.ask("query", sql="SELECT 1"))
    # MySQL has no statement that locks several marks and returns them, and its readers take turns.
    others = [{"keys": [KEY, "aisle", "row"]}, {"shared": True}] if shop.driver.database in POSTGRESQL else []
    for options in ({}, *others):
        assert 0 < fewest(fenced, **options) <= plain + shop.driver.added_trips, options


def idle_limit_is_set(shop):
    for shared in (False, True):
        limit = idle_limit_of(shop, idle_ms=61_001, shared=shared)
        assert limit == (62_000 if shop.driver.database in INNODB else 61_001)


def connect_with_idle_limit(shop, seconds):
    shop.db.set_idle_limit(seconds)
    try:
        shop.connect()
    finally:
        shop.db.set_idle_limit(None)


def idle_limit_of(shop, **options):
    shop.begin(**options)
    assert shop.step("sql", sql=f"UPDATE sales SET token = {shop.db.idle_limit_ms}")
    shop.commit()
    (limit,) = shop.db.sales()
    shop.clear()
    return limit


def default_idle_limit(shop):
    for shared in (False, True):
        assert idle_limit_of(shop, lease_ms=77_000, shared=shared) == 77_000
    assert idle_limit_of(shop, idle_ms=0) == shop.db.no_idle_limit_ms
    connect_with_idle_limit(shop, 100)
    assert idle_limit_of(shop, lease_ms=77_000) == 77_000
    assert idle_limit_of(shop) == idle_limit_of(shop, idle_ms=0) == 100_000
    assert idle_limit_of(shop, idle_ms=200_000) == 200_000
    shop.connect()


def own_idle_limit_returns(shop):
    """The connection gets back the program's limit, which is not the server's default."""
    connect_with_idle_limit(shop, 7777)
    assert "7777" in shop.settings["value"]
    sale(shop, {}, [KEY])
    sale(shop, NO_LIMIT, [KEY])
    body_ends(shop, "fail")
    stale_token(shop, {})
    shop.connect()


def snapshot(shop):
    """The body sees the holder that it waited for, and all else that was committed before its own first read."""
    mark = f"INSERT INTO ticketing_marks VALUES ('{KEY}', 2) ON DUPLICATE KEY UPDATE token = 2"
    for options in ({}, {"shared": True}, {"keys": ["aisle", KEY]}):
        for _ in kinds_of_mark(shop):
            with shop.db.locking(mark, "COMMIT") as holder:
                holder.execute("INSERT INTO sales VALUES (1)")
                shop.start(**options)
                until(shop.db.has_waiter, "the mark waits")
            assert shop.proceeds(), shop.seller.peek("ended")
            shop.db.run("INSERT INTO sales VALUES (2)")
            # INSERT ... SELECT would be a locking read, which ignores the snapshot.
            assert shop.step("sql", sql="SELECT SUM(token) INTO @seen FROM sales")
            assert shop.step("sql", sql="INSERT INTO sales VALUES (@seen)")
            shop.commit()
            assert shop.db.sales() == [1, 2, 3], options


def serializable(shop):
    """A predicate lock on the marks would make the sales of other keys fail."""
    shop.db.run("ALTER ROLE CURRENT_USER SET default_transaction_isolation = serializable")
    try:
        shop.connect()
        assert "serializable" in shop.settings["value"]
        for options in ({"shared": True}, {}, {"keys": [KEY, "aisle"]}):
            shop.begin(**options)
            read = shop.db.run("SELECT relation::regclass::text FROM pg_locks WHERE mode = 'SIReadLock'")
            assert "ticketing_marks" not in str(read), options
            shop.commit()
    finally:
        shop.db.run("ALTER ROLE CURRENT_USER RESET default_transaction_isolation")
    shop.connect()


def mark_is_pruned(shop):
    """The key is new again, so the holder needs the advisory lock that stands in for a row."""
    for shared in (False, True):
        shop.sell()
        with shop.db.locking("DELETE FROM ticketing_marks", "COMMIT"):
            shop.start(shared=shared)
            until(shop.db.has_waiter, "the mark waits")
        shop.write()
        assert shop.db.run(f"SELECT pg_try_advisory_xact_lock(hashtextextended('{KEY}', 1))") == [(False,)]
        shop.commit()
        assert shop.db.marks() == ({} if shared else {KEY: shop.token})


def behind_pgbouncer(shop, pgbouncer):
    shop.relay.target = pgbouncer
    with shop.connected(pgbouncer=True):
        sale(shop, {"keys": ODD_KEYS}, ODD_KEYS)
        sale(shop, {"shared": True}, [])
        body_ends(shop, "fail")
        stale_token(shop, {})
        idle_limit_is_set(shop)
        assert [shop.read_settings(), shop.read_settings()] == [shop.settings] * 2


def behind_pgpool(shop, pgpool):
    """Pgpool sends a savepoint to the replica too, which fails unless Pgpool has seen the transaction begin."""
    shop.db.server.wait_for_replicas()
    shop.relay.target = pgpool
    with shop.connected():
        shop.begin()
        for sql in ("SAVEPOINT optional", "INSERT INTO sales VALUES (0)", "ROLLBACK TO SAVEPOINT optional"):
            assert shop.step("sql", sql=sql), shop.seller.peek("ended")
        shop.seller.tell("return")
        shop.check(sold=True)
        sale(shop, {"shared": True}, [])
        body_ends(shop, "fail")
        stale_token(shop, {})


# --- Errors


def body_ends(shop, ending):
    shop.begin()
    shop.seller.tell(ending)
    shop.check(sold=False, cause="sold out", status=500)


def statement_fails(shop, sql, cause, swallow=False):
    shop.begin()
    shop.seller.tell("sql", sql=sql, swallow=swallow)
    shop.carry_on()
    shop.check(sold=False, cause=cause, status=500)


def deadlock(shop, swallow, writes=False):
    """InnoDB rolls the whole transaction back, so whatever the body writes next has no mark."""
    for shared in (False, True):
        shop.begin(shared=shared)
        with shop.db.locking(PASS_GATE) as rival:
            # InnoDB's victim is the transaction that has changed fewer rows.
            rival.execute("INSERT INTO gate VALUES " + ", ".join(["(0)"] * 100))
            shop.seller.tell("sql", sql=PASS_GATE, swallow=swallow)
            until(shop.db.has_waiter, "the query waits")
            rival.execute("SELECT * FROM sales FOR UPDATE")
        if shop.proceeds() and (not writes or shop.step("sql", sql=shop.insert)):
            shop.seller.tell("return")
        shop.check(sold=False, cause="deadlock|roll|ended" if swallow else "deadlock")


def stale_token(shop, options):
    shop.db.run(f"INSERT INTO ticketing_marks VALUES ('{KEY}', {LATER})")
    shop.start(**options)
    assert not shop.proceeds()
    cause = f"{KEY}.* is stale: token {LATER} .*another cluster"
    shop.check(sold=False, cause=cause, status=503, marks={KEY: LATER})


def no_marks_table(shop):
    shop.db.run("ALTER TABLE ticketing_marks RENAME TO elsewhere")
    shop.start()
    assert not shop.proceeds()
    shop.db.run("ALTER TABLE elsewhere RENAME TO ticketing_marks")
    shop.check(sold=False, cause="ticketing_marks", status=500)


def hook(shop, name, cause):
    shop.begin(hook=name)
    shop.seller.tell("return")
    shop.check(sold=cause is None, cause=cause)


def body_ends_the_transaction(shop, method):
    """No write may follow without the mark. A block that cannot refuse the commit must admit it in its error."""
    shop.begin()
    if shop.step(method) and shop.step("sql", sql="INSERT INTO sales VALUES (0)"):
        shop.seller.tell("return")
    error = until(lambda: shop.seller.peek("ended"), "the call ends").get("error", "")
    assert 0 not in shop.db.sales()
    admitted = method == "commit" and re.search(STORED, error)
    shop.check(sold=False, cause="commit|roll|ended|already complete|forbidden", in_doubt=bool(admitted))


def body_ends_it_in_sql(shop, sql):
    """The block fails however the body goes on, and its error admits whatever is stored."""
    for ending in ("return", "fail"):
        shop.begin()
        if shop.step("sql", sql=sql) and shop.step("sql", sql="INSERT INTO sales VALUES (0)"):
            shop.seller.tell(ending)
        error = until(lambda: shop.seller.peek("ended"), "the call ends").get("error", "")
        stored = shop.db.sales()
        assert sql == "COMMIT" or shop.token not in stored
        assert not stored or re.search(STORED, error), error
        shop.db.run("DELETE FROM sales WHERE token = 0")
        shop.check(sold=False, cause="commit|roll|ended|sold out", in_doubt=bool(stored))


# --- The wait for the lock


@contextmanager
def queued(shop):
    with shop.broker.lock(KEY, wait=30):
        shop.start()
        until(lambda: shop.broker.inspect_sync(KEY).waiting, "the sale waits for its lock")
        yield


def waiter(shop):
    with queued(shop):
        assert not shop.db.has_transaction()
        if shop.driver.pooled:
            assert shop.read_settings() == shop.settings
    shop.write()
    shop.seller.tell("return")
    shop.check(sold=True)


def fault_in_the_queue(shop, fault):
    with queued(shop):
        inject(shop, fault)
        assert not shop.proceeds()
    shop.check(sold=False, cause=CAUSES[fault])


def outer_transaction(shop, late):
    with queued(shop) if late else shop.broker.lock(KEY, wait=30):
        shop.seller.ask("outer_begin", sql="INSERT INTO sales VALUES (0)")
        if not late:
            shop.start()
            assert not shop.proceeds()
    assert not shop.proceeds()
    assert shop.db.sales() == []
    shop.seller.ask("outer_commit")
    assert shop.db.sales() == [0]
    shop.clear()
    shop.check(sold=False, cause="already|in a transaction")


# --- Faults under the lock


def fault_in_the_body(shop, fault):
    shop.begin()
    inject(shop, fault)
    shop.seller.tell("return")
    shop.check(sold=False, cause=CAUSES[fault], status=503 if fault == "lost lease" else None)


def lost_connection(shop, options):
    """A driver that reconnects must not bring back a setting of the block, whenever it lost the connection."""

    def begin():
        shop.begin(**options)
        if shop.driver.pings:
            assert shop.step("ping")

    def cut():
        links = set(shop.relay.links)
        shop.relay.cut()
        until(lambda: not links & shop.relay.links, "the connection closes")

    for ending in ({"do": "return"}, {"do": "fail"}, {"do": "sql", "sql": PASS_GATE}):
        print(f"losing the connection before {ending}")
        begin()
        cut()
        shop.seller.send(ending)
        shop.carry_on()
        shop.check(sold=False, cause=f"{BROKEN}|sold out")
    for ending in ("return", "fail"):
        print(f"losing the connection after {ending}")
        begin()
        assert not shop.step(ending)
        cut()
        shop.check(sold=ending == "return", cause="sold out")


def unnoticed_loss(shop):
    shop.begin()
    shop.node.expire(KEY)
    shop.seller.tell("return")
    shop.check(sold=True)


def blocker(shop, step):
    return shop.db.locking(
        f"INSERT INTO ticketing_marks VALUES ('{KEY}', 0)" if step == "mark" else PASS_GATE
    )


def fault_in_a_blocked_step(shop, fault, step):
    in_doubt = step == "commit" and fault in shop.driver.signals
    outlasts = step == "commit" and not in_doubt and fault in ("cancel", "timeout", "lost lease")
    with blocker(shop, step):
        if step == "mark":
            shop.start()
        else:
            shop.begin()
            shop.seller.send({"do": "return"} if step == "commit" else {"do": "sql", "sql": PASS_GATE})
        until(shop.db.has_waiter, f"the {step} waits")
        inject(shop, fault)
        if outlasts and fault != "lost lease":
            assert shop.holders() == [shop.token]
    shop.carry_on()
    shop.check(sold=None if in_doubt else outlasts, cause=CAUSES[fault], in_doubt=in_doubt)


def query_timeout(shop, step):
    """The driver gives up on a statement that the server still runs, and then on the rollback behind it."""
    with shop.connected(query_timeout_ms=150):
        with blocker(shop, step):
            shop.start()
            # On a busy machine, an earlier statement may be the one that takes too long.
            assert not (
                shop.proceeds() and shop.step("sql", sql=shop.insert) and shop.step("sql", sql=PASS_GATE)
            )
        assert re.search(f"{CAUSES['timeout']}|cancel", shop.seller.hear("ended")["error"], re.IGNORECASE)
        shop.check_no_transaction()
        shop.check_next_holder()
        shop.read_settings()  # This would commit what the sale left behind.
        assert (shop.db.sales(), shop.db.marks()) == ([], {})


def held_trips(shop, phase, side):
    """Run one sale for each round trip of a phase, and yield while the relay holds that trip."""
    for trip in itertools.count(1):
        if phase != "begin":
            shop.begin()
        shop.relay.hold(trip, side)
        shop.start() if phase == "begin" else shop.seller.tell("return" if phase == "commit" else "fail")
        until(
            lambda: shop.relay.holding.is_set() or shop.seller.peek("working", "ended"), "the sale advances"
        )
        if not shop.relay.holding.is_set():
            break
        print(f"holding the {side} of round trip {trip}")
        yield
    assert trip > 1
    shop.relay.resume()
    shop.carry_on()
    assert bool(shop.seller.hear("ended").get("error")) == (phase == "rollback")


def fault_in_each_trip(shop, fault, phase):
    for _ in held_trips(shop, phase, "answer" if fault == "lost answer" else "request"):
        committed = bool(shop.db.sales())
        if shop.db.has_writer():
            assert shop.holders(), "the release has overtaken the end of the transaction"
        inject(shop, fault)
        shop.relay.resume()
        if phase == "begin":
            if shop.proceeds() and shop.step("sql", sql=shop.insert):
                shop.seller.tell("return")
            # A pool may replace a connection that breaks before the transaction has begun.
            shop.check(sold=False if fault in INTERRUPTS else None, cause=CAUSES[fault])
        elif phase == "commit":
            in_doubt = fault in shop.driver.signals or (fault == "lost answer" and committed)
            shop.check(sold=None, cause=CAUSES[fault], in_doubt=in_doubt)
        else:
            shop.check(sold=False, cause=f"sold out|{CAUSES[fault]}" if fault in INTERRUPTS else "sold out")


def frozen_holder(shop):
    with shop.connected():
        shop.begin(idle_ms=1500)
        links = set(shop.relay.links)
        shop.node.expire(KEY)
        shop.check_next_holder()
        until(lambda: not links & shop.relay.links, "the session ends")
        shop.seller.tell("return")
        shop.check(sold=False, cause=f"{BROKEN}|idle|lost")


def frozen_holder_without_options(shop):
    """The lease is still extended, as for a thread that hangs. Only the idle limit ends the transaction."""
    with shop.connected():
        shop.begin(lease_ms=3000)
        links = set(shop.relay.links)
        until(lambda: not links & shop.relay.links, "the session ends")
        shop.seller.tell("return")
        shop.check(sold=False, cause="idle_?timeout")


def cluster_dies(shop, make_cluster):
    cluster = make_cluster(3)
    cluster.start()
    leader = asyncio.run(cluster.wait_healthy(90))
    with shop.connected(config=str(cluster.folder / "client.toml")):
        shop.begin()
        leader.kill()
        first = shop.commit()
        shop.begin()  # The next leader has got the release.
        for node in cluster.others(leader):
            node.kill()
        assert [first, shop.commit()] == shop.db.sales()


# --- A worker of the last release on the same table


def old_fence(shop, worker, role, token, key=KEY, slot=None):
    database = {"database": shop.driver.database, "address": shop.db.address}
    permit = {"slot": slot, "slots": [] if slot is None else [slot]}
    worker.tell("fence", keys=[key], token=token, shared=role == "reader", **permit, **database)


def kinds_of_mark(shop):
    """A key is locked differently when it has no row, a reader's row and a writer's row."""
    for token in (None, 0, EARLIER):
        if token is not None:
            shop.db.run(f"INSERT INTO ticketing_marks VALUES ('{KEY}', {token})")
        yield
        shop.clear()


def waits_for_old(shop, role, old_role, old_worker):
    for _ in kinds_of_mark(shop):
        old_fence(shop, old_worker, old_role, LATER)
        assert old_worker.hear("ok")["value"] == "current"
        shop.start(shared=role == "reader")
        until(shop.db.has_waiter, f"the {role} waits")
        old_worker.ask("commit")
        if old_role == "writer":
            assert not shop.proceeds()
            shop.check(sold=False, cause="is stale", marks={KEY: LATER})
        else:
            shop.write()
            shop.commit()


def blocks_old(shop, role, old_role, old_worker):
    for _ in kinds_of_mark(shop):
        shop.begin(shared=role == "reader")
        old_fence(shop, old_worker, old_role, EARLIER)
        until(shop.db.has_waiter, f"the old {old_role} waits")
        shop.commit()
        assert old_worker.hear("ok")["value"] == ("stale" if role == "writer" else "current")
        old_worker.ask("rollback")


def outlasts_old_reader(shop, old_worker):
    """The first reader's rollback takes the new row away, so only the advisory lock protects the second."""
    for _ in kinds_of_mark(shop):
        old_fence(shop, old_worker, "reader", EARLIER)
        old_worker.hear("ok")
        shop.begin(shared=True)
        old_worker.ask("rollback")
        old_fence(shop, old_worker, "writer", LATER)
        until(shop.db.has_waiter, "the old writer waits")
        shop.commit()
        assert old_worker.hear("ok")["value"] == "current"
        old_worker.ask("rollback")


def old_reader_outlasts(shop, old_worker):
    for _ in kinds_of_mark(shop):
        shop.begin(shared=True)
        old_fence(shop, old_worker, "reader", EARLIER)
        assert old_worker.hear("ok")["value"] == "current"
        assert not shop.step("fail")
        shop.seller.hear("ended")
        shop.start()
        until(shop.db.has_waiter, "the writer waits")
        old_worker.ask("commit")
        shop.write()
        shop.commit()


def same_marks_as_old(shop, old_worker):
    """Both releases store a key of a set, a reader's key and a permit in the same row."""
    for options, keys, slot in (
        ({"keys": ODD_KEYS}, ODD_KEYS, None),
        ({"keys": ["é席🎟"], "shared": True}, ["é席🎟"], None),
        ({"keys": ["hall"], "limit": 2}, ["hall"], 0),
    ):
        shop.sell(**options)
        for key in keys:
            old_fence(shop, old_worker, "reader" if slot is None else "writer", EARLIER, key, slot)
            assert old_worker.hear("ok")["value"] == ("current" if "shared" in options else "stale"), key
        old_fence(shop, old_worker, "writer", LATER, keys[-1], slot)
        assert old_worker.hear("ok")["value"] == "current"
        old_worker.ask("commit")
        shop.start(**options)
        assert not shop.proceeds()
        assert "is stale" in shop.seller.hear("ended")["error"]
        shop.clear()


def readers_of_a_new_key(shop, old_worker):
    """When a key's first insert is rolled back, the readers behind it deadlock unless they take turns."""
    with blocker(shop, "mark"):
        old_fence(shop, old_worker, "reader", EARLIER)
        until(shop.db.has_waiter, "the old reader waits")
        shop.start(shared=True)
        until(lambda: shop.db.waiters() == 2, "both readers wait")
    assert old_worker.hear("ok")["value"] == "current"
    old_worker.ask("commit")
    shop.write()
    shop.commit()


def overlapping_sets(shop, old_worker):
    """A set that waits for its first key must hold no lock of its second."""
    for _ in kinds_of_mark(shop):
        old_fence(shop, old_worker, "writer", EARLIER)
        old_worker.hear("ok")
        shop.start(keys=["window", KEY])
        until(shop.db.has_waiter, "the set waits")
        old_fence(shop, old_worker, "writer", EARLIER, key="window")
        assert old_worker.hear("ok")["value"] == "current"
        old_worker.ask("commit")
        shop.write()
        assert dict.fromkeys(["window", KEY], shop.commit()) == shop.db.marks()


# --- The table


class Scenario:
    """A row of the table: `play(shop, *arguments, **fixtures)` runs for every driver that it applies to.

    `on` lists the databases that can stage it, and `needs` names a feature that a driver may lack. A costly scenario
    that does not depend on the driver runs `once` for each library and database.
    """

    def __init__(self, name, play, *arguments, on=DATABASES, needs=None, pools=True, once=False, fixtures=()):
        self.name, self.play, self.arguments, self.fixtures = name, play, arguments, fixtures
        self.on, self.needs, self.pools, self.once = on, needs, pools, once

    def applies_to(self, driver):
        lacking = driver.lacks.keys() & {self.name, self.needs}
        return driver.database in self.on and not lacking and (self.pools or not driver.pooled)


ODD_KEYS = ["o'hara", "back\\'slash\\", '"%s?$1$&:key{table}{keys}', "é席🎟", "NULL", "a,b);--"]
CONFLICTS = (("writer", "writer"), ("writer", "reader"), ("reader", "writer"))
OLD = {"fixtures": ["old_worker"], "once": True}

SCENARIOS = [
    Scenario("a sale", sale, {}, [KEY]),
    Scenario("a key set", sale, {"keys": ODD_KEYS}, ODD_KEYS),
    Scenario("a permit", sale, {"keys": ["hall"], "limit": 2}, ["hall 0"]),
    Scenario("a weight", sale, {"keys": ["hall"], "limit": 4, "weight": 3}, ["hall 0", "hall 1", "hall 2"]),
    Scenario("the largest weight", largest_weight, once=True),
    Scenario("a reader", sale, {"keys": ["".join(ODD_KEYS)], "shared": True}, []),
    Scenario("a savepoint", savepoint),
    Scenario("round trips", round_trips, on=SERVERS),
    Scenario("the idle limit is set", idle_limit_is_set, on=SERVERS),
    Scenario("the idle limit is the lease", default_idle_limit, on=SERVERS),
    Scenario("the idle limit is restored", own_idle_limit_returns, on=INNODB),
    Scenario("the snapshot is new", snapshot, on=INNODB),
    Scenario("serializable", serializable, on=POSTGRESQL, once=True),
    Scenario("the mark is pruned", mark_is_pruned, on=POSTGRESQL, once=True),
    Scenario("behind PgBouncer", behind_pgbouncer, on=POSTGRESQL, needs="pgbouncer", fixtures=["pgbouncer"]),
    Scenario("behind Pgpool", behind_pgpool, on=POSTGRESQL, fixtures=["pgpool"]),
    Scenario("a stale writer", stale_token, {}),
    Scenario("a stale reader", stale_token, {"shared": True}),
    Scenario("a stale key in a set", stale_token, {"keys": ["aisle", KEY, "window"]}),
    Scenario("no marks table", no_marks_table),
    Scenario("the body fails", body_ends, "fail"),
    Scenario("the body panics", body_ends, "panic", needs="panic"),
    Scenario("a statement fails", statement_fails, "SELECT * FROM missing", "missing"),
    Scenario(
        "the body swallows an error", statement_fails, "SELECT * FROM missing", SPOILED, True, on=POSTGRESQL
    ),
    Scenario(
        "the commit fails", statement_fails, "INSERT INTO sales TABLE sales", "duplicate key", on=POSTGRESQL
    ),
    Scenario("a deadlock", deadlock, False, on=INNODB),
    Scenario("a caught deadlock", deadlock, True, on=INNODB),
    Scenario("a write after a caught deadlock", deadlock, True, True, on=INNODB),
    Scenario("the body commits", body_ends_the_transaction, "commit", needs="commit"),
    Scenario("the body rolls back", body_ends_the_transaction, "rollback", needs="rollback"),
    Scenario("the body sends COMMIT", body_ends_it_in_sql, "COMMIT"),
    Scenario("the body sends ROLLBACK", body_ends_it_in_sql, "ROLLBACK"),
    Scenario("a hook fails before the commit", hook, "fail_before_commit", "hook failed", needs="hooks"),
    Scenario("a hook spoils the commit", hook, "spoil_before_commit", SPOILED, on=POSTGRESQL, needs="hooks"),
    Scenario("a hook fails after the commit", hook, "fail_after_commit", None, needs="hooks"),
    Scenario("a waiter holds nothing", waiter),
    Scenario("a transaction is open", outer_transaction, False, needs="outer"),
    Scenario("a transaction begins during the wait", outer_transaction, True, needs="outer", pools=False),
    *(Scenario(f"{fault} in the queue", fault_in_the_queue, fault, needs=fault) for fault in INTERRUPTS),
    *(Scenario(f"{fault} in the body", fault_in_the_body, fault, needs=fault) for fault in INTERRUPTS),
    Scenario("ended session in the body", fault_in_the_body, "ended session", on=SERVERS),
    Scenario("a write after a lost connection", lost_connection, {}, on=SERVERS),
    Scenario("a write after a lost connection without a limit", lost_connection, NO_LIMIT, on=INNODB),
    Scenario("lost lease in the body", fault_in_the_body, "lost lease"),
    Scenario(
        "lost lease in a blocked commit", fault_in_a_blocked_step, "lost lease", "commit", on=POSTGRESQL
    ),
    Scenario("an unnoticed loss", unnoticed_loss),
    *(
        Scenario(f"{fault} in a blocked {step}", fault_in_a_blocked_step, fault, step, on=on, needs=fault)
        for fault in (*INTERRUPTS, "stopped query", "ended session")
        for step, on in (("mark", SERVERS), ("query", SERVERS), ("commit", POSTGRESQL))
    ),
    *(
        Scenario(f"query timeout in a blocked {step}", query_timeout, step, on=SERVERS, needs="query_timeout")
        for step in ("mark", "query")
    ),
    *(
        Scenario(
            f"{fault} in each trip of the {phase}", fault_in_each_trip, fault, phase, on=SERVERS, needs=fault
        )
        for fault in (*INTERRUPTS, "lost request", "lost answer")
        for phase in ("begin", "commit", "rollback")
    ),
    *(
        Scenario(f"a {role} {verb} an old {old_role}", play, role, old_role, on=SERVERS, **OLD)
        for verb, play in (("waits for", waits_for_old), ("blocks", blocks_old))
        for role, old_role in CONFLICTS
    ),
    Scenario("a reader outlasts an old reader", outlasts_old_reader, on=POSTGRESQL, fixtures=["old_worker"]),
    Scenario("an old reader outlasts a reader", old_reader_outlasts, on=POSTGRESQL, **OLD),
    Scenario("a set overlaps an old set", overlapping_sets, on=SERVERS, **OLD),
    Scenario("the marks match an old worker's", same_marks_as_old, on=SERVERS, **OLD),
    Scenario("a reader takes turns with an old reader", readers_of_a_new_key, on=INNODB, **OLD),
    Scenario("a frozen holder", frozen_holder, on=SERVERS, once=True),
    Scenario("a frozen holder without options", frozen_holder_without_options, on=SERVERS, once=True),
    Scenario("the cluster dies", cluster_dies, on=POSTGRESQL, once=True, fixtures=["make_cluster"]),
]
SHORT = {
    "a sale",
    "a key set",
    "a savepoint",
    "round trips",
    "the idle limit is set",
    "the idle limit is the lease",
    "the idle limit is restored",
    "the snapshot is new",
    "behind Pgpool",
    "a stale key in a set",
    "the body fails",
    "a write after a caught deadlock",
    "the body commits",
    "the body rolls back",
    "the body sends COMMIT",
    "the body sends ROLLBACK",
    "a transaction is open",
    "cancel in the body",
    "ended session in the body",
    "a write after a lost connection",
    "a reader blocks an old writer",
    "the marks match an old worker's",
    "a frozen holder",
    "a frozen holder without options",
}
"""The short form of the contract, for the drivers that CI only samples."""
