"""Bring the objects that a SQLAlchemy session loaded before the lock up to date.

A session answers `get` and queries with the objects that it has. Expiring them would make asyncio code fail at its
next attribute, and a full refresh would drop deferred columns and widen filtered collections. So one query for each
class compares the loaded columns, and only those that differ are refreshed. Where a refresh is unsafe, the object
stays as it is, and the block warns once.

A `state` is SQLAlchemy's `InstanceState` of an object, and `state.dict` holds its loaded values. A `mapper` describes
a class. The body is the user's code inside the block.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from enum import Enum
from typing import Any
from uuid import UUID

from ticketing.fencing.adapters._deleted_rows import DeletedRows
from ticketing.fencing.adapters.drivers import is_a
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

_warned: set[str] = set()
"""The subjects of the warnings so far. The application's models bound their number."""


class LoadedObjects:
    """A session's objects, during one block."""

    def __init__(self, session: Any) -> None:
        self._session = session
        self._deleted: DeletedRows | None = None  # Created at the first missing row.
        self._by_default = False
        self._dialect = ""

    def renew(self, connection: Any, *, by_default: bool) -> bool:
        """Reread what is loaded from the database of `connection`, and return whether there was anything.

        This warns of what may still be out of date. `by_default` means that the caller has not asked for the reread.
        It then also warns of what it changes, and keeps a value that the database only stores in another form.
        """
        self._by_default, self._dialect = by_default, DIALECTS[connection.dialect.name]
        objects = list(self._session.identity_map.values())  # The session's own references are weak.
        groups = _group_for_queries(objects)
        if by_default and (count := sum(map(len, groups.values()))) >= _MANY:
            _log_once(
                "many objects",
                f"The fenced transaction rereads all {count} objects of its session while it holds the lock. {_CHOOSE}",
            )
        # On PostgreSQL a failed query spoils the transaction.
        needs_savepoint = bool(groups) and connection.dialect.name == POSTGRESQL
        if needs_savepoint:
            connection.exec_driver_sql("SAVEPOINT ticketing_reread")
        for (mapper, names), states in groups.items():
            try:
                self._renew_class(connection, mapper, names, states)
            except Exception as error:
                # The query may need something that only the body sets, such as a tenant.
                if connection.invalidated or is_from_signal_handler(error):
                    raise
                if needs_savepoint:
                    connection.exec_driver_sql("ROLLBACK TO SAVEPOINT ticketing_reread")
                _warn(mapper.class_.__name__, f"the query failed with {error!r}")
        if needs_savepoint:
            connection.exec_driver_sql("RELEASE SAVEPOINT ticketing_reread")
        return bool(groups)

    def _renew_class(self, connection: Any, mapper: Any, names: Sequence[str], states: Sequence[Any]) -> None:
        """Compare the attributes `names` of one class's objects with their rows, and refresh those that differ."""
        model = mapper.class_.__name__
        if self._session.get_bind(mapper).engine is not connection.engine:
            _warn(model, "it belongs to another engine than the marks")
            return
        with self._session.no_autoflush:
            for first in range(0, len(states), _BATCH):
                batch = {state.identity: state for state in states[first : first + _BATCH]}
                rows = self._read_rows(mapper, names, list(batch))
                changes = {
                    state: changed
                    for identity, state in batch.items()
                    if (changed := self._changed(state, names, rows.get(identity)))
                }
                if changes and _has_namesake(connection, mapper):
                    _warn(model, "several schemas have its table, and the model names none")
                    return
                for state, changed in changes.items():
                    if mapper.version_id_col is not None:
                        _warn(f"{model}.{changed[0]}", "a reload would defeat its version check")
                    elif state.identity not in rows and _has_row_security(connection, mapper):
                        _warn(model, "row-level security may hide its row")
                    elif not self._refresh(state, changed):
                        self._note_missing(state)

    def _read_rows(self, mapper: Any, names: Sequence[str], identities: list[Any]) -> dict[Any, Any]:
        """Return the stored values of `names` by primary key. A query for columns changes no object."""
        from sqlalchemy import select, tuple_

        key = [
            getattr(mapper.class_, mapper.get_property_by_column(column).key) for column in mapper.primary_key
        ]
        query = select(*key, *(getattr(mapper.class_, name) for name in names))
        wanted = tuple_(*key).in_(identities) if key[1:] else key[0].in_([each for (each,) in identities])
        return {row[: len(key)]: row[len(key) :] for row in self._session.execute(query.where(wanted))}

    def _changed(self, state: Any, names: Sequence[str], row: Sequence[object] | None) -> Sequence[str]:
        """Return the names of the attributes that need a refresh."""
        if row is None:
            # The row is deleted, or hidden by one of the application's filters. A refresh tells which.
            return names
        stored = zip(names, row, strict=True)
        return [
            name for name, value in stored if not self._counts_as_equal(state, name, state.dict[name], value)
        ]

    def _counts_as_equal(self, state: Any, name: str, held: object, stored: object) -> bool:
        """Compare a value with the stored one. By default, one that the database only converted is equal, and warns."""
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
            if self._counts_as_equal(state, name, old, new):
                if (old == new) is not True:  # Only the form differs, so the caller's value comes back.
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
        if self._deleted is None:
            self._deleted = DeletedRows(
                self._session, lambda each: self._refresh(each, _loaded_columns(each))
            )
            self._deleted.install()
        self._deleted.note_missing(state)

    def restore_deleted(self) -> None:
        """Return the objects of deleted rows to the session, before the block commits or rolls back."""
        if self._deleted is not None:
            self._deleted.restore()


def _group_for_queries(objects: Iterable[Any]) -> dict[tuple[Any, tuple[str, ...]], list[Any]]:
    """Group the objects' states by mapper and loaded columns, and warn of what cannot be reread."""
    from sqlalchemy import inspect

    groups: dict[tuple[Any, tuple[str, ...]], list[Any]] = defaultdict(list)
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
    return groups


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
    """Whether the database has only added or dropped the time zone. MySQL may also drop the second's fraction."""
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
