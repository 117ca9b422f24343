"""Lists the keys that have waiters, for the next leader. See design/scheduling.md#pause."""

from collections.abc import Iterable, Mapping
from itertools import chain, islice
from typing import Final

from ticketing.server.locks.manager.in_flight.group_grants import GroupGrants
from ticketing.server.locks.manager.queues.active_keys import ActiveKeys
from ticketing.server.locks.manager.queues.key_lists import queue_from
from ticketing.server.locks.manager.queues.wait_queue import WaitQueues

KEYS_MAX: Final = 2_048
CALLS_MAX: Final = 4_096
"""The most calls that `queues` lists. A longer queue needs much of the pause to return anyway."""


class KeysWithWaiters:
    """A superset of the keys with a queue, which changes rarely. A key is added at once and removed by `refresh`."""

    def __init__(
        self, keys: ActiveKeys, waiters: WaitQueues, groups: GroupGrants, paused: Mapping[bytes, int]
    ) -> None:
        self.keys: dict[bytes, None] = {}
        self.overflowed = False
        """Some keys did not fit."""
        self.new_queues = waiters.lists.new_queues
        """If this is empty, `take_added` has nothing to return."""
        self._states = keys.states
        self._waiters = waiters
        self._groups = groups
        self._paused = paused

    def take_added(self) -> list[bytes]:
        """Add the keys that have gained a waiter, and return them. A request granted at once does not count."""
        keys = self.keys
        added = [state.key for state in self.new_queues if state.first is not None and state.key not in keys]
        self.new_queues.clear()
        return self._add(added) if added else added

    def refresh(self) -> None:
        """Drop the keys that are idle. A waiter whose grant is in flight would return, so its key stays."""
        active = [key for key in self.keys if key in self._states or key in self._groups.pending]
        self._rebuild(active)

    def queues(self) -> dict[bytes, list[int]]:
        """Reduce the keys to those with waiters now, and return the `first_us` of each key's calls.

        An empty list means that the calls are too many, or that some have not returned from an earlier leader.
        """
        granting: dict[bytes, list[int]] = {}
        states = (self._states[key] for key in self.keys if key in self._states)
        for state in chain(states, islice(self._groups.in_flight, CALLS_MAX)):
            if (grantee := state.grantee) is not None:
                for key in grantee.group.keys if grantee.group else (state.key,):
                    granting.setdefault(key, []).append(grantee.first_us)
        self._rebuild([key for key in granting if key in self.keys])
        queues: dict[bytes, list[int]] = {}
        left = CALLS_MAX
        for key in self.keys:
            queue, queues[key] = self._states.get(key), []
            if key not in self._paused and (queue is None or queue.waiting <= left):
                waiters = queue_from(None if queue is None else queue.first)
                left -= len(waiters)
                queues[key] = granting.get(key, []) + [waiter.first_us for waiter in waiters]
        return queues

    def _rebuild(self, kept: list[bytes]) -> None:
        longest_first = chain.from_iterable(reversed(self._waiters.lists.by_length))
        queued = [state.key for state in islice(longest_first, KEYS_MAX + 1)]
        self.keys, self.overflowed = {}, False
        self._add(chain(self._paused, queued, kept))

    def _add(self, keys: Iterable[bytes]) -> list[bytes]:
        added = []
        for key in keys:
            if key not in self.keys:
                if len(self.keys) >= KEYS_MAX:
                    self.overflowed = True
                    break
                self.keys[key] = None
                added.append(key)
        return added
