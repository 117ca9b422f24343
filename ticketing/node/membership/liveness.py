"""Facts about the members as their leader sees them, and what they say about who lives (spec 9).

Two questions are kept apart. A voter is *living* when a link to it is up and it was heard within a second:
only the living count when somebody wants to leave. Its place may be *taken* when it is the contrary of
both: no link, and not heard for a second. In between (a link, but silence) neither is assumed, nor is it of
anybody while the leader has just begun or stood still.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import NamedTuple

from ticketing.node.state.members import Members
from ticketing.raft.quorum import majority
from ticketing.raft.types import Configuration, Member
from ticketing.units import SECOND

SILENT_NS = 1 * SECOND


class MemberView(NamedTuple):
    """One member other than the leader, as the leader sees it now."""

    linked: bool
    """Whether any link with exactly this process life is up, dialled or accepted."""
    heard_ns: int
    """Elapsed clock when it last answered this leader; the beginning of the lead or of the membership before that. For
    as long as the leader's own loop stood still nobody counts as silent. Judges who is *gone*.
    """
    answered_ns: int
    """Elapsed clock when it was asked what it has answered last in this lead; 0 where it has answered nothing. Judges
    who *lives*: an answer that was long under way, or lay unread while the leader stood still, proves no more.
    """
    match: int
    """Its log equals the leader's up to here."""
    given_up: bool = False
    """Raft no longer keeps the log for its catching up (past the bound)."""
    progress: str = ""
    """How its catching up stands, for people; may be empty."""
    needs_snapshot: bool = False
    """It answers heartbeats, but can acknowledge no entry until a snapshot has reached it."""
    can_lead: bool = True
    """The leader's outbound link to it is up, and it has not shown a rolled-back log."""


class ClusterView(NamedTuple):
    """What the leader knows when it is asked for a decision."""

    me: Member
    configuration: Configuration
    """The newest in the log."""
    configuration_index: int
    committed: bool
    """The entry of `configuration` is committed and applied here, so `members` is what belongs to it."""
    ready: bool
    """Its own first entry is committed and its lead is confirmed (no gap of its own loop is open)."""
    since_ns: int
    """When this lead began."""
    commit_index: int
    members: Members
    peers: Mapping[Member, MemberView]
    """Every member of `configuration` but `me`."""
    leaving: tuple[Member, ...] = ()
    """Voters that were given leave to stop, `me` among them where it stops."""
    stopping: tuple[Member, ...] = ()
    """Other voters that have said lately that they want to stop. They live, and would give a lead back at once."""

    @property
    def stable(self) -> bool:
        """Whether the leader is ready and no configuration change is in flight."""
        return self.ready and self.committed and not self.configuration.joint

    def alive(self, member: Member, now_ns: int) -> bool:
        """Whether a link is up, it was heard within a second, and it is not about to stop."""
        if member in self.leaving:
            return False
        if member == self.me:
            return True
        peer = self.peers.get(member)
        return peer is not None and peer.linked and now_ns - peer.answered_ns < SILENT_NS

    def silent(self, member: Member, now_ns: int) -> bool:
        """Whether it was seen not to live: not heard for a second, or about to stop. Links may blink."""
        if member in self.leaving:
            return True
        if member == self.me:
            return False
        peer = self.peers.get(member)
        return peer is None or now_ns - peer.heard_ns >= SILENT_NS

    def gone(self, member: Member, now_ns: int) -> bool:
        """Whether its place may be taken by whoever comes for it: no link, and not heard for a second."""
        if member == self.me:
            return False
        peer = self.peers.get(member)
        return peer is None or (not peer.linked and now_ns - peer.heard_ns >= SILENT_NS)

    def not_alive(self, now_ns: int) -> list[Member]:
        """The voters (of the new half, where joint) that are not living."""
        return [voter for voter in self.configuration.voters if not self.alive(voter, now_ns)]

    def successors(self, now_ns: int) -> list[Member]:
        """Return the voters that can take over leadership and keep it, most up to date first.

        Every transfer uses this rule: for an operator, a shutdown, a replacement or a wrong clock.
        """
        others = (voter for voter in self.configuration.voters if voter not in (self.me, *self.stopping))
        eligible = (voter for voter in others if self.alive(voter, now_ns) and self.peers[voter].can_lead)
        return sorted(eligible, key=lambda voter: -self.peers[voter].match)

    def name_of(self, member: Member) -> str:
        """The name of its place, or its number where no record is known."""
        record = self.members.find(member)
        return record.place if record is not None else str(member)

    def describe(self, member: Member, now_ns: int) -> str:
        """How a member looks from here, for people."""
        if member == self.me:
            return "it is the leader itself"
        peer = self.peers.get(member)
        if peer is None:
            return "nothing is known of it"
        link = "a link is up" if peer.linked else "no link"
        return f"{link}, heard {(now_ns - peer.heard_ns) / SECOND:.1f} s ago"


def redundancy(configuration: Configuration, alive: Callable[[Member], bool]) -> int:
    """Return how many more voters may fail, taking the weaker half of a joint configuration.

    0 means that one more failure ends the domain. A negative value means that no majority is alive.
    """
    halves = (configuration.voters, configuration.outgoing or configuration.voters)
    return min(sum(map(alive, half)) - majority(len(half)) for half in halves)
