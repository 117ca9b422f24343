"""SQLAlchemy's connections and sessions, blocking and asyncio.

Hooks run inside SQLAlchemy's commit, and can spoil the transaction there. The adapter therefore replaces `commit` on
the pool's proxy of the connection, which SQLAlchemy calls after the last hook, and checks the transaction in it.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import lru_cache, partial
from typing import Any

from ticketing.fencing import mysql
from ticketing.fencing.adapters._asyncpg import CheckedTransaction, has_known_state
from ticketing.fencing.adapters._base import Adapter, AsyncAdapter
from ticketing.fencing.adapters._loaded_objects import LoadedObjects, warn_of_snapshot
from ticketing.fencing.adapters._mysql import guard_under_orm
from ticketing.fencing.adapters.drivers import (
    Override,
    dialect_named,
    is_a,
    stop_query,
)
from ticketing.fencing.adapters.failures import (
    broken,
    is_database_error,
    is_from_signal_handler,
    log_failed_callback,
    raise_hidden_signal,
    refuse_commit,
    require_idle,
)
from ticketing.fencing.marks import (
    MYSQL,
    SQLITE,
    Marks,
    NoTransactionError,
)
from ticketing.fencing.shield import Shield


class SqlAlchemy(Adapter):
    def __init__(self, connection: Any, table: str) -> None:
        super().__init__(connection)
        self._table = table
        self._is_session = is_a(connection, "sqlalchemy.orm", "Session")
        self._taken: Any = None
        self._root: Any = None
        self._objects = LoadedObjects(connection)
        self._committing = False
        self._driver_committed = False
        self._nested = False
        """Whether the session runs inside a test's transaction."""

    @property
    def _core(self) -> Any:
        """The `Connection` for the marks. A session takes it from the pool at the first use."""
        if self._taken is None:
            self._taken = (
                _session_connection(self.connection, self._table) if self._is_session else self.connection
            )
            if not self._taken.in_transaction():
                self._taken.begin()  # The first statement would do this, and a "begin" listener may send BEGIN.
        return self._taken

    @property
    def dialect(self) -> str:
        return dialect_named(self._core.dialect.name)

    @property
    def driver(self) -> Any:
        pooled = self._core.connection
        # SQLAlchemy's asyncio adapter hides aiosqlite's transaction state, but it implements autocommit for asyncpg.
        return pooled.driver_connection if self.dialect == SQLITE else pooled.dbapi_connection

    @property
    def _is_mariadb(self) -> bool:
        return bool(self._core.dialect.is_mariadb)

    def query(self, statement: str, parameters: dict[str, object]) -> Sequence[Any]:
        result = self._core.execute(_text(statement), parameters)
        return result.all() if result.returns_rows else ()

    def require_idle(self) -> None:
        require_idle(not self.connection.in_transaction(), self.options.advice)
        bind: Any = getattr(self.connection, "bind", None)
        if is_a(bind, "sqlalchemy", "Connection") and bind.in_transaction():
            # SQLAlchemy's recipe for test suites asks for this mode.
            require_idle(self.connection.join_transaction_mode == "create_savepoint", self.options.advice)

    def begin(self) -> None:
        """Begin. A session takes its connection from the pool at the first statement."""
        self._root = self.connection.begin()

    def start(self, marks: Marks) -> None:
        from sqlalchemy import event

        if self._root is None:
            self.begin()
        self._nested = self._core.in_nested_transaction() or self._has_joined()
        if self._nested:
            self._remember_idle_limit(marks)
        unused = self.dialect == MYSQL and self._is_unused(marks)
        self.fence(marks, fresh=unused and not self._autocommits())
        self._watch()
        if self._ends_plainly:
            pooled = self._core.connection
            methods = {"commit": partial(self._commit_driver, pooled.commit)}
            if self._limited is not None:
                methods["rollback"] = partial(self._roll_back_and_restore, pooled.rollback)
            self._install(Override(pooled, **methods), *guard_under_orm(self.driver))
        if self._is_session:
            event.listen(self.connection, "before_commit", self._refuse_session_commit, insert=True)
            if self.options.reread is not False:
                read = self._objects.renew(self._core, by_default=self.options.reread is None)
                if read and self.dialect == MYSQL and not self._nested:
                    self._drop_snapshot(marks, unused=unused)

    def _is_open(self) -> bool:
        """Only MySQL is asked. Otherwise SQLAlchemy's own state is enough."""
        return mysql.is_open(self.execute, mariadb=self._is_mariadb, after_hooks=True)

    def _is_unused(self, marks: Marks) -> bool:
        """SQLAlchemy sends no BEGIN, and a hook may have used a table."""
        try:
            return self._ends_plainly and super()._is_unused(marks)
        except Exception as error:
            # SQLAlchemy wraps a time limit's exception if it arrives before the statement is sent.
            raise_hidden_signal(error, self._handled)
            if not (is_database_error(error) and self._is_connected):
                raise
            return False  # A proxy may refuse the question.

    def _autocommits(self) -> bool:
        native = self._core.connection.driver_connection
        if hasattr(native, "get_autocommit"):
            return bool(native.get_autocommit())
        return bool(int(self.execute("SELECT @@autocommit", {})[0]))

    def _limit_mysql(self, seconds: float, *, restorable: bool) -> None:
        # A two-phase session returns its connection to the pool without a call that the adapter sees.
        super()._limit_mysql(seconds, restorable=restorable and (self._ends_plainly or self._nested))

    def _drop_snapshot(self, marks: Marks, *, unused: bool) -> None:
        """Give the body a new transaction. The reread's snapshot would hide the writes behind a row lock's wait.

        The objects stay current across the gap: earlier holders fail at the committed marks, and a later holder's
        write makes the second fence fail. A reader has no such mark, and a hook's writes must not commit early.
        """
        if self._core.get_isolation_level() != "REPEATABLE READ":
            return
        if marks.shared or not unused:
            warn_of_snapshot(shared=marks.shared)
            return
        super().prepare()
        self.execute("COMMIT AND CHAIN", {})
        self.fence(marks._replace(idle_timeout=None), fresh=True)
        self._watch()

    def _has_joined(self) -> bool:
        """Whether the session has joined a transaction that it will not commit."""
        return self._is_session and _will_commit(self._root).get(self._core) is False

    @property
    def _ends_plainly(self) -> bool:
        """Whether the transaction ends with the driver's `commit` or `rollback`."""
        return not (self._nested or getattr(self.connection, "twophase", False))

    def _refuse_session_commit(self, session: Any) -> None:
        if not (self._committing or session.in_nested_transaction()):
            refuse_commit()

    def _commit_driver(self, commit: Callable[[], None]) -> None:
        try:
            if not self._committing:
                refuse_commit()
            transaction = getattr(self.driver, "_transaction", None)
            native = getattr(self.driver, "driver_connection", None)
            if is_a(transaction, "asyncpg.transaction", "Transaction") and has_known_state(native):
                self.driver._transaction = CheckedTransaction(native, transaction)
            else:
                super().prepare()
        except NoTransactionError:
            self._roll_back_driver()  # SQLAlchemy now takes the transaction for ended.
            raise
        commit()
        self._driver_committed = True
        self._remove_hooks()  # An `after_commit` hook may use the connection.
        self._restore_wait_timeout()

    def _roll_back_and_restore(self, rollback: Callable[[], None]) -> None:
        """If the body rolls its session back or closes it, the pool gets the connection before the block ends."""
        rollback()
        self._restore_wait_timeout()

    def prepare(self) -> None:
        if self.connection.get_transaction() is not self._root or not self._root.is_active:
            raise broken()
        if self._is_session:
            self.connection.flush()
            self._objects.restore_deleted()
            self.connection.flush()
        if self._core.invalidated or not self._core.in_transaction():
            raise broken()
        # A session with several databases might commit another one before `_commit_driver` runs.
        several = self._is_session and len(_will_commit(self._root)) != 1
        if several or not self._ends_plainly:
            super().prepare()
            self._watch()
        self._restore_idle_limit()
        if self._nested:
            self._restore_wait_timeout()

    def commit(self) -> None:
        self._committing = True
        try:
            self._root.commit()
        except BaseException as error:
            # Only this private state shows that the error is a hook's. A hook of our own would run after the others.
            state = getattr(getattr(self._root, "_state", None), "name", "")
            if not (state == "COMMITTED" or (state == "CLOSED" and self._driver_committed)):
                raise
            self._finish_after_failed_hook()
            if not isinstance(error, Exception):
                raise
            log_failed_callback("after_commit", error)
        self.committed = True
        self._remove_hooks()

    def _finish_after_failed_hook(self) -> None:
        """Do the steps that the session has skipped, or it would refuse every further statement."""
        self.committed = True
        if self.connection.get_transaction() is self._root:
            if self.connection.expire_on_commit:
                self.connection.expire_all()
            self._root.close()

    def _remove_hooks(self) -> None:
        from sqlalchemy import event

        self._remove_overrides()
        hook = (self.connection, "before_commit", self._refuse_session_commit)
        if self._is_session and event.contains(*hook):
            event.remove(*hook)

    @property
    def _is_connected(self) -> bool:
        """Once a session has closed its connection, the driver's may already serve another caller."""
        return self._taken is not None and not (self._taken.closed or self._taken.invalidated)

    def _roll_back_driver(self) -> None:
        """SQLAlchemy sends no rollback after a failed commit, or if a rollback hook raises."""
        if not self._is_connected:
            return
        pooled = self._taken.connection
        try:
            stop_query(pooled.dbapi_connection, self._handled)
            if self._ends_plainly:
                pooled.rollback()
            self._restore_wait_timeout()
        except BaseException as error:
            self._close()
            if not isinstance(error, Exception) or is_from_signal_handler(error):
                raise

    def _roll_back(self) -> None:
        self._remove_hooks()
        try:
            if self._is_session:
                self._objects.restore_deleted()
                self._roll_back_savepoints()
        finally:
            self._roll_back_driver()
            self.connection.rollback()

    def _roll_back_savepoints(self) -> None:
        """A session rolls back to each open savepoint, which would fail after the driver's rollback."""
        while self._is_connected and (savepoint := self.connection.get_nested_transaction()):
            stop_query(self._taken.connection.dbapi_connection, self._handled)
            savepoint.rollback()

    def _discard(self, _driver: Any, /) -> None:
        self._close()

    def _close(self) -> None:
        if self._is_connected:
            self._taken.invalidate()


class AsyncSqlAlchemy(AsyncAdapter):
    """Runs the blocking adapter through `run_sync`."""

    def __init__(self, connection: Any, table: str) -> None:
        super().__init__(connection)
        self._table = table
        self._blocking: SqlAlchemy | None = None

    async def _run(self, step: Callable[..., None], *arguments: object) -> None:
        def call(connection: Any) -> None:
            self._blocking = self._blocking or SqlAlchemy(connection, self._table)
            self._blocking.options = self.options
            try:
                step(self._blocking, *arguments)
            finally:
                self.committed = self._blocking.committed

        await self.connection.run_sync(call)

    async def create_marks(self, table: str) -> None:
        await self._run(SqlAlchemy.create_marks, table)

    async def fence(self, marks: Marks) -> None:
        await self._run(SqlAlchemy.fence, marks)

    async def require_idle(self) -> None:
        await self._run(SqlAlchemy.require_idle)

    async def start(self, marks: Marks, shield: Shield) -> None:
        await shield.finish(lambda: self._run(SqlAlchemy.begin))
        shield.raise_cancellation()
        await self._run(SqlAlchemy.start, marks)

    async def prepare(self) -> None:
        await self._run(SqlAlchemy.prepare)

    async def commit(self) -> None:
        await self._run(SqlAlchemy.commit)

    async def abort(self) -> None:
        await self._run(SqlAlchemy.abort)


@lru_cache(maxsize=256)
def _text(statement: str) -> Any:
    from sqlalchemy import BigInteger, bindparam, text

    types = [bindparam("token", type_=BigInteger)] if ":token" in statement else []
    return text(statement).bindparams(*types)


def _will_commit(root: Any) -> dict[Any, bool]:
    """Return the connections of a session's transaction, and whether the session will commit each.

    SQLAlchemy keeps this private. If its form is unknown, the result is empty, and the adapter checks the transaction
    both before and during the commit.
    """
    try:
        return {connection: commits for connection, _, commits, _ in root._connections.values()}
    except (AttributeError, TypeError, ValueError):
        return {}


def _session_connection(session: Any, table: str) -> Any:
    """Use the session's default bind, else the marks table's bind, else the only engine in `binds`."""
    from sqlalchemy.exc import UnboundExecutionError

    try:
        return session.connection()
    except UnboundExecutionError:
        # SQLAlchemy 2.0 has no public `binds`.
        binds = getattr(session, "binds", None) or getattr(session, "_Session__binds", None)
        if not binds:
            raise
    engines = {engine for target, engine in binds.items() if getattr(target, "fullname", None) == table}
    engine, *others = engines or set(binds.values())
    if others:
        # A mark in another database would commit separately from the write.
        raise ValueError(
            "cannot choose a database for the mark: the session is bound to several;"
            ' pass session.connection(bind_arguments={"mapper": YourModel})'
        )
    return session.connection(bind_arguments={"bind": engine})
