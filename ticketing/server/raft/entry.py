"""An entry as the log keeps it. `WireEntry` and `SavedEntry` are its encoded forms."""

from typing import Any

from ticketing.common.native import mypyc_attr


@mypyc_attr(acyclic=True)
class Entry:
    """A log entry, with two local fields that are not replicated.

    `stamp_ns` is this node's elapsed time at receipt, minus 0.998 of the age that the entry arrived with. `decoded`
    is the proposer's object for `data`, which saves the leader a decode. In a CONFIGURATION entry it is the
    `ConfigurationChange` on every node.
    """

    def __init__(
        self, index: int, term: int, kind: int, data: bytes, stamp_ns: int, decoded: Any = None
    ) -> None:
        self.index = index
        self.term = term
        self.kind = kind
        self.data = data
        self.stamp_ns = stamp_ns
        self.decoded = decoded

    def __repr__(self) -> str:
        return f"Entry({self.index}, term={self.term}, kind={self.kind}, {len(self.data)} bytes)"
