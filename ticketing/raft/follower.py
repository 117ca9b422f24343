"""A follower's responses to appends."""

from __future__ import annotations

from ticketing.raft.messages import AppendEntries, AppendRefusal, AppendReply
from ticketing.raft.replica import Replica
from ticketing.raft.types import Base, Member


class Follower:
    """Merges an iteration's acknowledgements into one, which is dropped if the term changes first."""

    __slots__ = ("_last_index", "_leader", "_match", "_replica", "_round", "_term")

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._leader: Member | None = None
        """The recipient of the pending acknowledgement, if there is one."""
        self._term = 0
        self._round = 0
        self._match = 0
        self._last_index = 0

    def on_append(self, leader: Member, message: AppendEntries, now_ns: int) -> None:
        """Handle an append from the current leader."""
        response = self._replica.accept(message, now_ns)
        if isinstance(response, AppendRefusal):
            self.flush()
            self._replica.send(leader, response)
            return
        if self._term != response.term:
            self._term = response.term
            self._round = self._match = 0
        self._leader = leader
        # A match stays true for the whole term, so the highest values cover all earlier ones.
        if response.round > self._round:
            self._round = response.round
        if response.match > self._match:
            self._match = response.match
        self._last_index = response.last_index

    def on_restored(self, leader: Member, base: Base) -> None:
        """Tell the leader that replication can resume after a snapshot."""
        replica = self._replica
        if self._term != replica.term:
            return  # no append has been accepted in this term yet; the next one gets the response
        self._leader = leader
        self._match = max(self._match, base.index)
        self._last_index = replica.log.last_index

    @property
    def has_pending_ack(self) -> bool:
        """Whether `flush` will queue an acknowledgement."""
        return self._leader is not None

    def flush(self) -> None:
        """Queue the pending acknowledgement."""
        leader = self._leader
        if leader is None:
            return
        self._leader = None
        if self._term == self._replica.term:
            self._replica.send(leader, AppendReply(self._term, self._round, self._match, self._last_index))
