"""The objects that a SQLAlchemy session loaded before the lock, with which it would answer `get` and queries.

The reread expires each loaded attribute and loads it again at once, because asyncio code cannot load one on access.
A `state` is SQLAlchemy's `InstanceState` of an object, and `state.dict` holds its loaded values.
"""

from collections import defaultdict
from collections.abc import Container, Sequence
from copy import deepcopy
from itertools import batched
from typing import Any
from weakref import WeakSet

lazy from sqlalchemy import event, inspect, select, tuple_
lazy from sqlalchemy.exc import InvalidRequestError
lazy from sqlalchemy.orm import UserDefinedOption
lazy from sqlalchemy.orm.attributes import set_committed_value
lazy from sqlalchemy.orm.exc import StaleDataError

from ticketing.fencing.marks import POSTGRESQL, Marks

_BATCH = 500
"""Objects per query, which keeps its parameters below every database's limit."""
_SEARCH_PATH = "SHOW search_path"
_WATCHED = "ticketing.rereads"
"""The entry of `session.info` that lists the rereads of the caller's open transaction."""
_OWN_OBJECTS = "ticketing.own_objects"
"""The entry of `session.info` that has its `OwnObjects`."""


def refuse_old_values(session: Any, *, reread: bool, current: Container[Any] = ()) -> None:
    """Raise `ValueError` if the session holds a loaded value, or with `reread` one that cannot be loaded again.

    The states in `current` do not count.
    """
    loaded = {state: names for state, names in _loaded(session).items() if state not in current}
    if loaded and not reread:
        models = sorted({state.class_.__name__ for state in loaded})
        raise ValueError(
            f"cannot fence the transaction: the session holds values of {', '.join(models)} from before the lock,"
            " which may be outdated; pass reread=True to load the current values, or reread=False to keep the old ones"
        )
    for state, names in loaded.items():
        for each in state.mapper.relationships:
            if each.uselist and each.key in names and _would_lose_filter(state, each):
                raise ValueError(
                    f"cannot reread {each}: it may be filtered by contains_eager or and_(), which SQLAlchemy"
                    f" would not repeat; call session.expire(object, [{each.key!r}]) first and query the"
                    " rows in the fenced transaction, or pass reread=False"
                )


def _would_lose_filter(state: Any, collection: Any) -> bool:
    for option in [each for load in state.load_options for each in getattr(load, "context", ())]:
        if collection in option.path.path[-2:]:
            return bool(getattr(option, "_extra_criteria", ())) and option.strategy != (("lazy", "joined"),)
    # `contains_eager` leaves no option. It shows only in members that came from their owner's own query.
    members = map(inspect, state.attrs[collection.key].history.unchanged)
    paths = [each.load_path.path[-2:] for each in members if each.runid == state.runid]
    return collection.lazy not in ("joined", False) and any(collection in path for path in paths)


class OwnObjects:
    """The objects that a ticket's previous transaction has left in a session, which its next one need not refuse.

    Invariant: no other holder has written since they were loaded. They were loaded after a writer's fence whose
    transaction has committed. That mark rejects every earlier holder, and a later holder's write fails the next fence.
    """

    def __init__(self) -> None:
        self._open: set[object] = set()
        """The fences of the open transaction."""
        self._committed: set[object] = set()
        self._states: WeakSet[Any] = WeakSet()

    @classmethod
    def of(cls, session: Any) -> OwnObjects:
        """Return the session's record, which stays with it."""
        own: OwnObjects | None = session.info.get(_OWN_OBJECTS)
        if own is None:
            own = session.info[_OWN_OBJECTS] = cls()
            event.listen(session, "after_commit", own._note_commit)
            event.listen(session, "after_transaction_end", own._note_end)
        return own

    def current_for(self, marks: Marks) -> Container[Any]:
        """Return the states that are current if a fence with these marks passes."""
        return self._states if _fence_of(marks) in self._committed else ()

    def note_fence(self, session: Any, marks: Marks) -> None:
        """Record a fence that has found no old value in the session."""
        # A reader raises no mark, and the rollback of a savepoint would lower it again.
        if not (marks.shared or session.in_nested_transaction()):
            self._open.add(_fence_of(marks))

    def _note_commit(self, session: Any) -> None:
        if self._open and not session.in_nested_transaction():
            self._committed = self._open.copy()
            self._states = WeakSet(map(inspect, session.identity_map.values()))

    def _note_end(self, _session: Any, transaction: Any) -> None:
        if transaction.parent is None:
            self._open.clear()


def _fence_of(marks: Marks) -> object:
    return marks.table, tuple(marks.keys), marks.token


class Reread:
    """Reloads what a session has loaded, and later finds what the body has done with a replaced value."""

    def __init__(self, connection: Any, session: Any) -> None:
        self._connection, self._session = connection, session
        self.loaded = _loaded(session)
        self._objects = [state.obj() for state in self.loaded]  # The session's own references are weak.
        self._replaced: list[tuple[Any, str, object, object]] = []
        self._deleted: dict[object, Any] = {}
        """The state of each object whose row is gone, by a label that `merge` copies to the object that it inserts."""
        self._search_path: str | None = None

    def run(self) -> None:
        """Raise `StaleDataError` if a version, or the old value of an unflushed change, is outdated."""
        session, classes = self._session, defaultdict(list)
        old = {
            state: {name: state.dict[name] for name in names if name in state.unmodified}
            for state, names in self.loaded.items()
        }
        versions = {state: _version(state) for state in old}
        with session.no_autoflush:
            for state, values in old.items():
                _check_unflushed_changes(session, state)
                if values:
                    classes[state.mapper].append(state.identity)
                    session.expire(state.obj(), list(values))
            for mapper, identities in classes.items():
                for batch in batched(identities, _BATCH, strict=False):
                    session.execute(_select(mapper, mapper, batch)).unique().all()
            for state, values in old.items():
                _refresh(session, state, values.keys() - state.dict.keys())
                if state.deleted:
                    self._deleted[label := UserDefinedOption()] = state
                    state.load_options = (*state.load_options, label)
                    if not state.load_path.path:  # Options need a path, which only a query sets.
                        state.load_path = state.load_path[state.mapper]
        changed = False
        for state, values in old.items():
            if versions[state] not in (None, _version(state)):
                raise _conflict(state)
            for name, value in values.items():
                changed |= (value == state.dict.get(name)) is not True  # Arrays compare to an array.
                if name in state.mapper.column_attrs and isinstance(value, dict | list):
                    self._replaced.append((state, name, value, deepcopy(state.dict.get(name))))
        if changed and self._connection.dialect.name == POSTGRESQL:
            self._search_path = self._connection.exec_driver_sql(_SEARCH_PATH).scalar()

    def watch(self) -> None:
        """Run both checks in a transaction that the caller will commit."""
        info = self._session.info
        if _WATCHED not in info:  # SQLAlchemy lets no listener remove itself, so these stay with the session.
            event.listen(self._session, "before_flush", _check_flushes)
            event.listen(self._session, "before_commit", _check_ends)
            event.listen(self._session, "after_transaction_end", _forget_rereads)
        info.setdefault(_WATCHED, []).append(self)

    def check_flush(self, *_: object) -> None:
        """Refuse a `merge` that would restore a deleted row, and `flag_modified` for a value that was replaced."""
        for new in map(inspect, self._session.new if self._deleted else ()):
            for option in new.load_options:
                if (merged := self._deleted.get(option, new)) is not new:
                    raise _conflict(merged)
        for state, name, old, stored in self._replaced:
            history = state.attrs[name].history
            if history.added and not history.deleted and history.added[0] == stored != old:
                raise _conflict(state)

    def check_end(self) -> None:
        """The session would drop a change to the object of a deleted row in silence."""
        for state in self.loaded:
            if state.modified and state.deleted:
                raise _conflict(state)
        if self._search_path and self._search_path != self._connection.exec_driver_sql(_SEARCH_PATH).scalar():
            raise ValueError(
                "cannot commit the fenced transaction: its body has changed search_path, so the reread may have used"
                " another schema's tables; set the path in an after_begin hook, or pass reread=False"
            )


def _check_flushes(session: Any, *_: object) -> None:
    for reread in session.info.get(_WATCHED, ()):
        reread.check_flush()


def _check_ends(session: Any) -> None:
    for reread in session.info.get(_WATCHED, ()):
        reread.check_end()


def _forget_rereads(session: Any, transaction: Any) -> None:
    if transaction.parent is None:
        session.info[_WATCHED] = []


def _select(what: Any, mapper: Any, identities: Sequence[Any]) -> Any:
    return select(what).where(tuple_(*mapper.primary_key).in_(identities))


def _loaded(session: Any) -> dict[Any, list[str]]:
    """Leave out the values of `with_expression`, which only their own query can compute."""
    loaded = defaultdict(list)
    for state in map(inspect, session.identity_map.values()):
        for each in (*state.mapper.column_attrs, *state.mapper.relationships):
            if each.key in state.dict and not dict(each.strategy_key).get("query_expression"):
                loaded[state].append(each.key)
    return loaded


def _refresh(session: Any, state: Any, missing: set[str]) -> None:
    """Load what the query for the class has not, such as a collection. The object of a deleted row keeps its key."""
    try:
        if missing:
            session.refresh(state.obj(), missing)
    except InvalidRequestError:
        if state.modified:
            raise _conflict(state) from None
        session.expire(state.obj(), state.mapper.relationships.keys())  # Stops the next call's cascade.
        session.expire(state.obj())
        # For an expired object without a row, `get` takes the object out of the session.
        if session.get(state.mapper, state.identity, identity_token=state.identity_token) is not None:
            raise
        for column, value in zip(state.mapper.primary_key, state.identity, strict=True):
            set_committed_value(state.obj(), state.mapper.get_property_by_column(column).key, value)


def _version(state: Any) -> object:
    column = state.mapper.version_id_col
    return None if column is None else state.dict.get(state.mapper.get_property_by_column(column).key)


def _check_unflushed_changes(session: Any, state: Any) -> None:
    """Such a change is kept, so the value that it replaces must still be the stored one."""
    for column in state.mapper.column_attrs if state.modified else ():
        for old in state.attrs[column.key].history.deleted:
            if session.scalar(_select(column.class_attribute, state.mapper, [state.identity])) != old:
                raise _conflict(state)


def _conflict(state: Any) -> Exception:
    return StaleDataError(
        f"cannot use {state.class_.__name__} {state.identity} in the fenced transaction: it differs from its row,"
        " which may have changed since the session loaded it; load it again, and make your change inside the block"
        " or after advance_marks"
    )
