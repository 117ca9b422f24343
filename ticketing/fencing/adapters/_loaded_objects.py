"""Bring the objects that a SQLAlchemy session loaded before the lock up to date.

A session answers `get` and queries with the objects that it has. Expiring them would make asyncio code fail at its
next attribute, and a full refresh would drop deferred columns and widen filtered collections. So one query for each
class compares the loaded columns, and only those that differ are refreshed.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from enum import Enum
from functools import partial
from typing import Any
from uuid import UUID

from ticketing.fencing.adapters.drivers import Override, is_a
from ticketing.fencing.adapters.failures import LOGGER, is_from_signal_handler
from ticketing.fencing.marks import DIALECTS, MYSQL, POSTGRESQL

_BATCH = 500
"""Objects per query, which keeps its parameters below every database's limit."""

_MANY = 200
"""From this many objects on, a block without the `reread` option warns of the cost."""

_CHOOSE = (
    "Pass reread=True to get the database's values and types, or reread=False to leave the session's objects as"
    " they are and refresh what you need inside the block"
)

_SEE_DELETED = ("expire", "expire_all", "expunge_all")
"""The session's methods that must also reach the hidden objects of deleted rows, or those would keep old values."""

_warned: set[str] = set()
"""The subjects of the warnings so far. The application's models bound their number."""


class LoadedObjects:
    """A session's objects, during one block."""

    def __init__(self, session: Any) -> None:
        self._session = session
        self._missing: set[Any] = set()  # The states of the objects whose rows were not found.
        self._hidden: list[Any] = []
        self._override: Override | None = None
        self._by_default = False
        self._dialect = ""

    def renew(self, connection: Any, *, by_default: bool) -> bool:
        """Reread what is loaded from the database of `connection`, and return whether there was anything.

        This warns of what may still be out of date. `by_default` means that the caller has not asked for the reread.
        It then also warns of what it changes, and keeps a value that the database only stores in another form.
        """
        from sqlalchemy import inspect

        self._by_default, self._dialect = by_default, DIALECTS[connection.dialect.name]
        groups: dict[tuple[Any, tuple[str, ...]], list[Any]] = defaultdict(list)
        objects = list(self._session.identity_map.values())  # The session's own references are weak.
        for state in map(inspect, objects):
            for relation in state.mapper.relationships:
                if relation.key in state.dict and relation.direction.name != "MANYTOONE":
                    _warn(str(relation), "a reload could widen a filtered relationship")
            if not (names := _loaded_columns(state)):
                continue
            if state.identity_token is None:
                groups[state.mapper, names].append(state)
            else:
                _warn(state.class_.__name__, "it has an identity token")
        if by_default and (count := sum(map(len, groups.values()))) >= _MANY:
            _log_once(
                "many objects",
                f"The fenced transaction rereads all {count} objects of its session while it holds the lock. {_CHOOSE}",
            )
        # On PostgreSQL a failed query spoils the transaction.
        saved = bool(groups) and connection.dialect.name == POSTGRESQL
        if saved:
            connection.exec_driver_sql("SAVEPOINT ticketing_reread")
        for (mapper, names), states in groups.items():
            try:
                self._renew_class(connection, mapper, names, states)
            except Exception as error:
                # The query may need something that only the body sets, such as a tenant.
                if connection.invalidated or is_from_signal_handler(error):
                    raise
                if saved:
                    connection.exec_driver_sql("ROLLBACK TO SAVEPOINT ticketing_reread")
                _warn(mapper.class_.__name__, f"the query failed with {error!r}")
        if saved:
            connection.exec_driver_sql("RELEASE SAVEPOINT ticketing_reread")
        return bool(groups)

    def _renew_class(self, connection: Any, mapper: Any, names: Sequence[str], states: Sequence[Any]) -> None:
        from sqlalchemy import select, tuple_

        if self._session.get_bind(mapper).engine is not connection.engine:
            _warn(mapper.class_.__name__, "it belongs to another engine than the marks")
            return
        key = [
            getattr(mapper.class_, mapper.get_property_by_column(column).key) for column in mapper.primary_key
        ]
        query = select(*key, *(getattr(mapper.class_, name) for name in names))
        with self._session.no_autoflush:
            for first in range(0, len(states), _BATCH):
                batch = {state.identity: state for state in states[first : first + _BATCH]}
                wanted = tuple_(*key).in_(list(batch)) if key[1:] else key[0].in_([each for (each,) in batch])
                rows = {
                    row[: len(key)]: row[len(key) :] for row in self._session.execute(query.where(wanted))
                }
                # A missing row is deleted, or hidden by one of the application's filters. A refresh tells which.
                changes = {
                    state: changed
                    for identity, state in batch.items()
                    if (changed := self._changed(state, names, rows[identity]) if identity in rows else names)
                }
                if changes and _has_namesake(connection, mapper):
                    _warn(mapper.class_.__name__, "several schemas have its table, and the model names none")
                    return
                for state, changed in changes.items():
                    if mapper.version_id_col is not None:
                        _warn(
                            f"{mapper.class_.__name__}.{changed[0]}",
                            "a reload would defeat its version check",
                        )
                    elif state.identity not in rows and _has_row_security(connection, mapper):
                        _warn(mapper.class_.__name__, "row-level security may hide its row")
                    elif not self._refresh(state, changed):
                        self._note_missing(state)

    def _changed(self, state: Any, names: Sequence[str], values: Sequence[object]) -> list[str]:
        stored = zip(names, values, strict=True)
        return [name for name, value in stored if not self._keeps(state, name, state.dict[name], value)]

    def _keeps(self, state: Any, name: str, held: object, stored: object) -> bool:
        """Return whether the object keeps its value, and warn if that differs from the stored one."""
        if (held == stored) is True:  # An array's comparison returns an array, which counts as a change.
            return True
        if not (self._by_default and _is_other_form(held, stored, self._dialect)):
            return False
        attribute = f"{state.class_.__name__}.{name}"
        _log_once(
            f"kept {attribute}",
            f"The fenced transaction kept your value of {attribute}, although the database returns it in another"
            " form, and the two do not compare as equal. Assign values in the column's own form, pass reread=True to"
            " get that form, or pass reread=False to leave the session's objects as they are",
        )
        return True

    def _refresh(self, state: Any, names: Sequence[str]) -> bool:
        """Reload these attributes where that is safe, and return False if the row is missing."""
        from sqlalchemy.exc import InvalidRequestError
        from sqlalchemy.orm.attributes import set_committed_value

        if not (columns := _replaceable(state, names)):
            return True
        before = {name: state.dict[name] for name in (*columns, *_references(state, columns))}
        try:
            self._session.refresh(state.obj(), list(before))
        except BaseException as error:
            for name, value in before.items():  # `refresh` has expired them.
                set_committed_value(state.obj(), name, value)
            if not isinstance(error, InvalidRequestError):
                raise
            return False
        for name in columns:
            old, new = before[name], state.dict.get(name)
            if self._keeps(state, name, old, new):
                if (old == new) is not True:
                    set_committed_value(state.obj(), name, old)
            elif self._by_default:
                attribute = f"{state.class_.__name__}.{name}"
                _log_once(
                    f"replaced {attribute}",
                    f"The fenced transaction replaced {attribute} with the database's current value, so a check"
                    f" against the value from before the lock cannot see the change. {_CHOOSE}",
                )
        return True

    def _note_missing(self, state: Any) -> None:
        """Keep `get` from finding a deleted row. The object stays, because the body may insert the row again."""
        session = self._session
        if self._override is None:
            methods: dict[str, Callable[..., Any]] = {
                name: partial(self._with_deleted, getattr(session, name)) for name in _SEE_DELETED
            }
            get = "_get_impl" if hasattr(session, "_get_impl") else "get"  # `Query.get` bypasses `get`.
            methods[get] = partial(self._get, getattr(session, get))
            methods["merge"] = partial(self._merge, session.merge)
            if hasattr(session, "merge_all"):
                methods["merge_all"] = partial(self._merge_all, session.merge_all)
            self._override = Override(session, **methods)
            self._override.install()
        self._missing.add(state)

    def _get(self, get: Callable[..., Any], *arguments: object, **options: object) -> Any:
        from sqlalchemy import inspect

        found = get(*arguments, **options)
        if found is None or (state := inspect(found)) not in self._missing:
            return found
        with self._session.no_autoflush:
            exists = self._refresh(state, _loaded_columns(state))
        self._missing.remove(state)
        if exists:
            return found
        # The body may now add another object with this key. Unlike `expunge`, this keeps the old one usable.
        self._hidden.append(found)
        self._session.identity_map.safe_discard(state)
        return None

    def _merge(
        self, merge: Callable[..., Any], instance: object, *arguments: object, **options: object
    ) -> Any:
        self._free_keys_of(instance)
        return merge(instance, *arguments, **options)

    def _merge_all(
        self, merge_all: Callable[..., Any], instances: Iterable[object], **options: object
    ) -> Any:
        for instance in (listed := list(instances)):
            self._free_keys_of(instance)
        return merge_all(listed, **options)

    def _free_keys_of(self, instance: object) -> None:
        """A new object must be inserted. `merge` would copy it into the object of the deleted row that had its key."""
        from sqlalchemy.orm import object_mapper
        from sqlalchemy.orm.attributes import instance_state

        mapper, root = object_mapper(instance), instance_state(instance)
        for state in (root, *(child for _, _, child, _ in mapper.cascade_iterator("merge", root))):
            if state.transient:
                self._get(
                    self._session.identity_map.get, state.mapper.identity_key_from_instance(state.obj())
                )

    def _with_deleted(self, method: Callable[..., None], *arguments: object, **options: object) -> None:
        from sqlalchemy import inspect

        known = self._session.identity_map
        hidden = [each for each in map(inspect, self._hidden) if each.persistent and each.key not in known]
        try:
            for state in hidden:
                known.add(state)
            method(*arguments, **options)
        finally:
            for state in hidden:
                known.safe_discard(state)

    def restore_deleted(self) -> None:
        """Return the objects of deleted rows to the session, so that it reports a write to one as it always does."""
        from sqlalchemy import inspect

        if self._override is not None:
            self._override.remove()
        known = self._session.identity_map
        while self._hidden:
            state = inspect(self._hidden[-1])
            if state.persistent and (state.modified or state.key not in known):
                known.replace(state)
            self._hidden.pop()


def _loaded_columns(state: Any) -> tuple[str, ...]:
    """Leave out pending changes, and the values of `with_expression`, which only their own query can compute."""
    return tuple(
        column.key
        for column in state.mapper.column_attrs
        if column.key in state.dict
        and column.key not in state.committed_state
        and not dict(column.strategy_key).get("query_expression")
    )


def _is_other_form(held: object, stored: object, dialect: str) -> bool:
    """Whether `stored` is `held` in the form that the database gives it, as a float becomes a `Decimal`."""
    if isinstance(held, datetime) and isinstance(stored, datetime):
        return _same_time(held, stored, dialect)
    if isinstance(held, float | Decimal) and isinstance(stored, float | Decimal):
        return Decimal(str(held)) == Decimal(str(stored))
    if isinstance(held, str) and isinstance(stored, Enum):
        return held == stored.name
    return (
        isinstance(held, str | UUID) and isinstance(stored, str | UUID | Decimal) and str(held) == str(stored)
    )


def _same_time(held: datetime, stored: datetime, dialect: str) -> bool:
    if bool(held.tzinfo) == bool(stored.tzinfo):
        return False
    # PostgreSQL converts a time to the session's zone, which is usually UTC. The other drivers drop the offset.
    if held.tzinfo and dialect == POSTGRESQL:
        held = held.astimezone(UTC)
    gap = abs(held.replace(tzinfo=None) - stored.replace(tzinfo=None))
    whole_seconds = dialect == MYSQL and not stored.microsecond
    return gap < timedelta(seconds=1) if whole_seconds else not gap


def _replaceable(state: Any, names: Sequence[str]) -> list[str]:
    """Leave out, with a warning, each value that may hold a change which the session has not seen."""
    kept = [name for name in names if _can_change_unseen(state.dict[name])]
    for name in kept:
        _warn(f"{state.class_.__name__}.{name}", "a reload would undo any change that was made in place")
    return [name for name in names if name not in kept]


def _can_change_unseen(value: Any) -> bool:
    parts: Iterable[object] = [value]
    if is_a(value, "sqlalchemy.ext.mutable", "MutableDict", "MutableList", "MutableSet"):
        parts = value.values() if isinstance(value, dict) else value  # These track only their top level.
    # By Python's convention, only an immutable type has a hash of its value.
    return any(part is not None and type(part).__hash__ in (None, object.__hash__) for part in parts)


def _has_namesake(connection: Any, mapper: Any) -> bool:
    """Whether the query may have read another tenant's table, because the body has yet to set `search_path`."""
    unqualified = [table for table in mapper.tables if connection.schema_for_object(table) is None]
    return _ask_catalog(connection, "count(*) > count(DISTINCT relname)", unqualified)


def _has_row_security(connection: Any, mapper: Any) -> bool:
    return _ask_catalog(connection, "bool_or(row_security_active(oid))", mapper.tables)


def _ask_catalog(connection: Any, aggregate: str, tables: Sequence[Any]) -> bool:
    """Evaluate a condition over PostgreSQL's tables and views that have these tables' names."""
    from sqlalchemy import column, literal_column, select, text

    if not tables or connection.dialect.name != POSTGRESQL:
        return False
    named = column("relname").in_([str(table.name) for table in tables])
    query: Any = select(literal_column(aggregate)).select_from(text("pg_catalog.pg_class"))
    own = text("relkind IN ('r', 'p', 'v') AND relnamespace <> to_regnamespace('information_schema')")
    return bool(connection.scalar(query.where(named, own)))


def _references(state: Any, names: Sequence[str]) -> list[str]:
    """Return the loaded many-to-one relationships whose foreign keys are among these attributes."""
    columns = {column for name in names for column in state.mapper.column_attrs[name].columns}
    return [
        relation.key
        for relation in state.mapper.relationships
        if relation.key in state.dict
        and relation.direction.name == "MANYTOONE"
        and columns & relation.local_columns
    ]


def warn_of_snapshot(*, shared: bool) -> None:
    """Report that the body has to run in the snapshot that the reread has opened."""
    reason = (
        "it holds a shared lock" if shared else "a hook or a two-phase commit already uses the transaction"
    )
    _log_once(
        reason,
        "The fenced transaction opened its REPEATABLE READ snapshot to reread the session's objects, and cannot open"
        f" a new one because {reason}. A query after a wait for a row lock may miss newer rows."
        " Pass reread=False, or use READ COMMITTED",
    )


def _warn(name: str, reason: str) -> None:
    _log_once(
        name,
        f"{name} was loaded before the lock and may be out of date. The fenced transaction cannot renew it, because"
        f" {reason}. If the block relies on it, reload it there with session.refresh(object, [attribute]),"
        " or let the block open a new session with connect=",
    )


def _log_once(subject: str, text: str) -> None:
    if subject not in _warned:
        _warned.add(subject)
        LOGGER.warning("%s", text)
