"""Keep a SQLAlchemy session from finding the objects of rows that were deleted before the lock.

During a block, such an object is in one of two states:

- Missing: the reread found no row. The object stays in the session, because the body may insert the row again.
- Hidden: `get` or `merge` asked for a missing object, and there was still no row. The object is out of the session's
  identity map until `restore`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from typing import Any

from ticketing.fencing.adapters.drivers import Override

_SEE_DELETED = ("expire", "expire_all", "expunge_all")
"""The session's methods that must also reach the hidden objects of deleted rows, or those would keep old values."""


class DeletedRows:
    """The missing and hidden objects of one session. `refresh(state)` returns False if the row is still missing."""

    def __init__(self, session: Any, refresh: Callable[[Any], bool]) -> None:
        self._session, self._refresh = session, refresh
        self._missing: set[Any] = set()  # The `InstanceState` of each object.
        self._hidden: list[Any] = []  # The objects themselves, which keeps them alive.
        methods: dict[str, Callable[..., Any]] = {
            name: partial(self._with_deleted, getattr(session, name)) for name in _SEE_DELETED
        }
        get = "_get_impl" if hasattr(session, "_get_impl") else "get"  # `Query.get` bypasses `get`.
        methods[get] = partial(self._get, getattr(session, get))
        methods["merge"] = partial(self._merge, session.merge)
        if hasattr(session, "merge_all"):
            methods["merge_all"] = partial(self._merge_all, session.merge_all)
        self._override = Override(session, **methods)

    def install(self) -> None:
        """Replace the session's methods until `restore`."""
        self._override.install()

    def note_missing(self, state: Any) -> None:
        """Make the next lookup of this object check whether its row exists."""
        self._missing.add(state)

    def _get(self, get: Callable[..., Any], *arguments: object, **options: object) -> Any:
        """Call `get`, but hide its result and return None if the row is still missing."""
        from sqlalchemy import inspect

        found = get(*arguments, **options)
        if found is None or (state := inspect(found)) not in self._missing:
            return found
        with self._session.no_autoflush:
            exists = self._refresh(state)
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
        """Put the hidden objects back in the session for one call of `method`."""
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

    def restore(self) -> None:
        """Return the objects of deleted rows to the session, so that it reports a write to one as it always does."""
        from sqlalchemy import inspect

        self._override.remove()
        known = self._session.identity_map
        while self._hidden:
            state = inspect(self._hidden[-1])
            # A changed object displaces a new one with its key, or the flush would drop the change silently.
            if state.persistent and (state.modified or state.key not in known):
                known.replace(state)
            self._hidden.pop()
