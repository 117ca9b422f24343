"""How a domain comes to exist (spec 9, Forming). Sans-I/O; the node hands in links, messages, time and what
it knows.

Nothing forms from mere absence of state: a permit or an operator's `form` must ask for it. The lowest
configured place alone proposes. Two rounds: all promise, nothing written; then all record durably, the
proposer first, and answer. Whoever has every answer knows that the domain is formed; nobody campaigns before.

What keeps two domains apart: - a domain is complete only if one process life of the lowest place heard
Recorded from every place, and it works on one proposal at a time; - a record ends both the recorder's
membership in any earlier domain, before it is answered for, and its permit; - a record is only ever made
under a promise to the same life of the proposer that is still linked.

A proposal whose record stands somewhere is carried on with, whatever links break, until it is complete, or a
place that had not recorded it starts anew: then it can never be, and only an operator's `form` starts over.
"""

from __future__ import annotations

from ticketing.node.bootstrap.acceptor import Acceptor
from ticketing.node.bootstrap.messages import (
    BootstrapMessage,
)
from ticketing.node.bootstrap.proposer import Proposer
from ticketing.node.bootstrap.state import (
    LEADERLESS_NS,
    RESEND_NS,
    BootstrapHost,
    BootstrapOutput,
    BootstrapState,
)
from ticketing.node.peers.handshake import LinkPeer
from ticketing.node.settings import NodeSettings
from ticketing.node.state.initial import (
    InitialState,
)


class Bootstrap:
    """One process's part in forming a domain, as proposer (the lowest configured place) or not.

    Every input may produce output; `take_output` after each. A peer is *up* from when messages can be sent to
    that process until a link with it, either way, ends. `tick` is due at `next_deadline_ns`, and also helps
    when a clock was compared or the leader changed.
    """

    def __init__(self, settings: NodeSettings, incarnation: int, host: BootstrapHost, now_ns: int) -> None:
        self._process = BootstrapState(settings, incarnation, host, now_ns)
        proposes = settings.place == settings.places[0].name
        self._role = Proposer(self._process) if proposes else Acceptor(self._process, now_ns)

    # --- facts

    @property
    def permit(self) -> str:
        """The permit as others are to see it (`LinkFacts.permit`): empty once this folder holds any record.

        A record voids every permit beside it, also one that no forming has used: or processes that all
        restart within an hour of `init`, after a `form`, would form a domain without waiting for the leases
        of theirs.
        """
        return self._process.permit

    @property
    def recorded(self) -> InitialState | None:
        """The first state that this process life has recorded last, formed or not. Being stored counts."""
        return self._process.recorded

    @property
    def storing(self) -> bool:
        """Whether `recorded` is not on disk yet."""
        return self._process.storing

    @property
    def formed(self) -> bool:
        """Whether the recorded first state is known to be recorded by all."""
        return self._process.formed

    @property
    def should_join(self) -> bool:
        """Whether this process should ask a domain for its place (spec 9, Rejoin).

        Without membership and without valid permit. A permit is not valid either where a peer is a member
        already: that peer's domain has used it, and this folder lost its record. A half-formed process
        without leader asks as well once it sees a member of another domain: what was begun in its stead did
        not come about.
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
        """What is missing before a domain can form, each as `place: what`, as far as this process can see."""
        return self._role.waiting_for()

    @property
    def state_text(self) -> str:
        """One line for status."""
        process = self._process
        if process.member:
            if process.leaderless_ns >= LEADERLESS_NS:
                return process.leaderless_text()
            if process.recorded is None or process.formed:
                return "formed"
            return f"recorded the first state of {process.recorded.domain}, waits until all have"
        if isinstance(self._role, Proposer) and self._role.request is not None:
            return "forms a domain because an operator asked for it"
        if not process.permit:
            return "without permit: waits to be taken in, or for the operator's `ticketing form`"
        return "has a permit, waits to form a domain together with the others"

    # --- inputs

    def peer_up(self, peer: LinkPeer, now_ns: int) -> None:
        """A process of another place is up."""
        self._void_promises(peer.place)
        self._process.link_up(peer)
        self._step(now_ns)

    def peer_down(self, peer: LinkPeer, now_ns: int) -> None:
        """It is not any more. Promises between it and this process, either way, are void."""
        self._void_promises(peer.place)
        self._process.link_down(peer)
        self._step(now_ns)

    def receive(self, peer: LinkPeer, message: BootstrapMessage, now_ns: int, wall_ms: int) -> None:
        """A message of a proved peer. What comes from a process that is not up is dropped: it is said again."""
        self._process.wall_ms = wall_ms
        self._process.observe(now_ns)
        if peer.place in self._process.others:
            up = self._process.peer(peer.place)
            if up is not None and up.facts.incarnation == peer.facts.incarnation:
                self._role.receive(up, message, now_ns)
        self._step(now_ns)

    def operator_form(self, *, first: bool, first_token: int, now_ns: int) -> str | None:
        """The operator confirmed that every old process has stopped. Why not, or None: then it is under way.

        `first`: no locks were held before, so the domain serves at once. `first_token`: the operator's own
        number, 0 for none. What hinders shows in `waiting_for`; after 10 minutes an ask that could not be
        followed lapses.
        """
        if not isinstance(self._role, Proposer):
            return f"only {self._process.settings.places[0].name} proposes a domain: ask there"
        self._process.observe(now_ns)
        reason = self._role.form(first=first, first_token=first_token, now_ns=now_ns)
        self._step(now_ns)
        return reason

    def stored(self, now_ns: int) -> None:
        """The first state that was to be stored is on disk."""
        process = self._process
        assert process.storing
        process.storing = False
        if isinstance(self._role, Acceptor):
            self._role.send_recorded()
        self._step(now_ns)

    def domain_heard(self, domain_id: str, now_ns: int) -> None:
        """A member of that domain has sent a Raft message: so it exists, all have recorded it."""
        process = self._process
        recorded = process.recorded
        # The proposer itself is formed before anybody can campaign.
        if isinstance(self._role, Acceptor) and recorded is not None and recorded.domain_id == domain_id:
            self._role.domain_exists()
        self._step(now_ns)

    def rejoined(self, first_token: int, now_ns: int) -> None:
        """A domain has taken this process in; what it had half formed goes on without it, if at all.

        `first_token`: of that domain.
        """
        self._process.join(first_token)
        if isinstance(self._role, Proposer):
            self._role.give_up()
        self._step(now_ns)

    def tick(self, now_ns: int, wall_ms: int) -> None:
        """Time has passed, or something that this process is asked through `BootstrapHost` has changed."""
        self._process.wall_ms = wall_ms
        self._step(now_ns)

    def take_output(self) -> BootstrapOutput:
        """Everything since the last call."""
        return self._process.take_output()

    def _void_promises(self, name: str) -> None:
        if name in self._process.others:
            self._role.link_down(name)

    def _step(self, now_ns: int) -> None:
        self._process.observe(now_ns)
        self._role.step(now_ns)
