"""The leader's view of its members, and which of them are alive.

A member is *alive* if it is linked and has responded within a second. Only live voters count when a stop is
approved. A member is *gone* if it has no link and has been silent for a second, and only then can a restarted
process replace it. A member can be neither: when it is linked but silent, or just after the leader's election or
stall.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from typing import NamedTuple

from ticketing.common.units import SECOND
from ticketing.protocol.reports.models import Cause
from ticketing.server.node.membership.fitness import Fitness, distant_among
from ticketing.server.node.membership.verdict import Conditions, Fault, halting_causes, weakening_causes
from ticketing.server.node.membership.voter_faults import describe_causes
from ticketing.server.node.settings import NodeList
from ticketing.server.node.state.members import Members
from ticketing.server.raft.types import Configuration, Member

SILENT_NS = 1 * SECOND


class MemberView(NamedTuple):
    """The leader's view of another member."""

    linked: bool
    """Whether a link to this process is up, in either direction."""
    heard_ns: int
    """When it last responded, or when the term or its membership began. The leader's own stalls do not count as
    silence. This decides *gone*.
    """
    answered_ns: int
    """When the leader sent the last request that it responded to in this term, or 0. A delayed response proves
    nothing about later times. This decides *alive*.
    """
    match: int
    """Its log matches the leader's up to this index."""
    given_up: bool = False
    """Raft no longer retains the log that it needs."""
    progress: str = ""
    """A description of its snapshot transfer, or ""."""
    needs_snapshot: bool = False
    """It responds to heartbeats, but cannot acknowledge entries until it has a snapshot."""
    can_lead: bool = True
    """The leader's outbound link to it is up, and it has not shown a rolled-back log."""
    generation: int | None = 0
    """The generation of its installation, or None while the outbound link is down."""


class ClusterView(NamedTuple):
    """The input to the leader's membership decisions."""

    me: Member
    configuration: Configuration
    """The newest configuration in the log."""
    configuration_index: int
    committed: bool
    """`configuration` is committed and applied, so `members` matches it."""
    ready: bool
    """The leader has committed an entry of its term, and a majority has confirmed it since its last stall."""
    since_ns: int
    """When this leader was elected."""
    commit_index: int
    members: Members
    peers: Mapping[Member, MemberView]
    """Every member except `me`."""
    nodes: NodeList
    """The node list in use."""
    leaving: tuple[Member, ...] = ()
    """Voters whose stop was approved, and the leader if it counts as lost."""
    stopping: tuple[Member, ...] = ()
    """Other voters that want to stop. They are alive, but would pass leadership on at once."""
    fitness: Callable[[], Mapping[int, Fitness]] = dict
    """Returns the peers' fitness by incarnation. It is computed on demand, because only a transfer needs it."""
    faults: frozenset[Fault] = frozenset()
    covers: bool = False
    """Grants need a majority of working disks."""
    electable_from: int = 0
    """A voter with a shorter log needs a leader to catch up."""
    learner_faults: frozenset[Fault] = frozenset()
    """The faults that would count as well if the learners voted."""
    committed_configuration: Configuration | None = None
    departing: tuple[Member, ...] = ()
    """Live voters whose removal is not committed yet. Raft no longer tracks them, but an election may need them."""

    @property
    def stable(self) -> bool:
        """Whether the leader is ready and no configuration change is in flight."""
        return self.ready and self.committed and not self.configuration.joint

    def alive(self, member: Member, now_ns: int) -> bool:
        """Return whether a member is linked, has responded within a second, and is not about to stop."""
        if member in self.leaving:
            return False
        if member == self.me:
            return True
        peer = self.peers.get(member)
        return peer is not None and peer.linked and now_ns - peer.answered_ns < SILENT_NS

    def silent(self, member: Member, now_ns: int) -> bool:
        """Return whether a member has been silent for a second or is about to stop. Links can flap, so ignore them."""
        if member in self.leaving:
            return True
        if member == self.me:
            return False
        peer = self.peers.get(member)
        return peer is None or now_ns - peer.heard_ns >= SILENT_NS

    def gone(self, member: Member, now_ns: int) -> bool:
        """Return whether a member has no link and has been silent for a second."""
        if member == self.me:
            return False
        peer = self.peers.get(member)
        return peer is None or (not peer.linked and now_ns - peer.heard_ns >= SILENT_NS)

    def not_alive(self, now_ns: int) -> list[Member]:
        """Return the voters that are not alive. In a joint configuration, consider the incoming voters."""
        return [voter for voter in self.configuration.voters if not self.alive(voter, now_ns)]

    def conditions(self, now_ns: int) -> Conditions:
        """Return the input of the verdict."""
        alive = frozenset(member for member in self.configuration.members() if self.alive(member, now_ns))
        behind = frozenset(member for member, peer in self.peers.items() if peer.match < self.electable_from)
        return Conditions(
            self.configuration,
            alive.union(self.departing),
            self.faults,
            self.me,
            self.covers,
            behind,
            self.committed_configuration,
        )

    def halting_causes(self, stopping: Member, now_ns: int) -> tuple[Cause, ...]:
        """Return why the other voters could not grant locks after a stop, although they are a majority."""
        return describe_causes(halting_causes(self.conditions(now_ns), stopping), self.members)

    def weakening_causes(self, voters: tuple[Member, ...], now_ns: int) -> tuple[Cause, ...]:
        """Return why a change to these voters would lower the redundancy."""
        conditions = self.conditions(now_ns)._replace(faults=self.faults | self.learner_faults)
        return describe_causes(weakening_causes(conditions, voters), self.members)

    def successors(self, now_ns: int) -> list[Member]:
        """Return the voters that can take over leadership, best first."""
        return list(self.rated_successors(now_ns))

    def rated_successors(self, now_ns: int) -> dict[Member, Fitness]:
        """Return the successors with their fitness, best first: fittest, fewest faults, near, longest log.

        Every transfer starts from this order: for an operator, a shutdown, a replacement or an unfit leader.
        """
        others = (voter for voter in self.configuration.voters if voter not in (self.me, *self.stopping))
        eligible = (voter for voter in others if self.alive(voter, now_ns) and self.peers[voter].can_lead)
        among_live = (
            each.voters for each in self.faults if all(self.alive(one, now_ns) for one in each.voters)
        )
        faults = Counter(voter for voters in among_live for voter in voters)
        known = self.fitness()
        rated = {voter: known.get(voter.incarnation, Fitness()) for voter in eligible}
        standing = {voter: (rated[voter].rank, faults[voter]) for voter in rated}
        order: list[Member] = []
        for level in sorted(set(standing.values())):
            order += self._near_first({voter: rated[voter] for voter in rated if standing[voter] == level})
        return {voter: rated[voter] for voter in order}

    def _near_first(self, equals: Mapping[Member, Fitness]) -> list[Member]:
        """Order equally fit voters. Nearness does not help one that is behind, because a transfer would wait for it."""
        current = {voter: equals[voter] for voter in equals if self.peers[voter].match >= self.commit_index}
        near = current.keys() - distant_among(current)
        return sorted(equals, key=lambda voter: (voter not in near, -self.peers[voter].match))

    def name_of(self, member: Member) -> str:
        """Return a member's node name, or its id if it has no record."""
        return self.members.name_of(member)

    def names_of(self, members: Iterable[Member]) -> str:
        """Return the node names for a message."""
        return ", ".join(map(self.name_of, members))

    def current_nodes(self) -> NodeList:
        """Return the node list with the voters' real addresses. A node can move without a new generation."""
        specs = []
        for spec in self.nodes.nodes:
            voter = self.members.voter_of(spec.name, self.configuration) or spec
            specs.append(spec._replace(client=voter.client, peer=voter.peer, admin=voter.admin))
        return NodeList(self.nodes.generation, tuple(specs))

    def describe(self, member: Member, now_ns: int) -> str:
        """Describe the leader's contact with a member."""
        if member == self.me:
            return "it is the leader itself"
        peer = self.peers.get(member)
        if peer is None:
            return "it is unknown"
        link = "a link is up" if peer.linked else "no link"
        return f"{link}, last message {(now_ns - peer.heard_ns) / SECOND:.1f} s ago"
