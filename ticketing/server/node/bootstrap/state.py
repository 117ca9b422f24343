"""The bootstrap state that the proposer and the acceptors have in common."""

from dataclasses import dataclass, field
from enum import Enum
from typing import Protocol

from ticketing.common.units import MS, SECOND
from ticketing.server.node import incarnation as features
from ticketing.server.node.bootstrap.messages import BootstrapMessage
from ticketing.server.node.peers.handshake import LinkPeer
from ticketing.server.node.settings import NodeSettings
from ticketing.server.node.state.initial import InitialState
from ticketing.server.node.state_files import Cover, LeaseBound

RELEASE_MS = 1_767_225_600_000
"""2026-01-01. An earlier wall clock is certainly wrong."""

RESEND_NS = 500 * MS

LEADERLESS_NS = 30 * SECOND
"""A member that has had no leader for this long may leave its domain for a new one."""


class Cause(Enum):
    """What entitles the nodes to form a domain."""

    PERMIT = "permit"
    OPERATOR = "operator"
    RECOVERY = "recovery"
    """`auto_recover`, with proof that the previous domain has ended."""
    MAJORITY = "majority"
    """The same for a majority of the nodes, which has outwaited the previous domain's leases."""
    DISCARD = "discard"
    """An operator gives up a domain that may be serving. It ends when its members record the new one."""

    @property
    def by_operator(self) -> bool:
        """Whether an operator has asked for the domain."""
        return self in (Cause.OPERATOR, Cause.DISCARD)


def takes_part(peer: LinkPeer, settings: NodeSettings) -> bool:
    """Return False for a replacement on another host that has not joined. It must not block the listed node."""
    listed, facts = settings.node_list.find(peer.place), peer.facts
    return listed is None or facts.generation <= listed.generation or facts.address == listed.peer


class BootstrapHost(Protocol):
    """What the protocol needs to know from its node."""

    def random_bytes(self, count: int) -> bytes:
        """Return bytes from the system's random source."""

    def clock_within(self, name: str) -> bool | None:
        """Return whether a node's wall clock is within Δ of ours, or None if that is unknown."""

    def clock_approved(self) -> bool:
        """Return whether the configured chrony check allows a fencing token from this node's wall clock."""

    def leader_alive(self) -> bool:
        """Return whether this process is a leader or knows a live one."""

    def resuming(self) -> bool:
        """Return whether this process has resumed, and has not known a leader since."""

    def electable(self) -> bool:
        """Return whether this process and its linked peers are a majority of the voters that it knows."""

    def domain(self) -> str:
        """Return the id of this process's domain, or ""."""

    def joining(self) -> bool:
        """Return whether this process is still writing the record of a domain that has accepted it."""

    def retired(self) -> bool:
        """Return whether a node list excludes this installation, which then only passes that list on."""

    def lease_bound(self) -> LeaseBound | None:
        """Return this node's bound for its current or last domain, if it has a valid one."""

    def state_doubt(self) -> str:
        """Return why `state/` does not prove that this node's previous process has exited, or ""."""

    def token_mark(self) -> int:
        """Return the value that a new domain's fencing tokens must exceed."""

    def first_token(self) -> int:
        """Return the first fencing token of the domain that this process is a member of, or 0."""

    def cover(self) -> Cover | None:
        """Return the cover in `state/`, if there is a valid one."""

    def cover_obstacle(self) -> str:
        """Return why `state/` does not count for a recovery by a majority now, or ""."""

    def disk_fault(self) -> str:
        """Return why `state/` cannot be written now, or ""."""

    def active_ns(self) -> int:
        """Return when this process last led, heard a leader, took a cover or became a member."""


@dataclass
class BootstrapOutput:
    """What the node must do, in this order."""

    store: InitialState | None = None
    """Leave the current domain at once and for good. Write this state durably, then call `stored`."""
    recovery: bool = False
    """`store` comes from an automatic recovery, so the lease bound must outlive its record."""
    messages: list[tuple[int, BootstrapMessage]] = field(default_factory=list)
    """Messages by recipient incarnation. They may be dropped."""
    formed: InitialState | None = None
    """The domain exists, so this process may vote and campaign in it."""
    notes: list[str] = field(default_factory=list)
    """Log messages."""
    alone: bool = False
    """The recorded domain has not formed for a long time. Check which domains the peers are in."""
    domain_seen: int = 0
    """The first fencing token of a domain that a peer is a member of."""


class BootstrapState:
    """The linked peers, the recorded domain and the pending output.

    Invariant: from before `recorded` is stored until it is replaced, this process acts in no other domain.
    """

    def __init__(self, settings: NodeSettings, incarnation: int, host: BootstrapHost, now_ns: int) -> None:
        self.settings = settings
        self.incarnation = incarnation
        self.host = host
        self.wall_ms = 0
        """The latest wall clock reading."""
        self.earlier = settings.earlier_first_token
        """The highest first token in `state/`, or 0."""
        self.recorded: InitialState | None = None
        """The last initial state that this process recorded."""
        self.spent = bool(settings.earlier_domain)
        """`state/` has a record, which voids the permit."""
        self.storing = False
        """`recorded` is not on disk yet, so it must not be confirmed."""
        self.formed = False
        """All nodes are known to have recorded `recorded`."""
        self.recovered = False
        """`recorded` comes from an automatic recovery."""
        self.by_majority = False
        """That recovery needs only its participants to record it."""
        self.proposed_by = ""
        """The node that proposed `recorded`."""
        self._recorded_ns = now_ns
        self._active_ns = now_ns
        """When this process started, joined, or was last active in a domain that it has left."""
        self.leaderless_ns = 0
        """How long this member has had no leader."""
        self._up: dict[str, dict[int, LinkPeer]] = {}
        """The linked processes of each node, by incarnation. More than one blocks bootstrap."""
        self.observed_ns = now_ns
        self.output = BootstrapOutput()

    @property
    def others(self) -> list[str]:
        """The names of the other nodes, in configuration order."""
        return [name for name in self.settings.names if name != self.settings.place]

    @property
    def mark(self) -> int:
        """The value that a new domain's fencing tokens must exceed, as far as this node knows."""
        return max(self.earlier, self.host.token_mark())

    @property
    def silent_since_ns(self) -> int:
        """Since when this process has helped no leader. It votes in a recorded domain only once that has formed."""
        return max(self._active_ns, self.host.active_ns())

    @property
    def offered_since_ns(self) -> int:
        """Since when this process has helped neither a leader nor a proposal."""
        return max(self._recorded_ns, self.silent_since_ns)

    # --- peers

    def link_up(self, peer: LinkPeer) -> None:
        """Add a linked peer. Its name may enter the node list later."""
        self._up.setdefault(peer.place, {})[peer.facts.incarnation] = peer

    def link_down(self, peer: LinkPeer) -> None:
        """Remove a linked peer."""
        up = self._up.get(peer.place, {})
        up.pop(peer.facts.incarnation, None)
        if not up:
            self._up.pop(peer.place, None)

    def _processes(self, name: str) -> list[LinkPeer]:
        return [peer for peer in self._up.get(name, {}).values() if takes_part(peer, self.settings)]

    def peer(self, name: str) -> LinkPeer | None:
        """Return a node's process, if exactly one is up."""
        up = self._processes(name)
        return up[0] if len(up) == 1 else None

    def peers(self) -> list[LinkPeer]:
        """Return all linked peers in configuration order."""
        return [peer for name in self.others for peer in self._processes(name)]

    # --- obstacles

    @property
    def member(self) -> bool:
        """Whether this process belongs to a domain: formed, half formed, or rejoined."""
        return self.recorded is not None or bool(self.host.domain())

    @property
    def half_formed(self) -> bool:
        """Whether this process has recorded a domain that it does not know to be complete."""
        return self.recorded is not None and not self.formed

    @property
    def permit(self) -> str:
        """This process's valid permit, or empty; see `Bootstrap.permit`."""
        return "" if self.spent else self.settings.permit

    @property
    def own_cause(self) -> Cause:
        """What this process relies on unless an operator asks."""
        return Cause.RECOVERY if self.settings.auto_recover and not self.permit else Cause.PERMIT

    def obstacles(self, cause: Cause) -> list[str]:
        """Return everything that prevents a bootstrap, each as `node: reason`."""
        own = [f"{self.settings.place}: {reason}" for reason in self.own_obstacles(cause)]
        return own + self.peer_obstacles(cause) + (self.permit_obstacles() if cause is Cause.PERMIT else [])

    def own_obstacles(self, cause: Cause) -> list[str]:
        """Return why this process cannot take part."""
        found = []
        if self.wall_ms < RELEASE_MS:
            found.append("its clock shows a date before 2026")
        if not self.host.clock_approved():
            found.append("its chrony check has not passed; run `ticketing clock`")
        if self.host.retired():
            found.append("was replaced or removed")
        if self.storing:
            found.append("is writing the initial state")
        if self.host.joining():
            found.append("is writing its record of another domain; check its disk")
        if cause is Cause.RECOVERY and not self.settings.auto_recover:
            found.append("does not have auto_recover set")
        if cause is Cause.DISCARD:
            return found
        if cause is not Cause.PERMIT:
            if self.host.leader_alive():
                found.append("has a live leader")
            elif cause is Cause.MAJORITY:
                found += filter(None, [self.host.cover_obstacle()])
            elif self.member and self.leaderless_ns < LEADERLESS_NS and self._expects_leader(cause):
                found.append(
                    f"had a leader, or recorded a domain, within the last {LEADERLESS_NS // SECOND} s; "
                    "it takes part after that time"
                )
            elif cause is Cause.RECOVERY and (self.host.state_doubt() or self.host.lease_bound() is None):
                doubt = self.host.state_doubt() or "its state directory is missing, copied or outdated"
                found.append(f"{doubt}, so recovery needs an operator")
        elif self.member:
            found.append("is a member of a domain")
        elif not self.permit:
            found.append("has no valid permit")
        return found

    def _expects_leader(self, cause: Cause) -> bool:
        return not (self._resumed_in_vain() or (cause is Cause.RECOVERY and self._recorded_in_vain()))

    def _recorded_in_vain(self) -> bool:
        """Return whether a node has restarted while the recorded domain was still incomplete."""
        if self.recorded is None or self.formed or self.by_majority:
            return False
        voters = {voter.incarnation for voter in self.recorded.members}
        return any(peer.facts.incarnation not in voters for peer in self.peers())

    def _resumed_in_vain(self) -> bool:
        """Return whether this process has resumed but most nodes have not, so that it need not wait for a leader."""
        outside = {peer.place for peer in self.peers() if peer.domain != self.host.domain()}
        return self.host.resuming() and 2 * len(outside) > len(self.settings.names)

    def peer_obstacles(self, cause: Cause) -> list[str]:
        """Return the peers' link, configuration and clock problems, each as `node: reason`."""
        return [reason for name in self.others for reason in self.link_obstacles(name, cause)]

    def link_obstacles(self, name: str, cause: Cause) -> list[str]:
        """Return the same for one peer."""
        own, up, found = self.settings.place, self._processes(name), []
        if len(up) != 1:
            return [f"{name}: more than one process is up" if up else f"{name}: is not connected to {own}"]
        (peer,) = up
        if cause is Cause.MAJORITY and not features.directory_of(peer.facts.incarnation):
            found.append(f'{name}: does not run with recover_with = "majority"')
        if peer.facts.cluster != self.settings.cluster:
            found.append(f"{name}: has a different configuration from {own}")
        within = self.host.clock_within(name)
        if within is None:
            found.append(f"{name}: its clock is not yet compared with that of {own}")
        elif not within:
            found.append(f"{name}: its clock and that of {own} are too far apart")
        return found

    def permit_obstacles(self) -> list[str]:
        """Return the peers' permit problems, each as `node: reason`."""
        found = []
        for peer in self.peers():
            if peer.domain:
                found.append(f"{peer.place}: is a member of a domain")
            elif not peer.facts.permit:
                found.append(f"{peer.place}: has no valid permit")
            elif self.permit and peer.facts.permit != self.permit:
                found.append(f"{peer.place}: has a different permit from {self.settings.place}")
        return found

    # --- transitions

    def observe(self, now_ns: int) -> None:
        """Count time without a leader. A stall of this process counts as one second at most.

        Within one iteration, `now_ns` may be slightly older than the previous reading.
        """
        gap_ns = min(max(now_ns - self.observed_ns, 0), SECOND)
        self.observed_ns = max(now_ns, self.observed_ns)
        if not self.member or self.host.leader_alive():
            self.leaderless_ns = 0
            return
        before_ns = self.leaderless_ns
        self.leaderless_ns = before_ns + gap_ns
        if before_ns < LEADERLESS_NS <= self.leaderless_ns:
            self.note(self.leaderless_text())
            self.output.alone = self.half_formed

    def leaderless_text(self) -> str:
        """Describe a member that has had no leader for `LEADERLESS_NS`."""
        recorded = self.recorded
        domain = recorded.domain if recorded is not None else self.host.domain()
        needed = "most" if self.settings.recover_with_majority else "all"
        unaided = (
            f"the nodes recover by themselves when {needed} of them run; otherwise, "
            * self.settings.auto_recover
        )
        return (
            f"{'recorded' if self.half_formed else 'a member of'} domain {domain} with no leader for "
            f"{LEADERLESS_NS // SECOND} s; {unaided}once every old process has stopped, run `ticketing form`"
        )

    def note(self, text: str) -> None:
        """Add a log message."""
        self.output.notes.append(text)

    def send(self, peer: LinkPeer, message: BootstrapMessage) -> None:
        """Queue a message for a peer."""
        self.output.messages.append((peer.facts.incarnation, message))

    def record(self, state: InitialState, cause: Cause, proposed_by: str) -> None:
        """Start recording a domain. This ends any other membership, even if the domain never forms."""
        assert not self.storing
        assert self.output.store is None
        assert state.first_token > self.earlier, (state.first_token, self.earlier)
        self.output.store, self.output.formed = state, None
        self.recorded = state
        self.recovered = self.output.recovery = cause in (Cause.RECOVERY, Cause.MAJORITY)
        self.by_majority, self.proposed_by = cause is Cause.MAJORITY, proposed_by
        # The host forgets when it heard a leader as it leaves that leader's domain.
        self._active_ns, self._recorded_ns = self.silent_since_ns, self.observed_ns
        self.earlier = state.first_token
        self.spent = True
        self.storing = True
        self.formed = False
        self.leaderless_ns = 0

    def join(self, first_token: int) -> None:
        """Drop the recorded state, because a running domain has accepted this process.

        The fencing tokens of any later domain must exceed that domain's.
        """
        assert not self.storing
        self.earlier = max(self.earlier, first_token)
        self.spent = True
        self.recorded, self._active_ns = None, self.observed_ns
        self.formed = False
        self.leaderless_ns = 0

    def become_formed(self) -> None:
        """Mark the recorded domain as complete."""
        state = self.recorded
        assert state is not None
        assert not self.storing
        assert not self.formed
        self.formed = True
        self.output.formed = state
        self.note(f"formed domain {state.domain}")

    def take_output(self) -> BootstrapOutput:
        """Return the output since the previous call."""
        output = self.output
        self.output = BootstrapOutput()
        return output
