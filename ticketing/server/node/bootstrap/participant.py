"""The bootstrap protocol, which creates a domain. See design/specification.md#cluster.

A bootstrap takes a permit, the operator's `form`, or with `auto_recover` the intact state of all members. Only the
first configured node proposes. In round one all nodes promise. In round two all record the initial state durably, the
proposer first. No node campaigns until all have recorded it.

Three rules keep domains apart:
- A domain exists only after one proposer process has heard `Recorded` from every node, and that process runs one
  proposal at a time.
- Recording ends a node's membership in any earlier domain before it responds, and voids its permit.
- A node records only under a promise to the same proposer process, over an unbroken link.

A recorded proposal survives broken links. It fails if a node restarts before recording it, and then only `form`
or `auto_recover` starts another.

With `recover_with = "majority"`, any node may also run round two among a majority. See `majority`.
"""

from ticketing.server.node.bootstrap.acceptor import Acceptor
from ticketing.server.node.bootstrap.majority import Offers
from ticketing.server.node.bootstrap.messages import (
    BootstrapMessage,
    Offer,
)
from ticketing.server.node.bootstrap.proposer import Proposer
from ticketing.server.node.bootstrap.state import (
    LEADERLESS_NS,
    RESEND_NS,
    BootstrapHost,
    BootstrapOutput,
    BootstrapState,
    Cause,
)
from ticketing.server.node.peers.handshake import LinkPeer
from ticketing.server.node.settings import NodeSettings
from ticketing.server.node.state.initial import (
    InitialState,
)


class Bootstrap:
    """One process's part in bootstrap, as proposer or acceptor.

    Call `take_output` after every input, and `tick` by `next_deadline_ns`. A peer is *up* while it is linked in both
    directions.
    """

    def __init__(self, settings: NodeSettings, incarnation: int, host: BootstrapHost, now_ns: int) -> None:
        self._process = BootstrapState(settings, incarnation, host, now_ns)
        self.offers = Offers(self._process) if settings.recover_with_majority else None
        self._take_roles(now_ns)

    def _take_roles(self, now_ns: int) -> None:
        """`_role` is for a bootstrap of all nodes. A recovery by a majority can need either role on any node."""
        process = self._process
        self._proposer, self._acceptor = (
            Proposer(process, self.offers),
            Acceptor(process, now_ns, self.offers),
        )
        first = process.settings.place == process.settings.names[0]
        self._role: Proposer | Acceptor = self._proposer if first else self._acceptor
        self._roles: list[Proposer | Acceptor] = (
            [self._role] if self.offers is None else [self._proposer, self._acceptor]
        )

    # --- state

    @property
    def permit(self) -> str:
        """The permit to show to peers, or "" once this node has recorded any domain.

        A record also voids an unused permit. Otherwise, nodes that all restart after a `form` and within an hour of
        `init` would serve without waiting for their old leases.
        """
        return self._process.permit

    @property
    def recorded(self) -> InitialState | None:
        """The last initial state that this process recorded, even if it is still being written."""
        return self._process.recorded

    @property
    def storing(self) -> bool:
        """Whether `recorded` is not on disk yet."""
        return self._process.storing

    @property
    def formed(self) -> bool:
        """Whether all nodes are known to have recorded `recorded`."""
        return self._process.formed

    @property
    def recovered(self) -> bool:
        """Whether this process formed its domain in an automatic recovery."""
        return self._process.formed and self._process.recovered

    @property
    def proposed_here(self) -> bool:
        """Whether this process proposed `recorded`."""
        return self._process.proposed_by == self._process.settings.place

    @property
    def by_majority(self) -> bool:
        """Whether `recorded` comes from a recovery by a majority."""
        return self._process.by_majority

    @property
    def should_join(self) -> bool:
        """Whether this process should ask to join a running domain.

        A non-member should unless it has a valid permit. If a peer is already a member, that domain has used the
        permit and this node has lost its record. A half-formed, leaderless process should once it sees a member of
        another domain. Members reopen their links to such a process, so its handshakes show their present domain.
        """
        process = self._process
        domains = [peer.domain for peer in process.peers() if peer.domain]
        recorded = process.recorded
        if recorded is not None and not process.formed and not process.storing:
            seen = any(domain != recorded.domain_id for domain in domains)
            return seen and process.leaderless_ns >= LEADERLESS_NS
        if process.member:
            return False
        return not process.permit or bool(domains)

    @property
    def long_leaderless(self) -> bool:
        """Whether this member has had no leader for so long that its domain may have ended."""
        return self._process.leaderless_ns >= LEADERLESS_NS

    @property
    def in_progress(self) -> bool:
        """Whether an operator's `form` is pending here, or a bootstrap has just been recorded."""
        if self._process.half_formed and self._process.leaderless_ns < LEADERLESS_NS:
            return True
        return isinstance(self._role, Proposer) and self._role.request is not None

    @property
    def next_deadline_ns(self) -> int:
        """When `tick` is due, on the elapsed clock."""
        return self._process.observed_ns + RESEND_NS

    @property
    def waiting_for(self) -> list[str]:
        """The known obstacles to bootstrap, each as `node: reason`."""
        return self._role.waiting_for()

    @property
    def state_text(self) -> str:
        """A one-line description for the status."""
        process = self._process
        if process.member:
            if process.leaderless_ns >= LEADERLESS_NS:
                return process.leaderless_text()
            if process.recorded is None or process.formed:
                return "formed"
            return f"recorded domain {process.recorded.domain}; waiting for the other nodes"
        if isinstance(self._role, Proposer) and self._role.request is not None:
            return "forming a domain at the operator's request"
        if process.own_cause is Cause.RECOVERY:
            others = "all other nodes" if self.offers is None else "a majority"
            return f"waiting to join a running cluster, or to recover with {others}"
        if not process.permit:
            return "waiting to join a running cluster, or for the operator's `ticketing form`"
        return "has a permit; waiting for the other nodes to form a domain"

    # --- inputs

    def nodes_changed(self, settings: NodeSettings, now_ns: int) -> None:
        """Use another node list. A pending `form` stays valid if this node still proposes."""
        proposer, self._process.settings = self._process.settings.names[0], settings
        if settings.names[0] == proposer:
            self._role.nodes_changed()
        else:
            self._take_roles(now_ns)
        self._step(now_ns)

    def peer_up(self, peer: LinkPeer, now_ns: int) -> None:
        """Handle a peer that is now up."""
        self._void_promises(peer.place)
        self._process.link_up(peer)
        self._step(now_ns)

    def peer_down(self, peer: LinkPeer, now_ns: int) -> None:
        """Handle a peer that is no longer up. Promises in both directions become void."""
        self._void_promises(peer.place)
        self._process.link_down(peer)
        self._step(now_ns)

    def receive(self, peer: LinkPeer, message: BootstrapMessage, now_ns: int, wall_ms: int) -> None:
        """Handle a message. Drop it if the sender is not up, because the sender will repeat it."""
        self._process.wall_ms = wall_ms
        self._process.observe(now_ns)
        if peer.place in self._process.others:
            up = self._process.peer(peer.place)
            if up is not None and up.facts.incarnation == peer.facts.incarnation:
                if self.offers is not None and isinstance(message, Offer):
                    if self.offers.replaces_earlier(up, message):
                        self._proposer.doubt_promise(up.place)
                    self.offers.receive(up, message, now_ns)
                for role in self._roles:
                    role.receive(up, message, now_ns)
        self._step(now_ns)

    def operator_form(
        self, *, first: bool, first_token: int, now_ns: int, discard: bool = False
    ) -> str | None:
        """Request a domain for an operator who has confirmed that all old processes have stopped.

        `first` skips the quarantine, and `first_token` is a floor for fencing tokens. `discard` also gives up a
        domain that has a leader. Returns the reason for a refusal, or None. A request that stays blocked expires after
        10 minutes.
        """
        if not isinstance(self._role, Proposer):
            return f"only {self._process.settings.names[0]} can propose a domain; send the request there"
        self._process.observe(now_ns)
        reason = self._role.form(first=first, first_token=first_token, now_ns=now_ns, discard=discard)
        self._step(now_ns)
        return reason

    def stored(self, now_ns: int) -> None:
        """Continue after the initial state has reached the disk."""
        process = self._process
        assert process.storing
        process.storing = False
        self._acceptor.send_recorded()
        self._step(now_ns)

    def domain_heard(self, domain_id: str, now_ns: int) -> None:
        """Handle a Raft message of a domain, which proves that all nodes have recorded it."""
        process = self._process
        recorded = process.recorded
        # The proposer knows before any node can campaign.
        if not self.proposed_here and recorded is not None and recorded.domain_id == domain_id:
            self._acceptor.domain_exists()
        self._step(now_ns)

    def rejoined(self, first_token: int, now_ns: int) -> None:
        """Abandon any bootstrap, because the domain with this first token has accepted this process."""
        self._process.join(first_token)
        self._proposer.give_up()
        self._step(now_ns)

    def tick(self, now_ns: int, wall_ms: int) -> None:
        """Run timers, and check the `BootstrapHost` again."""
        self._process.wall_ms = wall_ms
        self._step(now_ns)

    def take_output(self) -> BootstrapOutput:
        """Return the output since the previous call."""
        return self._process.take_output()

    def _void_promises(self, name: str) -> None:
        if name in self._process.others:
            self._role.link_down(name)

    def _step(self, now_ns: int) -> None:
        self._process.observe(now_ns)
        for role in self._roles:
            role.step(now_ns)
        if self.offers is not None:
            self.offers.step(now_ns)
