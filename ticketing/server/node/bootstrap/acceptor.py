"""The bootstrap role that responds to proposals."""

from typing import NamedTuple

from ticketing.common.units import MS
from ticketing.server.node.bootstrap.majority import Offers
from ticketing.server.node.bootstrap.messages import (
    REASON_MAX,
    BootstrapMessage,
    Decline,
    Formed,
    Promise,
    PromiseToRecover,
    PromiseWithBound,
    Propose,
    ProposeDiscard,
    ProposeRecovery,
    Record,
    RecordAsOffered,
    Recorded,
)
from ticketing.server.node.bootstrap.state import (
    RESEND_NS,
    BootstrapState,
    Cause,
)
from ticketing.server.node.peers.handshake import LinkPeer
from ticketing.server.node.state.initial import (
    FIRST_TOKEN_MAX,
    QUARANTINE_S,
    InitialState,
    initial_members,
    permit_is_fresh,
)
from ticketing.server.node.state_files import Epoch


class _Promised(NamedTuple):
    """A promise, and the incarnation of the proposer that received it."""

    proposer: int
    domain_id: str
    cause: Cause
    epoch: Epoch | None
    """The membership that the promise reported."""


class Acceptor:
    """Checks proposals and records the initial state."""

    def __init__(self, process: BootstrapState, now_ns: int, offers: Offers | None = None) -> None:
        self._process = process
        self._offers = offers
        self._proposer = process.settings.places[0].name
        self._promised: _Promised | None = None
        self._reminded_ns = now_ns

    def nodes_changed(self) -> None:
        """Void the promise, which was for another node list."""
        self._promised = None

    def link_down(self, name: str) -> None:
        """Void the promise if the link to the proposer closed."""
        if name == self._proposer:
            self._promised = None

    def waiting_for(self) -> list[str]:
        """Return the known obstacles, each as `node: reason`."""
        process = self._process
        if process.member:
            return (
                [f"{process.proposed_by}: has not confirmed the new domain yet"]
                if process.half_formed
                else []
            )
        cause = process.own_cause if self._promised is None else self._promised.cause
        return process.obstacles(cause) or [f"{self._proposer}: has not proposed a domain yet"]

    def receive(self, peer: LinkPeer, message: BootstrapMessage, now_ns: int) -> None:
        """Handle a message. Only the proposer's messages count, but any node may propose for a majority."""
        if peer.place != self._proposer and not isinstance(message, RecordAsOffered | Formed):
            return
        recorded = self._process.recorded
        known = recorded.domain_id if recorded is not None else ""
        if isinstance(message, Propose):
            if message.domain_id == known:
                self.send_recorded()
            else:
                self._on_propose(peer, message, now_ns)
        elif isinstance(message, Record):
            if message.state.domain_id == known:
                self.send_recorded()
            elif isinstance(message, RecordAsOffered):
                self._on_offer_taken(peer, message)
            else:
                self._on_record(peer, message.state)
        elif isinstance(message, Formed) and message.domain_id == known:
            self.domain_exists()

    def step(self, now_ns: int) -> None:
        """Repeat `Recorded` until the domain has formed, because either message may be lost."""
        if now_ns - self._reminded_ns >= RESEND_NS:
            self._reminded_ns = now_ns
            if not self._process.formed:
                self.send_recorded()

    def domain_exists(self) -> None:
        """Mark the recorded domain as formed."""
        if not self._process.storing and not self._process.formed:
            self._process.become_formed()

    def send_recorded(self) -> None:
        """Confirm the record to the process that proposed it."""
        recorded = self._process.recorded
        peer = self._process.peer(self._process.proposed_by)
        if recorded is None or self._process.storing or peer is None:
            return
        if peer.facts.incarnation == recorded.member(peer.place).incarnation:
            self._process.send(peer, Recorded(recorded.domain_id))

    def _on_propose(self, peer: LinkPeer, proposal: Propose, now_ns: int) -> None:
        process, settings = self._process, self._process.settings
        self._promised = None
        cause = Cause.OPERATOR if proposal.operator else Cause.PERMIT
        if isinstance(proposal, ProposeRecovery):
            cause = Cause.RECOVERY
        elif isinstance(proposal, ProposeDiscard):
            cause = Cause.DISCARD
        reasons = process.own_obstacles(cause) + process.peer_obstacles(cause)
        if cause is Cause.RECOVERY and self._offers is not None:
            self._offers.send_to(
                peer, now_ns
            )  # The proposer compares the waits as soon as it has the promises.
            if self._offers.must_decline(peer, now_ns):
                reasons.append("will recover sooner with a majority")
        if cause is Cause.PERMIT and process.permit and proposal.permit != process.permit:
            reasons.append(f"has a different permit from {self._proposer}")
        if proposal.cluster != settings.cluster:
            reasons.append(f"has a different configuration from {self._proposer}")
        if proposal.delta_ns != settings.delta_ns:
            reasons.append(
                f"allows {settings.delta_ns // MS} ms of clock difference, not {proposal.delta_ns // MS} ms"
            )
        if reasons:
            self._decline(peer, proposal.domain_id, reasons)
            return
        incarnation = peer.facts.incarnation
        bound = process.host.lease_bound()
        self._promised = _Promised(incarnation, proposal.domain_id, cause, self._epoch())
        fresh = permit_is_fresh(settings.permit_made_ms, process.wall_ms)
        fields = (proposal.domain_id, incarnation, process.mark, fresh)
        if bound is None:
            process.send(peer, Promise(*fields))
        elif cause is Cause.RECOVERY:
            process.send(
                peer, PromiseToRecover(*fields, bound, bool(process.host.domain()), process.host.electable())
            )
        else:
            process.send(peer, PromiseWithBound(*fields, bound))

    def _on_record(self, peer: LinkPeer, state: InitialState) -> None:
        promised, self._promised = self._promised, None
        incarnation = peer.facts.incarnation
        if promised is None or (promised.proposer, promised.domain_id) != (incarnation, state.domain_id):
            self._decline(peer, state.domain_id, ["its promise has expired"])
            return
        reasons = self._process.own_obstacles(promised.cause)
        if promised.cause is Cause.RECOVERY and self._epoch() != promised.epoch:
            reasons.append("its membership has changed since its promise")
        self._record_unless(reasons, peer, state, promised.cause)

    def _on_offer_taken(self, peer: LinkPeer, message: RecordAsOffered) -> None:
        self._promised = None
        reasons = self._process.own_obstacles(Cause.MAJORITY)
        if message.since_ns != self._process.offered_since_ns:
            reasons.append("its offer has lapsed")
        self._record_unless(reasons, peer, message.state, Cause.MAJORITY)

    def _record_unless(self, reasons: list[str], peer: LinkPeer, state: InitialState, cause: Cause) -> None:
        defect = self._defect(state, peer)
        if defect:
            reasons.append(defect)
        if reasons:
            self._decline(peer, state.domain_id, reasons)
            return
        self._process.record(state, cause, peer.place)

    def _epoch(self) -> Epoch | None:
        bound = self._process.host.lease_bound()
        return None if bound is None else bound.epoch

    def _defect(self, state: InitialState, proposer: LinkPeer) -> str:
        """Return why an initial state is invalid, or "". Any defect is the proposer's error."""
        process, settings = self._process, self._process.settings
        incarnations = {member.place: member.incarnation for member in state.members}
        if tuple(incarnations) != settings.names:
            return "the initial state has different nodes"
        if state.members != initial_members(settings, incarnations):
            return "the initial state has different addresses or node ids"
        if (
            incarnations[settings.place] != process.incarnation
            or incarnations[proposer.place] != proposer.facts.incarnation
        ):
            return "the initial state names a process that has restarted"
        if state.cluster != settings.cluster or state.delta_ns != settings.delta_ns:
            return "the initial state has a different configuration"
        if state.quarantine_s not in (0, QUARANTINE_S):
            return f"the initial state has an invalid lease wait of {state.quarantine_s} s"
        if not process.mark < state.first_token <= FIRST_TOKEN_MAX:
            return "the first token does not rise above an earlier one, or is out of range"
        return ""

    def _decline(self, peer: LinkPeer, domain_id: str, reasons: list[str]) -> None:
        self._process.send(peer, Decline(domain_id, "; ".join(reasons)[:REASON_MAX]))
