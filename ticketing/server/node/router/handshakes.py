"""The node's side of a peer handshake."""

from dataclasses import dataclass, field

from ticketing.protocol.releases import FINISHED
from ticketing.server.node.bootstrap.driver import BootstrapDriver
from ticketing.server.node.membership.address_book import AddressBook
from ticketing.server.node.membership.node_lists import NodeLists
from ticketing.server.node.membership.rejoin import REMOVED, removed
from ticketing.server.node.membership.rejoin_driver import RejoinDriver
from ticketing.server.node.membership.shutdown import Shutdown
from ticketing.server.node.peers.handshake import LinkFailure, LinkIdentity, LinkPeer, Refusal
from ticketing.server.node.peers.rollback_detection import Baseline, ReportedState, RollbackDetector
from ticketing.server.node.router.cluster_version import ClusterVersion
from ticketing.server.node.shell import Shell
from ticketing.server.node.state.local import LocalProcess, MemberState


@dataclass(eq=False)
class Handshakes:
    """The `PeerHost` of a node: describes this process, accepts or refuses peers, and acts on a refusal."""

    _local: LocalProcess
    _shell: Shell
    _observed: RollbackDetector
    _addresses: AddressBook
    _node_lists: NodeLists
    _bootstrap: BootstrapDriver
    _rejoin: RejoinDriver
    _shutdown: Shutdown
    _cluster_version: ClusterVersion
    _in_other_domain: set[str] = field(default_factory=set)
    """The nodes that have answered from another domain since this member resumed."""

    def facts(self) -> LinkIdentity:
        """Describe this process for a handshake."""
        local, settings, permit = self._local, self._local.settings, self._bootstrap.protocol.permit
        domain_id = "" if local.member is None else local.domain_id
        return LinkIdentity(
            settings.place,
            local.me.node_id,
            local.incarnation,
            domain_id,
            settings.cluster,
            permit,
            settings.version,
            local.spec.generation,
            settings.generation,
            local.spec.peer,
            local.resumes,
            self._bootstrap.first_token() if settings.recover_with_majority else 0,
            local.cluster_version,
            FINISHED,
            settings.cluster_id,
        )

    def is_retired(self, facts: LinkIdentity) -> bool:
        """Return whether a process belongs to an installation that was replaced or removed."""
        return self._node_lists.is_retired(facts)

    def reported_state(self) -> ReportedState:
        """Return this process's term, vote and last index for a handshake."""
        return (
            ReportedState()
            if self._local.member is None
            else ReportedState(*self._local.member.raft.reported_state())
        )

    def baseline(self) -> Baseline:
        """Capture the peers' observed Raft state just before a nonce is sent."""
        return self._observed.baseline()

    def check_peer(self, peer: LinkPeer, baseline: Baseline) -> str | None:
        """Return why an authenticated process must not get a link, or None."""
        if self._local.member is None or not peer.domain:
            return None
        if peer.domain != self._local.domain_id:
            return Refusal.OTHER_DOMAIN
        members = self._local.member.state.members
        record = members.by_node_id(peer.member.node_id)
        if record is not None and record.member != peer.member:
            return Refusal.OTHER_INCARNATION
        if members.removed(peer.member.node_id):
            return Refusal.REMOVED
        if self._observed.rolled_back(peer.member, peer.reported_state, baseline):
            return Refusal.ROLLED_BACK
        if self._observed.superseded(peer.member, peer.facts.resumes, baseline):
            return Refusal.ROLLED_BACK
        self._observed.seen(peer.member, peer.reported_state.term, peer.reported_state.vote)
        self._observed.seen_process(peer.member, peer.facts.resumes)
        return None

    def addresses_of(self, name: str) -> list[str]:
        """Return the addresses against which a node's certificate is checked."""
        return self._addresses.addresses_of(name)

    def handshake_failed(self, name: str, failure: LinkFailure, remote: str) -> None:
        """Handle a failed handshake."""
        if failure.reason == Refusal.CHANGED and failure.peer is not None:
            self._cluster_version.raise_to(failure.peer.facts.cluster_version, failure.peer.place)
        if failure.reason == Refusal.RETIRED and failure.by_peer:
            self._node_lists.retire(name or "another node")
            if self._node_lists.must_exit(self._shell.elapsed_ns()):
                self._shutdown.exit(REMOVED, self._local.retirement)
        elif failure.reason == Refusal.RETIRED and failure.peer is not None:
            self._node_lists.refused(failure.peer.facts, remote, self._shell.elapsed_ns())
        if self._rejoin.protocol is not None:
            self._rejoin.protocol.link_refused(name, failure.text, self._shell.elapsed_ns())
        if failure.by_peer and self._local.member is not None and failure.reason == Refusal.REMOVED:
            self._shutdown.removed(f"{name or 'a member'} reports that this process was replaced")
        if self._local.member is not None and self._local.resumes:
            self._check_resumed(self._local.member, name, failure)
        if failure.reason == Refusal.OTHER_DOMAIN and failure.peer is not None:
            self._bootstrap.domain_seen(failure.peer.facts.first_token)
        # A node that was being added is in no node list yet, so it takes no part in forming the next domain.
        unlisted = self._local.spec.generation > self._local.settings.generation
        if failure.reason == Refusal.OTHER_DOMAIN and unlisted and self._bootstrap.protocol.long_leaderless:
            self._shutdown.exit(*removed("the cluster has formed a new domain", voted=False))

    def _check_resumed(self, member: MemberState, name: str, failure: LinkFailure) -> None:
        """Start over if a refusal shows that the resumed state is of no use."""
        if failure.by_peer and failure.reason == Refusal.ROLLED_BACK:
            self._shutdown.start_over(f"{name or 'a member'} has seen a later state of this member")
        elif failure.reason == Refusal.OTHER_DOMAIN and name and member.resumed_term:
            # A handshake does not say which domain is newer, and a minority may itself be left over.
            self._in_other_domain.add(name)
            if 2 * len(self._in_other_domain) > len(self._local.settings.places):
                self._shutdown.start_over("most nodes belong to another domain")
