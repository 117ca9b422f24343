"""Tell the followers which keys have waiters, so that the next leader can keep those waiters in order.

Only the leader has the queues, so they are lost with it. The waiters ask the next leader again and say how long they
have waited, but they do not all arrive at once:

    1. Anna and then Ben wait for a key, and the leader crashes.
    2. The holder releases the key at the new leader.
    3. Ben's request arrives before Anna's. If the leader grants it, he has overtaken her.

Putting the queues into the Raft log would cure that, but every wait would then cost a log entry. The new leader
therefore *pauses* a key for 250 ms, in which its waiters return and are sorted. Pausing every key would be simple, but
would stop the whole service after each election, although most keys have no waiter. So the new leader must know which
keys had waiters, and a *summary* is that list.

`SummarySender` runs on the leader. It sends a key when that gains its first waiter, and the whole list every second,
which drops the keys that have become idle. When it steps down, it also names each waiting call, so that its successor
can end a pause as soon as they are all back. `ReceivedSummary` keeps the list on every member. If `is_exact` cannot
vouch for it, the new leader also guesses which other keys to pause.

Summaries travel outside the log and may be lost. That can cost queue order, 250 ms or a needless raise of the fencing
tokens, but never safety. See design/scheduling.md#pause.
"""

from itertools import islice

import msgspec

from ticketing.common.units import MS, SECOND
from ticketing.server.locks.manager.leader_changes.keys_with_waiters import KEYS_MAX
from ticketing.server.node.leader.state import ServingLeader
from ticketing.server.node.peers.framing import PeerKind
from ticketing.server.node.peers.links import Peers
from ticketing.server.node.state.local import MemberState

REFRESH_NS = 1 * SECOND
FRESH_NS = 300 * MS
"""A leader that was silent for longer may have queued requests meanwhile.

This is enough for the election after a transfer or an exit, and less than the election timeout.
"""


class QueueSummary(msgspec.Struct, frozen=True, array_like=True):
    """Keys that have waiters at the leader of one term. The field order is a released format."""

    domain_id: str
    term: int
    replaces: bool
    """False if the keys add to the previous summary."""
    complete: bool
    """No other key has waiters."""
    queues: dict[bytes, list[int]]
    """By key: the `first` field of each waiting call if the leader has stepped down, or else an empty list."""
    tokens_current: bool = False
    """The leader has raised the fencing tokens, or had no need to."""


encode_summary = msgspec.msgpack.Encoder().encode
decode_summary = msgspec.msgpack.Decoder(QueueSummary).decode


class SummarySender:
    """Keeps every linked peer's summary up to date during one leader term."""

    def __init__(self, peers: Peers, leader: ServingLeader, domain_id: str) -> None:
        self._peers = peers
        self._awaited, self._pauses = leader.lock_manager.awaited, leader.lock_manager.pauses
        self._token_raise = leader.token_raise
        self._domain_id, self._term = domain_id, leader.term
        self._refresh_ns = 0
        self._complete = False
        self._informed: set[int] = set()
        """The incarnations that have been sent every change since the last refresh."""

    def send_added(self) -> None:
        """Send the keys that have gained a waiter."""
        added = self._awaited.take_added()
        if added or (self._complete and self._awaited.overflowed):
            self._complete &= not self._awaited.overflowed
            payload = self._encode({key: [] for key in added}, replaces=False)
            self._informed = {
                peer for peer in sorted(self._informed) if self._peers.send(peer, PeerKind.QUEUES, payload)
            }

    def tick(self, now_ns: int) -> None:
        """Drop idle keys when that is due, and send the whole summary to each peer that lacks it."""
        if now_ns >= self._refresh_ns:
            guess_until_ns = self._pauses.guess_until_ns  # The summary is incomplete until then.
            self._refresh_ns = guess_until_ns if now_ns < guess_until_ns else now_ns + REFRESH_NS
            self._awaited.refresh()
            self._complete = self._is_complete(now_ns)
            self._informed.clear()
        if lacking := [peer for peer in self._linked() if peer not in self._informed]:
            payload = self._encode({key: [] for key in self._awaited.keys}, replaces=True)
            self._informed.update(
                peer for peer in lacking if self._peers.send(peer, PeerKind.QUEUES, payload)
            )

    def link_up(self, incarnation: int, now_ns: int) -> None:
        """Send the whole summary, because changes may have been lost with the previous link."""
        self._informed.discard(incarnation)
        self.tick(now_ns)

    def send_last(self, now_ns: int) -> None:
        """List the waiting calls. Call this just before the lock manager steps down."""
        queues = self._awaited.queues()
        self._complete = self._is_complete(now_ns)
        payload = self._encode(queues, replaces=True)
        for peer in self._linked():
            self._peers.send(peer, PeerKind.QUEUES, payload)

    def _is_complete(self, now_ns: int) -> bool:
        return not self._awaited.overflowed and now_ns >= self._pauses.guess_until_ns

    def _linked(self) -> list[int]:
        return [peer.facts.incarnation for peer in self._peers.reachable()]

    def _encode(self, queues: dict[bytes, list[int]], *, replaces: bool) -> bytes:
        current = not self._token_raise.pending
        return encode_summary(
            QueueSummary(self._domain_id, self._term, replaces, self._complete, queues, current)
        )


class ReceivedSummary:
    """What the most recent leader has said about its queues."""

    def __init__(self) -> None:
        self._summary = QueueSummary("", 0, True, False, {})
        self._own: tuple[bytes, ...] | None = None
        """The keys of this member's own last term or of its saved state, until a leader reports newer ones."""
        self._restored = False

    def receive(self, member: MemberState, summary: QueueSummary) -> None:
        """Merge a message, unless it is from another domain or an earlier term."""
        known = self._of(member)
        if summary.domain_id != member.state.domain.domain_id or summary.term < known.term:
            return
        self._own, self._restored = None, False
        queues, complete = {}, summary.complete
        if not summary.replaces:
            queues, complete = known.queues, complete and known.complete and summary.term == known.term
        room = KEYS_MAX - len(queues)
        queues.update(islice(summary.queues.items(), room))
        complete = complete and len(summary.queues) <= room
        self._summary = QueueSummary(summary.domain_id, summary.term, True, complete, queues)

    def queues(self, member: MemberState) -> dict[bytes, list[int]]:
        """Return the reported keys, each with its calls if they are known."""
        return self._of(member).queues

    def stepped_down(self, member: MemberState, keys: tuple[bytes, ...]) -> None:
        """Remember which keys had waiters at the end of this member's own term."""
        self._of(member)
        self._own = keys

    def keys_to_save(self, member: MemberState) -> tuple[bytes, ...]:
        """Return the keys that were last known to have waiters."""
        reported = tuple(self.queues(member))
        return reported if self._own is None else self._own

    def restore(self, member: MemberState, keys: tuple[bytes, ...]) -> None:
        """Take the result of `keys_to_save` from the previous process."""
        self._of(member)
        self._own, self._restored = keys, True

    def take_saved(self, member: MemberState) -> tuple[bytes, ...]:
        """Return the restored keys once, unless another leader has served since the resume."""
        keys = self.keys_to_save(member)
        restored, self._restored = self._restored, False
        return keys if restored else ()

    def is_exact(self, member: MemberState, now_ns: int) -> bool:
        """Return whether `queues` has every key that had waiters when the previous leader's term ended."""
        summary, raft = self._of(member), member.raft
        fresh = now_ns - raft.leader_heard_ns < FRESH_NS
        return summary.complete and summary.term == raft.leader_heard_term and fresh

    def _of(self, member: MemberState) -> QueueSummary:
        if self._summary.domain_id != member.state.domain.domain_id:
            self._summary = QueueSummary(member.state.domain.domain_id, 0, True, False, {})
            self._own, self._restored = None, False
        return self._summary
