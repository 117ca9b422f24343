"""A follower's responses to appends."""

from ticketing.server.raft.messages import AppendEntries, AppendRefusal, AppendReply
from ticketing.server.raft.replica import Replica
from ticketing.server.raft.types import Base, Member


class Follower:
    """Merges an iteration's acknowledgements into one, which is dropped if the term changes first."""

    __slots__ = ("_last_index", "_leader", "_match", "_replica", "_round", "_streaming", "_term")

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._leader: Member | None = None
        """The recipient of the pending acknowledgement, if there is one."""
        self._term = 0
        self._round = 0
        self._match = 0
        self._last_index = 0
        self._streaming = False
        """The pending acknowledgement is for new entries, and not for a new round."""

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
        self._streaming = response.round == self._round and response.match > self._match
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

    def delays_apply(self) -> bool:
        """Return whether committed entries wait for a later output, because applying several together is cheaper.

        Invariant: they wait at most until the next round or the next output without an append. A configuration or
        a term's first entry never waits, because the node acts on those.
        """
        replica = self._replica
        applied = replica.applied_index
        return (
            self._streaming
            and replica.configurations.newest_index <= applied
            and replica.log.term_at(applied) == replica.term
            and replica.log.bytes_between(applied, replica.commit_index) < replica.settings.apply_batch_bytes
        )

    def flush(self) -> None:
        """Queue the pending acknowledgement."""
        leader = self._leader
        if leader is None:
            return
        self._leader = None
        self._streaming = False
        if self._term == self._replica.term:
            self._replica.send(leader, AppendReply(self._term, self._round, self._match, self._last_index))
