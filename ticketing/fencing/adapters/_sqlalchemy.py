"""SQLAlchemy's connections and sessions, blocking and asyncio."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Any

from ticketing.fencing.adapters._base import Adapter, AsyncAdapter
from ticketing.fencing.adapters.drivers import (
    dialect_named,
    is_a,
)
from ticketing.fencing.adapters.failures import (
    broken,
    log_failed_callback,
    require_idle,
)
from ticketing.fencing.marks import (
    SQLITE,
    Marks,
)


class SqlAlchemy(Adapter):
    def __init__(self, connection: Any, table: str) -> None:
        super().__init__(connection)
        self._table = table
        self._is_session = is_a(connection, "sqlalchemy.orm", "Session")
        self._taken: Any = None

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

    def execute(self, statement: str, parameters: dict[str, object]) -> Any:
        from sqlalchemy import BigInteger, bindparam, text

        types = [bindparam("token", type_=BigInteger)] if ":token" in statement else []
        result = self._core.execute(text(statement).bindparams(*types), parameters)
        return result.first() if result.returns_rows else None

    def require_idle(self) -> None:
        require_idle(not self.connection.in_transaction())
        bind: Any = getattr(self.connection, "bind", None)
        if is_a(bind, "sqlalchemy", "Connection") and bind.in_transaction():
            # SQLAlchemy's recipe for test suites asks for this mode.
            require_idle(self.connection.join_transaction_mode == "create_savepoint")

    def begin(self) -> None:
        """Begin. A session takes its connection from the pool at the first statement."""
        self._root = self.connection.begin()

    def prepare(self) -> None:
        """Flush a session, and check the transaction."""
        if self.connection.get_transaction() is not self._root or not self._root.is_active:
            raise broken()
        if self._is_session:
            self.connection.flush()
        super().prepare()

    def commit(self) -> None:
        """Commit."""
        try:
            self._root.commit()
        except Exception as error:
            # Only this private state shows that the error is a hook's. A hook of our own would run after the others.
            if getattr(getattr(self._root, "_state", None), "name", "") == "COMMITTED":
                self._finish_after_failed_hook(error)
                return
            # SQLAlchemy sends no rollback after a failed commit, but SQLite keeps that transaction open.
            if not (self._core.closed or self._core.invalidated):
                with suppress(Exception):
                    self._core.connection.rollback()
            raise
        self.committed = True

    def _finish_after_failed_hook(self, error: Exception) -> None:
        """Do the steps that the session has skipped, or it would refuse every further statement."""
        self.committed = True
        if self.connection.expire_on_commit:
            self.connection.expire_all()
        self._root.close()
        log_failed_callback("after_commit", error)

    def abort(self) -> None:
        """Roll back."""
        self.connection.rollback()


class AsyncSqlAlchemy(AsyncAdapter):
    """Runs the blocking adapter through `run_sync`."""

    def __init__(self, connection: Any, table: str) -> None:
        super().__init__(connection)
        self._table = table
        self._blocking: SqlAlchemy | None = None

    async def _run(self, step: Callable[..., None], *arguments: object) -> None:
        def call(connection: Any) -> None:
            self._blocking = self._blocking or SqlAlchemy(connection, self._table)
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

    async def begin(self) -> None:
        await self._run(SqlAlchemy.begin)

    async def start(self, marks: Marks) -> None:
        await self._run(SqlAlchemy.start, marks)

    async def prepare(self) -> None:
        await self._run(SqlAlchemy.prepare)

    async def commit(self) -> None:
        await self._run(SqlAlchemy.commit)

    async def abort(self) -> None:
        await self._run(SqlAlchemy.abort)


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
