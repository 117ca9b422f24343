"""Find queued calls without knowing their keys. Only the leader knows the queues."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import NamedTuple

from ticketing.server.locks.manager.queues.key_lists import queue_from
from ticketing.server.locks.manager.records import Waiter
from ticketing.server.node.leader.transitions import Leadership
from ticketing.server.node.management.lock_search import describes
from ticketing.server.node.management.preconditions import require_leader, require_same_term
from ticketing.server.node.management.scans import SLICE, Scan
from ticketing.server.node.state.local import LocalProcess


@dataclass(frozen=True)
class WaiterSelection:
    """Which waiters a search finds."""

    prefix: bytes = b""
    holder: str = ""
    """Whole words of the client's name or of the note, or the name of the client token."""
    matches: Callable[[bytes], object] | None = None
    """One of those three texts must pass this."""
    token_name: str = ""
    """The whole name of the client token."""

    def has(self, waiter: Waiter) -> bool:
        """Return whether a waiter passes the filters on its texts."""
        name, token_name, note = waiter.session.name, waiter.session.rights.name, waiter.note
        if self.token_name not in ("", token_name) or not describes(self.holder, name, note, token_name):
            return False
        return self.matches is None or any(self.matches(text.encode()) for text in (name, token_name, note))


class Found(NamedTuple):
    """A waiter and its position in one key's queue, counted from 1. A key set is found once for each key."""

    key: bytes
    position: int
    waiter: Waiter


def longest_waiting(
    local: LocalProcess, leadership: Leadership, wanted: WaiterSelection, count: int
) -> Scan[list[Found]]:
    """Return the `count` matching waiters whose calls began first. The queues can change during the search."""
    manager = require_leader(local, leadership).lock_manager
    found: list[Found] = []
    examined = 0
    for state in list(manager.keys.states.values()):
        # A copy, because a waiter loses its links when it leaves. The None counts the key itself as work.
        queue = queue_from(state.first) if state.key.startswith(wanted.prefix) else []
        for position, waiter in enumerate((None, *queue)):
            if waiter is not None and waiter.state is state and wanted.has(waiter):
                found.append(Found(state.key, position, waiter))
            examined += 1
            if examined % SLICE == 0:
                found = _first(found, count)
                yield
                require_same_term(local, leadership, manager)
    return _first(found, count)


def _first(found: list[Found], count: int) -> list[Found]:
    return sorted(found, key=lambda one: (one.waiter.began_ns, one.key, one.position))[:count]
