"""A leader's part in recovery by a majority: grant only what most of the voters' disks know about.

A majority that recovers without this leader must outwait its leases and start above its fencing tokens. The leader
therefore sends the members a *cover*, which they sync to their `state/` directories. There are two kinds:

- An *open* cover states two *limits*: the longest lease, and a *mark* that fencing tokens stay below. Its *roster*
  names the voters' directories, and any majority of those may recover from it.
- A *closed* cover allows no recovery. Once a majority has synced one, the leader needs no limits.

No roster is true while the voters' directories change, or while a member keeps no covers. The cover is closed before
either begins, and opened again afterwards.

Invariant: the leader grants only within limits that a majority of the voters' directories has synced, unless such a
majority has synced a closed cover.
Invariant: each open cover includes every live lease, the quarantine and every fencing token so far.
Invariant: a majority syncs a closed cover before the roster changes, or a process without covers joins.

design/recovery.md#recovery-by-a-majority shows why these invariants make a recovery safe.
"""

from collections.abc import Sequence

import msgspec

from ticketing.common.units import MS, SECOND
from ticketing.protocol.fields import LEASE_MAX, TOKEN_LIMIT
from ticketing.server.node import incarnation as features
from ticketing.server.node.bootstrap.covers import CoverAck, StoreCover, all_keep_covers, roster_of
from ticketing.server.node.bootstrap.journal import LeaseJournal
from ticketing.server.node.bootstrap.records import TOKENS_RESERVED, DomainRecords
from ticketing.server.node.leader.token_raise import TokenRaise
from ticketing.server.node.peers.framing import PeerKind
from ticketing.server.node.peers.links import Peers
from ticketing.server.node.state.local import MemberState
from ticketing.server.node.state.members import MemberRecord
from ticketing.server.node.state_files import Cover, Roster
from ticketing.server.raft.types import Configuration

RESEND_NS = 200 * MS
CLOSED_NS = SECOND
"""The cover stays closed for this long after a change last had to wait for that."""
PATIENCE_NS = 3 * SECOND
"""Requests wait for this long for a majority's disks. Then those beyond the limits get `B`."""


def common_roster(
    records: Sequence[MemberRecord], before: Configuration, after: Configuration
) -> Roster | None:
    """Return the voters' directories, or None if no one roster is true of both configurations.

    A node that restarts with its directory is a new voter in the same roster, so its rejoin needs no closed cover.
    """
    if not all_keep_covers((*before.members(), *after.members())):
        return None
    groups = [voters for voters in (before.voters, before.outgoing, after.voters, after.outgoing) if voters]
    first, *others = [roster_of([each for each in records if each.member in voters]) for voters in groups]
    return first if first and all(roster == first for roster in others) else None


class TermCovers:
    """The covers of one term, and the limits that follow from their acknowledgements. It has no clock and no I/O."""

    def __init__(self, first_token: int, term: int) -> None:
        self._first_token, self._term, self._serial = first_token, term, 0
        self.newest: Cover | None = None
        self._acks: dict[int, CoverAck] = {}
        """The acknowledgements of `newest`, by incarnation."""
        self.lease_s = 0
        self.mark = 0
        """The limits in force. A new leader does not know what the disks hold, so it starts with nothing to grant."""
        self.unlimited = False
        """A majority has synced a closed cover, so none can recover."""

    @property
    def in_force(self) -> bool:
        """Whether the leader has nothing more to wait for from the disks."""
        cover = self.newest
        if cover is None or cover.closed:
            return self.unlimited
        return (self.lease_s, self.mark) == (cover.lease_s, cover.mark)

    def open(self, roster: Roster, lease_s: int, next_token: int) -> Cover:
        """Return an open cover for these values. It is the newest one if that still fits."""
        cover, mark = self.newest, next_token + TOKENS_RESERVED
        if cover is not None and not cover.closed and cover.mark - next_token >= TOKENS_RESERVED // 2:
            mark = cover.mark  # A new mark for every grant would keep the disks busy.
        # Any disk may hold this cover from now on, so lower limits apply at once. Higher ones wait for `count`.
        self.lease_s, self.mark = min(self.lease_s, lease_s), min(self.mark, mark)
        self.unlimited = False
        return self._issue(roster, lease_s, mark)

    def close(self) -> Cover:
        """Return a closed cover. The limits stay until `count` finds it on a majority."""
        return self._issue(roster={}, lease_s=0, mark=0)

    def lift_limits(self) -> None:
        """Grant without limits, because a majority has synced a closed cover."""
        self.unlimited, self.lease_s, self.mark = True, LEASE_MAX, TOKEN_LIMIT

    def _issue(self, roster: Roster, lease_s: int, mark: int) -> Cover:
        cover = self.newest
        if cover is None or (cover.roster, cover.lease_s, cover.mark) != (roster, lease_s, mark):
            self._serial += 1
            cover = Cover((self._first_token, self._term, self._serial), roster, lease_s, mark)
            self.newest, self._acks = cover, {}
        return cover

    def acknowledged(self, incarnation: int, ack: CoverAck) -> None:
        """Note an acknowledgement. One of an earlier cover proves nothing, because its limits may have fallen since."""
        if self.newest is not None and ack.version == self.newest.version:
            self._acks[incarnation] = ack

    def not_synced(self, members: Sequence[MemberRecord]) -> list[int]:
        """Return the members that keep covers and still need the newest one. Forget those that have been removed."""
        keepers = [each.incarnation for each in members if features.directory_of(each.incarnation)]
        self._acks = {each: ack for each, ack in self._acks.items() if each in keepers}
        return [each for each in keepers if each not in self._acks or not self._acks[each].synced]

    def count(self, roster: Roster, members: Sequence[MemberRecord]) -> None:
        """Raise the limits to what a majority of the voters' directories guarantees."""
        # During a rejoin, two members have the same directory. It counts once.
        by_node = {
            each.place: self._acks[each.incarnation]
            for each in members
            if each.incarnation in self._acks
            and roster.get(each.place) == features.directory_of(each.incarnation)
        }
        acks, majority = list(by_node.values()), len(roster) // 2 + 1
        if self.newest is None or len(acks) < majority:
            return
        if not self.newest.closed:
            # The value at this position is the highest that a majority reaches.
            self.lease_s = max(self.lease_s, sorted(ack.lease_s for ack in acks)[-majority])
            self.mark = max(self.mark, sorted(ack.mark for ack in acks)[-majority])
        elif sum(ack.synced for ack in acks) >= majority:
            self.lift_limits()


class CoverIssuer:
    """Chooses a leader's cover, sends it to the members, and passes its limits to the journal and the records."""

    def __init__(
        self,
        member: MemberState,
        peers: Peers,
        journal: LeaseJournal,
        records: DomainRecords,
        token_raise: TokenRaise,
        now_ns: int,
    ) -> None:
        self._raft, self._state, self._term = member.raft, member.state, member.raft.term
        self._peers = peers
        self._journal, self._records = journal, records
        self._token_raise = token_raise
        self._covers = TermCovers(member.state.domain.first_token, self._term)
        self._close_until_ns = self._resend_ns = now_ns
        self._sufficient_ns = now_ns
        """When the leader last had no need to wait for disks. `PATIENCE_NS` counts from here."""
        self._publish(now_ns)

    @property
    def starting(self) -> bool:
        """Whether requests should wait for the term's first limits, which takes one round trip."""
        return self._covers.mark <= self._state.table.next_token and not self._journal.majority_overdue

    def allows(self, configuration: Configuration, now_ns: int) -> bool:
        """Return whether this configuration may be proposed now. If not, start closing the cover."""
        same_roster = common_roster(self._state.members.records, self._raft.configuration, configuration)
        allowed = self._covers.unlimited or same_roster is not None
        self._close_until_ns = now_ns if allowed else now_ns + CLOSED_NS
        return allowed

    def acknowledged(self, incarnation: int, ack: CoverAck) -> None:
        """Note a member's acknowledgement for the next `step`."""
        self._covers.acknowledged(incarnation, ack)

    def step(self, now_ns: int) -> None:
        """Issue a cover if the present one no longer fits, and follow what the disks guarantee."""
        raft, covers, members = self._raft, self._covers, self._state.members.records
        # Until an entry of this term is applied, the table may lack leases, and an old configuration may yet commit.
        if not raft.leads(self._term) or self._state.applied_term != self._term:
            self._sufficient_ns = now_ns
            return
        roster, before = (
            common_roster(members, raft.committed_configuration, raft.configuration),
            covers.newest,
        )
        cover = (
            covers.close() if roster is None or now_ns < self._close_until_ns else self._open(roster, now_ns)
        )
        if cover != before:
            self._resend_ns = now_ns
            self._journal.store_cover(cover)
        if (own := self._journal.cover.ack) is not None:
            covers.acknowledged(raft.me.incarnation, own)
        if roster is None:
            # `allows` let some leader propose this configuration, so a majority had synced a closed cover by then.
            covers.lift_limits()
        else:
            covers.count(roster, members)
        if covers.in_force:
            self._sufficient_ns = now_ns
        self._publish(now_ns)
        if now_ns >= self._resend_ns:
            self._send(cover, now_ns)

    def _open(self, roster: Roster, now_ns: int) -> Cover:
        lease_s = -(-self._journal.crash_wait_ns(now_ns) // SECOND)  # Rounded up.
        return self._covers.open(roster, lease_s, max(self._state.table.next_token, self._token_raise.floor))

    def _publish(self, now_ns: int) -> None:
        self._journal.limit_leases(self._covers.lease_s, overdue=now_ns - self._sufficient_ns >= PATIENCE_NS)
        self._records.limit_tokens(self._covers.mark)

    def _send(self, cover: Cover, now_ns: int) -> None:
        self._resend_ns = now_ns + RESEND_NS
        # Only committed members get covers, and a deposed leader cannot commit a learner. Its covers thus never reach
        # a directory's later process, which does not know what its predecessor has acknowledged to a newer leader.
        for incarnation in self._covers.not_synced(self._state.members.records):
            self._peers.send(incarnation, PeerKind.COVER, msgspec.msgpack.encode(StoreCover(cover)))
