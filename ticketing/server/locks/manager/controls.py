"""What the operator's controls allow. Only the leader's decisions read them, and the lock table never does."""

from bisect import bisect_right

from ticketing.protocol.fields import PERMITS_MAX, marker_of
from ticketing.server.locks.controls import Controls, Pause, Pool
from ticketing.server.locks.manager.records import Group, Waiter


class ControlIndex:
    """Answers the questions of the hot path in constant or logarithmic time, however many controls there are."""

    def __init__(self) -> None:
        self.any = False
        """Without controls, the hot path tests only this or `any_pause`."""
        self.any_pause = False
        self.pools: dict[bytes, Pool] = {}
        self._enabled: dict[bytes, int] = {}
        """The mask of each pool's slots that are in service."""
        self._keys: dict[bytes, Pause] = {}
        self._prefixes: list[bytes] = []
        """Sorted, and none begins with another. So only the last one before a key can match it."""
        self._prefix_pauses: list[Pause] = []

    def load(self, controls: Controls) -> None:
        """Replace all controls."""
        self.pools = {name.encode(): pool for name, pool in controls.pools.items()}
        self._enabled = {
            name: ((1 << pool.limit) - 1) & ~sum([1 << slot for slot in pool.disabled])
            for name, pool in self.pools.items()
        }
        # If `once` could take the marker of a paused key, the other hosts would skip a run that nobody makes.
        self._keys = {marker_of(key).encode(): pause for key, pause in controls.keys.items()}
        self._keys.update({key.encode(): pause for key, pause in controls.keys.items()})
        self._prefixes, self._prefix_pauses = [], []
        for prefix in sorted([text.encode() for text in controls.prefixes]):
            if not (self._prefixes and prefix.startswith(self._prefixes[-1])):
                self._prefixes.append(prefix)
                self._prefix_pauses.append(controls.prefixes[prefix.decode()])
        self.any_pause = bool(self._keys or self._prefixes)
        self.any = self.any_pause or bool(self.pools)

    def pause_of(self, key: bytes) -> Pause | None:
        """Return a pause that covers a key: its own, or else that of its shortest paused prefix."""
        if key in self._keys:
            return self._keys[key]
        position: int = bisect_right(self._prefixes, key) - 1
        return (
            self._prefix_pauses[position]
            if position >= 0 and key.startswith(self._prefixes[position])
            else None
        )

    def paused_key(self, waiter: Waiter, key: bytes) -> bytes:
        """Return the first paused key of a request whose first key is `key`, or nothing."""
        if not self.any_pause:
            return b""
        if waiter.group is None:
            return b"" if self.pause_of(key) is None else key
        for each in waiter.group.keys:
            if self.pause_of(each) is not None:
                return each
        return b""

    def slots_for(self, group: Group | None) -> int | None:
        """Return the mask of the slots that a request may get, or None if it has nothing to do with a pool."""
        if group is None or not 0 < group.limit <= PERMITS_MAX:
            return None
        enabled = self._enabled.get(group.keys[0])
        if enabled is None:
            return 0 if group.needs_pool else None
        # A library refuses a slot at or above the limit that its caller has stated.
        return enabled if group.needs_pool else enabled & ((1 << group.limit) - 1)

    def never_fits(self, waiter: Waiter) -> bool:
        """Return whether a request's pool is missing, or has too few slots for it even without any holder."""
        slots = self.slots_for(waiter.group)
        return slots is not None and slots.bit_count() < waiter.weight
