"""One leader term's covers. See docs/internals/recovery.md#recovery-by-a-majority.

A cover tells the nodes' disks the leader's limits: the longest lease, and a mark that fencing tokens stay below.
Its roster names the voters' directories. A closed cover has no roster, and allows no recovery by a majority.

Invariant: the leader grants only within limits that a majority of the voters' directories has synced, unless such a
majority has synced a closed cover.
Invariant: each open cover includes every live lease, the quarantine and every fencing token so far.
Invariant: a majority syncs a closed cover before the roster changes, or a process without covers joins.
"""

from __future__ import annotations

import msgspec

from ticketing import features
from ticketing.node.bootstrap.covers import CoverAck, StoreCover, roster_of
from ticketing.node.bootstrap.journal import LeaseJournal
from ticketing.node.bootstrap.records import TOKENS_RESERVED, DomainRecords
from ticketing.node.leader.token_raise import TokenRaise
from ticketing.node.peers.framing import PeerKind
from ticketing.node.peers.links import Peers
from ticketing.node.state.local import MemberState
from ticketing.node.state_files import Cover, Roster
from ticketing.protocol.fields import LEASE_MAX, TOKEN_LIMIT
from ticketing.raft.types import Configuration
from ticketing.units import MS, SECOND

RESEND_NS = 200 * MS
CLOSED_NS = SECOND
"""The cover stays closed for this long after a change last had to wait for that."""
PATIENCE_NS = 3 * SECOND
"""Requests wait for this long for a majority's disks. Then those beyond the limits get `B`."""


class CoverIssuer:
    """Issues covers, counts the acknowledgements, and sets the limits of the journal and the records."""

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
        self._cover: Cover | None = None
        self._acks: dict[int, CoverAck] = {}
        """The members' acknowledgements of `_cover`, by incarnation."""
        self._lease_s = self._mark = 0
        """The limits in force."""
        self._closed = False
        """No majority can recover, so no limit applies."""
        self._close_until_ns = self._resend_ns = now_ns
        self._sufficient_ns = now_ns
        """When the leader last had no need to wait for disks. `PATIENCE_NS` counts from here."""
        self._publish(now_ns)

    @property
    def starting(self) -> bool:
        """Whether requests should wait for the term's first limits, which takes one round trip."""
        return self._mark <= self._state.table.next_token and not self._journal.majority_overdue

    def allows(self, configuration: Configuration, now_ns: int) -> bool:
        """Return whether this configuration may be proposed now. If not, start closing the cover."""
        allowed = self._closed or bool(self._roster(self._raft.configuration, configuration))
        self._close_until_ns = now_ns if allowed else now_ns + CLOSED_NS
        return allowed

    def acknowledged(self, incarnation: int, ack: CoverAck | None) -> None:
        """Note a member's acknowledgement for the next `step`."""
        if ack is not None and self._cover is not None and ack.version == self._cover.version:
            self._acks[incarnation] = ack

    def step(self, now_ns: int) -> None:
        """Issue a cover if the present one no longer fits, and follow what the disks guarantee."""
        raft = self._raft
        # Until an entry of this term is applied, the table may lack leases, and an old configuration may yet commit.
        if not raft.leads(self._term) or self._state.applied_term != self._term:
            self._sufficient_ns = now_ns
            return
        roster = self._roster(raft.committed_configuration, raft.configuration)
        cover = self._wanted({} if now_ns < self._close_until_ns else roster, now_ns)
        if cover != self._cover:
            self._issue(cover, now_ns)
        self.acknowledged(raft.me.incarnation, self._journal.cover.ack)
        self._raise_limits(cover, roster)
        if self._closed or (cover.roster and (self._lease_s, self._mark) == (cover.lease_s, cover.mark)):
            self._sufficient_ns = now_ns
        self._publish(now_ns)
        if now_ns >= self._resend_ns:
            self._send(cover, now_ns)

    def _roster(self, before: Configuration, after: Configuration) -> Roster:
        """Return the voters' directories. It is empty if they change, or if a member keeps no covers."""
        if not all(features.directory_of(each.incarnation) for each in (*before.members(), *after.members())):
            return {}
        records = self._state.members.records
        groups = {before.voters, before.outgoing, after.voters, after.outgoing} - {()}
        rosters = [roster_of([each for each in records if each.member in voters]) for voters in groups]
        return rosters[0] if all(roster == rosters[0] for roster in rosters) else {}

    def _wanted(self, roster: Roster, now_ns: int) -> Cover:
        """Return the present cover if it still fits, or else the next one."""
        cover, lease_s, mark = self._cover, 0, 0
        if roster:
            lease_s = -(-self._journal.crash_wait_ns(now_ns) // SECOND)  # Rounded up.
            mark = max(self._state.table.next_token, self._token_raise.floor) + TOKENS_RESERVED
            if cover is not None and cover.roster and mark - cover.mark <= TOKENS_RESERVED // 2:
                mark = cover.mark  # Half of its reserve is left.
        if cover is not None and (cover.roster, cover.lease_s, cover.mark) == (roster, lease_s, mark):
            return cover
        serial = 1 if cover is None else cover.version[2] + 1
        return Cover((self._state.domain.first_token, self._term, serial), roster, lease_s, mark)

    def _issue(self, cover: Cover, now_ns: int) -> None:
        self._cover, self._acks, self._resend_ns = cover, {}, now_ns
        if cover.roster:
            # Any disk may have this cover from now on, so lower limits apply at once.
            self._lease_s, self._mark = min(self._lease_s, cover.lease_s), min(self._mark, cover.mark)
            self._closed = False
        self._journal.store_cover(cover)

    def _raise_limits(self, cover: Cover, roster: Roster) -> None:
        """Raise the limits to what a majority of the roster has acknowledged."""
        by_node = {
            record.place: self._acks[record.incarnation]
            for record in self._state.members.records
            if record.incarnation in self._acks
            and roster.get(record.place) == features.directory_of(record.incarnation)
        }
        acks, majority = list(by_node.values()), len(roster) // 2 + 1
        # Without a roster, the leader that proposed this configuration had closed the cover.
        if not roster or (not cover.roster and sum(ack.synced for ack in acks) >= majority):
            self._closed, self._lease_s, self._mark = True, LEASE_MAX, TOKEN_LIMIT
        elif len(acks) >= majority:
            self._lease_s = max(self._lease_s, sorted(ack.lease_s for ack in acks)[-majority])
            self._mark = max(self._mark, sorted(ack.mark for ack in acks)[-majority])

    def _publish(self, now_ns: int) -> None:
        self._journal.limit_leases(self._lease_s, overdue=now_ns - self._sufficient_ns >= PATIENCE_NS)
        self._records.limit_tokens(self._mark)

    def _send(self, cover: Cover, now_ns: int) -> None:
        self._resend_ns = now_ns + RESEND_NS
        # A deposed leader cannot commit a learner. Its covers thus never reach a directory's later process, which
        # does not know what its predecessor has acknowledged to a newer leader.
        members = [each.incarnation for each in self._state.members.records]
        self._acks = {each: ack for each, ack in self._acks.items() if each in members}
        for incarnation in members:
            ack = self._acks.get(incarnation)
            if features.directory_of(incarnation) and (ack is None or not ack.synced):
                self._peers.send(incarnation, PeerKind.COVER, msgspec.msgpack.encode(StoreCover(cover)))
