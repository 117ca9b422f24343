"""The Python library's seller. Blocking sales run on the main thread, so that real signals reach them."""

import asyncio
import json
import math
import os
import queue
import signal
import sqlite3
import sys
import threading
from contextlib import AsyncExitStack, asynccontextmanager, nullcontext, suppress
from functools import partial

from django.db import transaction
from sqlalchemy import event, exc, make_url, text

from tests.fencing.contract.python_drivers import OPENERS, POOLS
from tests.fencing.tills import done, enter, run_blocking
from ticketing import TicketBroker
from ticketing.fencing import fenced_transaction, fenced_transaction_async


class SoftTimeoutError(Exception):
    """A time limit like Celery's, which drivers do not know."""


class Panic(BaseException):
    pass


def describe(error):
    text = f"{type(error).__name__}: {error} {getattr(error, '__notes__', '')}"
    return f"{text} from {describe(error.__cause__)}" if error.__cause__ else text


def report(name, error=None, **fields):
    if error is not None:
        fields |= {"error": describe(error)}
        fields |= {"status": getattr(error, "http_status", 500)}
    os.write(1, json.dumps({"event": name, **fields}).encode() + b"\n")


class DbApi:
    """How a program uses a connection without the block."""

    def __init__(self, db):
        self.db = db

    async def sql(self, statement):
        cursor = self.db.cursor()
        await done(cursor.execute(statement))
        has_rows = statement.startswith(("SELECT", "PRAGMA")) and " INTO " not in statement
        row = await done(cursor.fetchone()) if has_rows else None
        return row and next(iter(row.values() if isinstance(row, dict) else row))

    @asynccontextmanager
    async def transaction(self):
        if self.state() is False:
            yield
            await self.end("commit")
        else:
            await self.sql("BEGIN")
            yield
            await self.sql("COMMIT")

    async def end(self, method):
        await done(getattr(self.db, method)())

    def state(self):
        mode = getattr(self.db, "autocommit", None)
        return str(self.db.get_autocommit()) if callable(mode) else mode

    def autocommits(self):
        mode = self.state()
        if isinstance(self.db, sqlite3.Connection) and not isinstance(mode, bool):
            return self.db.isolation_level is None
        return mode in (True, "True")

    def ping(self):
        self.db.ping(True)

    async def reconnect(self):
        self.ping()


class Psycopg(DbApi):
    async def sql(self, statement):
        async with AsyncExitStack() as stack:
            if self.db.pgconn.pipeline_status:
                await enter(stack, self.db.pipeline())  # Its exit waits for the answer.
            return await super().sql(statement)

    def transaction(self):
        return self.db.transaction()


class Asyncpg(DbApi):
    async def sql(self, statement):
        return await self.db.fetchval(statement)

    def autocommits(self):
        return True

    def transaction(self):
        return self.db.transaction()


class Django(DbApi):
    @asynccontextmanager
    async def transaction(self):
        with transaction.atomic():
            yield
        if not self.db.autocommit:
            self.db.commit()

    def state(self):
        return self.db.get_autocommit()

    def ping(self):
        self.db.connection.ping(True)

    async def reconnect(self):
        self.db.close_if_unusable_or_obsolete()  # Django does this between requests.

    def add_hook(self, _name):
        transaction.on_commit(fail)


class SqlAlchemy(DbApi):
    def __init__(self, db):
        self.db = db() if callable(db) else db
        self._blocking = getattr(self.db, "sync_session", None) or getattr(
            self.db, "sync_connection", self.db
        )
        binds = getattr(self._blocking, "binds", None)
        self._options = {"bind_arguments": {"bind": next(iter(binds.values()))}} if binds else {}

    async def sql(self, statement):
        result = await done(self.db.execute(text(statement), **self._options))
        return result.scalar() if result.returns_rows else None

    def transaction(self):
        return self.db.begin()

    async def reconnect(self):
        await self.end("rollback")

    def add_hook(self, name):
        def spoil(db):
            with suppress(exc.DBAPIError):
                db.execute(text("SELECT * FROM missing"), **self._options)

        action, moment = name.split("_", 1)
        moment = moment if hasattr(self._blocking, "flush") else "commit"
        event.listen(self._blocking, moment, spoil if action == "spoil" else partial(fail), once=True)


def fail(*_):
    raise RuntimeError("hook failed")


def handle(db):
    kinds = {"psycopg": Psycopg, "asyncpg": Asyncpg, "django": Django, "sqlalchemy": SqlAlchemy}
    return kinds.get(db.__class__.__module__.partition(".")[0], DbApi)(db)


class Seller:
    def __init__(self):
        self.loop, self.jobs = asyncio.new_event_loop(), queue.SimpleQueue()
        self.opened, self.brokers = AsyncExitStack(), {}
        self.is_async = self.selling = False

    def serve(self):
        signal.signal(signal.SIGUSR1, self.on_signal)
        for work in (self.loop.run_forever, self.read):
            threading.Thread(target=work, daemon=True).start()
        for job in iter(self.jobs.get, None):
            job()

    def read(self):
        for line in sys.stdin:
            command = json.loads(line)
            do = command.pop("do")
            if do == "open":
                closed = threading.Event()
                self.submit(self.close(closed))
                closed.wait()
                self.is_async = command["driver"].startswith("async")
            if do == "sell":
                self.steps = asyncio.Queue() if self.is_async else queue.SimpleQueue()
                self.submit(self.sell(**command))
            elif do in ("interrupt", "extend"):
                getattr(self, do)(**command)
                report("ok")
            elif do in ("open", "query", "write", "reconnect", "outer_begin", "outer_commit"):
                self.submit(self.answer(getattr(self, do)(**command)))
            elif self.is_async:
                self.loop.call_soon_threadsafe(self.steps.put_nowait, (do, command))
            else:
                self.steps.put((do, command))
        os._exit(0)

    def submit(self, coroutine):
        if self.is_async:
            asyncio.run_coroutine_threadsafe(coroutine, self.loop)
        elif self.selling:
            run_blocking(coroutine)
        else:
            self.jobs.put(partial(run_blocking, coroutine))

    async def answer(self, command):
        try:
            report("ok", **await command or {})
        except Exception as error:
            report("ok", error)

    # --- Between sales

    async def close(self, closed):
        with suppress(Exception):
            await self.opened.aclose()
        closed.set()

    async def open(self, driver, url, config, query_timeout_ms=None, pgbouncer=False):
        url = make_url(url.replace("mysql:", "mysql+pymysql:"))
        self.broker = self.brokers[config] = self.brokers.get(config) or TicketBroker.from_config(config)
        options = {}
        if query_timeout_ms:
            options["read_timeout" if "mysql" in driver else "command_timeout"] = query_timeout_ms / 1000
        if pgbouncer and driver.endswith("pool"):
            options |= {"statement_cache_size": 0} if "asyncpg" in driver else {"prepare_threshold": None}
        if driver in POOLS:
            self.connect = await enter(self.opened, POOLS[driver](url, **options))
            self.source = {"connect": self.connect}
        else:
            db, _ = await enter(self.opened, OPENERS[url.get_backend_name()][driver](url, **options))
            self.connect, self.source = partial(nullcontext, db), {"connection": db}
        async with AsyncExitStack() as stack:
            self.autocommits = handle(await enter(stack, self.connect())).autocommits()

    async def write(self, sql):
        async with AsyncExitStack() as stack:
            db = handle(await enter(stack, self.connect()))
            await db.sql(sql)
            if not self.autocommits:
                await db.end("commit")

    async def reconnect(self):
        await handle(self.source["connection"]).reconnect()

    async def query(self, sql):
        async with AsyncExitStack() as stack:
            db = handle(await enter(stack, self.connect()))
            state = db.state()
            await enter(stack, db.transaction())
            return {"value": str(await db.sql(sql)), "state": state}

    async def outer_begin(self, sql):
        self.outer, db = AsyncExitStack(), handle(self.source["connection"])
        await enter(self.outer, db.transaction())
        await db.sql(sql)

    async def outer_commit(self):
        await self.outer.aclose()

    # --- A sale

    async def sell(
        self, keys, limit=None, weight=1, shared=False, lease_ms=250_000, idle_ms=None, hook=None, **options
    ):
        times = {"lease": lease_ms // 1000, "wait": 60}
        if limit:
            lock = self.broker.semaphore(keys[0], limit, weight=weight, **times)
        else:
            lock = (
                self.broker.lock_all(keys, **times)
                if keys[1:]
                else self.broker.lock(*keys, shared=shared, **times)
            )
        options |= self.source | ({} if idle_ms is None else {"idle_timeout": idle_ms / 1000 or math.inf})
        failure, self.selling = None, True
        try:
            if self.is_async:
                self.task = asyncio.current_task()
                async with (
                    asyncio.timeout(None) as self.limit,
                    fenced_transaction_async(lock, **options) as given,
                ):
                    await self.body(given, hook)
            else:
                with fenced_transaction(lock, **options) as given:
                    await self.body(given, hook)
        except BaseException as error:
            failure = error
        self.selling = False
        report("ended", failure)

    async def body(self, given, hook):
        connection, self.ticket = given if "connect" in self.source else (self.source["connection"], given)
        db = handle(connection)
        if hook:
            db.add_hook(hook)
        report("working", token=str(self.ticket.token))
        while True:
            do, step = await done(self.steps.get())
            if do == "return":
                return
            if do in ("fail", "panic"):
                raise (RuntimeError if do == "fail" else Panic)("sold out")
            with suppress(Exception) if step.get("swallow") else nullcontext():
                if do == "sql":
                    await db.sql(step["sql"])
                elif do == "ping":
                    db.ping()
                else:
                    await db.end(do)
            report("ran")

    def extend(self):
        self.ticket.extend_sync()

    def interrupt(self, how):
        async def cancel():
            if self.selling:
                self.task.cancel() if how == "cancel" else self.limit.reschedule(0)
                await asyncio.sleep(0)

        if self.is_async:
            asyncio.run_coroutine_threadsafe(cancel(), self.loop).result()
        else:
            self.how = how
            signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)

    def on_signal(self, _number, _frame):
        if self.selling:
            raise (
                KeyboardInterrupt if self.how == "signal" else SoftTimeoutError("interrupted by a time limit")
            )


if __name__ == "__main__":
    Seller().serve()
