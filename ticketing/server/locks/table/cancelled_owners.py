"""The replicated record of recently cancelled owners, whose late requests must not be granted."""

import sys
from array import array

RING_SIZE = 65_536


class CancelledOwners:
    """A ring buffer of the last `size` cancels.

    A repeated cancel takes a new slot, because copies of the request can be as late as that cancel. Its old slot
    stays occupied, so eviction depends only on the number of cancels.
    """

    __slots__ = ("_begin", "_slots", "owners", "size")

    def __init__(self, size: int = RING_SIZE) -> None:
        self.size = size
        self._slots = array("Q")
        self._begin = 0  # the oldest slot, once the ring is full
        self.owners: dict[int, int] = {}
        """Maps each cancelled owner to the slot of its newest cancel. Hot paths test membership here directly."""

    def __len__(self) -> int:
        return len(self._slots)

    def __contains__(self, owner: int) -> bool:
        return owner in self.owners

    def add(self, owner: int) -> None:
        """Record a cancel, evicting the oldest one if the ring is full."""
        slots = self._slots
        slot = self._begin
        if len(slots) < self.size:
            slot = len(slots)
            slots.append(owner)
        else:
            evicted = slots[slot]
            if self.owners[evicted] == slot:
                del self.owners[evicted]
            slots[slot] = owner
            self._begin = (slot + 1) % self.size
        self.owners[owner] = slot

    def to_bytes(self) -> bytes:
        """Serialize the owners, oldest first, as 8 big-endian bytes each."""
        ordered = self._slots[self._begin :] + self._slots[: self._begin]
        if sys.byteorder == "little":
            ordered.byteswap()
        return ordered.tobytes()

    @classmethod
    def from_bytes(cls, data: bytes, size: int = RING_SIZE) -> CancelledOwners:
        """Rebuild a ring from `to_bytes`. Raises ValueError if the length is invalid."""
        slots = array("Q")
        if len(data) % slots.itemsize or len(data) > size * slots.itemsize:
            raise ValueError(f"{len(data)} bytes are not a valid list of at most {size} cancelled owners")
        slots.frombytes(data)
        if sys.byteorder == "little":
            slots.byteswap()
        ring = cls(size)
        ring._slots = slots
        ring.owners = dict(zip(slots, range(len(slots)), strict=True))
        return ring
