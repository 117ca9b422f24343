"""The leader's record of one member's replication progress (thesis 3.5, 10.2.1)."""

from enum import Enum
from typing import NamedTuple

from ticketing.server.raft.types import Member


class Flow(Enum):
    """How entries are sent to a member."""

    PROBE = "probe"
    """The match point is unknown: `next` is a guess, and one append is sent at a time."""
    REPLICATE = "replicate"
    """The log matches through `match`, and the entries from there to `next` are in flight."""
    SNAPSHOT = "snapshot"
    """The member needs compacted entries, and gets only heartbeats until it has a snapshot."""


class ProgressView(NamedTuple):
    """A read-only copy of a member's progress."""

    match: int
    next: int
    state: Flow
    heard_ns: int
    """When its last response arrived, or else when tracking began. The leader's own stalls move this forward."""
    answered_ns: int
    """A time at which the member was certainly alive: the start of its newest acknowledged round, or 0."""
    inflight_bytes: int
    rolled_back: bool


class Progress:
    """Invariants: `match < next`. `match` was acknowledged in this term, and falls only on proof of lost entries."""

    __slots__ = (
        "acked_round",
        "acknowledged",
        "acknowledged_round",
        "answered_ns",
        "batched",
        "commit_untold",
        "delayed_through",
        "flow",
        "heard_ns",
        "match",
        "member",
        "next",
        "pin",
        "rolled_back",
        "sent_round",
        "snapshot_index",
        "waiting",
    )

    def __init__(self, member: Member, next_index: int, now_ns: int) -> None:
        self.member = member
        self.match = 0
        self.next = next_index
        self.flow = Flow.PROBE
        self.heard_ns = now_ns
        self.answered_ns = 0
        self.acked_round = 0
        """The newest acknowledged round. The member followed this leader after that round began."""
        self.sent_round = 0
        self.batched = False
        """The last commit did not need this member, so new entries may wait for the next batch."""
        self.delayed_through = 0
        """The last index that was left for the next batch."""
        self.waiting = False
        """PROBE: an append is in flight, and the next one waits for the next round."""
        self.commit_untold = False
        """PROBE: the last append left out entries that are already committed, so it could not say that they are."""
        self.acknowledged = 0
        """The highest match reported on the current link. `acknowledged_round` was the newest round at that time."""
        self.acknowledged_round = 0
        self.snapshot_index = 0
        """SNAPSHOT: the index of the snapshot in flight, or 0 if none has begun."""
        self.pin = -1
        """The log after this index is retained for the member; -1 for no special retention."""
        self.rolled_back = False

    def probe(self, next_index: int) -> None:
        """Start probing at `next_index`."""
        self.flow = Flow.PROBE
        self.next = max(next_index, self.match + 1)
        self.waiting = False
        self.snapshot_index = 0

    def renew_link(self) -> None:
        """Treat messages in flight as lost, and restart rollback detection for the next link."""
        self.acknowledged = 0
        if self.flow is not Flow.SNAPSHOT:
            self.probe(self.match + 1)

    def want_snapshot(self) -> None:
        """Switch to SNAPSHOT, because the next entry has been compacted."""
        self.flow = Flow.SNAPSHOT
        self.waiting = False
        self.snapshot_index = 0

    def acknowledge(self, match: int, round_: int) -> bool:
        """Record a match and return whether it advanced. `round_` is the leader's newest round."""
        if match > self.acknowledged:
            self.acknowledged = match
            self.acknowledged_round = round_
        if match <= self.match:
            return False
        self.match = match
        if self.next <= match:
            self.next = match + 1
        return True
