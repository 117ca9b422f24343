"""Bring the objects that a SQLAlchemy session loaded before the lock up to date.

A session answers `get` and queries with the objects that it has. Expiring them would make asyncio code fail at its
next attribute, and a full refresh would drop deferred columns and widen filtered collections. So one query for each
class compares the loaded columns, and only those that differ are refreshed.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from typing import Any

from ticketing.fencing.adapters.failures import LOGGER, is_from_signal_handler
from ticketing.fencing.marks import POSTGRESQL

_BATCH = 500
"""Objects per query, which keeps its parameters below every database's limit."""

_warned: set[str] = set()
"""The names that were logged. The application's models bound their number."""


class LoadedObjects:
    """A session's objects, during one block."""

    def __init__(self, session: Any) -> None:
        self._session = session
        self._deleted: list[Any] = []

    def renew(self, connection: Any) -> None:
        """Reread what is loaded from the database of `connection`, and warn of what may still be out of date."""
        from sqlalchemy import inspect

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
        # On PostgreSQL a failed query spoils the transaction. The commit releases the savepoint.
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
                for identity, state in batch.items():
                    # A missing row is deleted, or hidden by one of the application's filters. A refresh tells which.
                    changed = _changed(state, names, rows[identity]) if identity in rows else names
                    if changed and mapper.version_id_col is not None:
                        _warn(
                            f"{mapper.class_.__name__}.{changed[0]}",
                            "a reload would defeat its version check",
                        )
                    elif changed:
                        self._refresh(state, changed)

    def _refresh(self, state: Any, columns: Sequence[str]) -> None:
        from sqlalchemy.exc import InvalidRequestError
        from sqlalchemy.orm.attributes import set_committed_value

        before = {name: state.dict[name] for name in (*columns, *_references(state, columns))}
        try:
            self._session.refresh(state.obj(), list(before))
        except BaseException as error:
            for name, value in before.items():  # `refresh` has expired them.
                set_committed_value(state.obj(), name, value)
            if not isinstance(error, InvalidRequestError):
                raise
            # `get` must not find a deleted row. Unlike `expunge`, this keeps the object usable.
            self._deleted.append(state.obj())
            self._session.identity_map.safe_discard(state)

    def restore_deleted(self) -> None:
        """Return the objects of deleted rows to the session, so that it reports a write to one as it always does."""
        from sqlalchemy import inspect

        known = self._session.identity_map
        while self._deleted:
            state = inspect(self._deleted[-1])
            if state.persistent and (state.modified or state.key not in known):
                known.replace(state)
            self._deleted.pop()


def _loaded_columns(state: Any) -> tuple[str, ...]:
    """Leave out pending changes, and the values of `with_expression`, which only their own query can compute."""
    return tuple(
        column.key
        for column in state.mapper.column_attrs
        if column.key in state.dict
        and column.key not in state.committed_state
        and not dict(column.strategy_key).get("query_expression")
    )


def _changed(state: Any, names: Sequence[str], values: Sequence[object]) -> list[str]:
    # An array's comparison returns an array, which counts as a change.
    return [
        name for name, value in zip(names, values, strict=True) if (state.dict[name] == value) is not True
    ]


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


def _warn(name: str, reason: str) -> None:
    if name not in _warned:
        _warned.add(name)
        LOGGER.warning(
            "%s was loaded before the lock and may be out of date. The fenced transaction cannot renew it, because %s."
            " If the block relies on it, reload it there with session.refresh(object, [attribute]),"
            " or let the block open a new session with connect=",
            name,
            reason,
        )
