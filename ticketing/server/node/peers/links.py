"""Dials, accepts and monitors a node's peer links.

Every process dials every peer address. It sends on the links that it dialled (outbound) and receives on those that
it accepted (inbound). Peers are keyed by incarnation, which a process has even before it gets a node id.

The one exception is the acknowledgement of an append, which can return on the leader's own link (the *reply link*).
design/architecture.md#reply-links has the invariants.
"""

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from random import Random
from typing import Final, Protocol

import msgspec

from ticketing.common.units import MS, SECOND
from ticketing.protocol.releases import FINISHED
from ticketing.server.node.peers.framing import FrameDecoder, PeerKind, encode_frame
from ticketing.server.node.peers.handshake import (
    ACCEPTOR,
    DIALLER,
    NONCE_BYTES,
    LinkFailure,
    LinkHost,
    LinkIdentity,
    LinkPeer,
    PeerHandshake,
    Refusal,
)
from ticketing.server.node.shell import Link, Shell

HANDSHAKE_NS = 5 * SECOND
REDIAL_MIN_NS = 100 * MS
REDIAL_MAX_NS = 1 * SECOND
SILENT_NS = 3 * SECOND
"""A link to a peer that is silent for this long is redialled. After a partition, TCP would take longer to recover."""
ONE_WAY_NS = 1 * SECOND
"""A peer that has not dialled back within this time may not know our address."""
SNAPSHOT_IDLE_NS = 12 * SECOND
"""The idle limit of an inbound snapshot link.

Other inbound links close after SILENT_NS, since every peer probes clocks once a second. An acceptor may never
write, so without these limits TCP would not notice a dead peer.
"""
INBOUND_MAX = 64
"""The limit on authenticated inbound links."""
UNAUTHENTICATED_MAX = 128
"""The limit on unauthenticated inbound links.

It is separate, and above the listener's own admission limit, so that unauthenticated connections cannot keep a peer
out.
"""
BUFFERED_MAX = 8 << 20
"""The send buffer limit per peer. Messages beyond it are dropped, as on a lossy link."""

PEER = "peer"

_RAFT: Final[int] = PeerKind.RAFT.value
_decode_marker = msgspec.msgpack.Decoder(int).decode


class PeerHost(LinkHost, Protocol):
    """What the node contributes to handshakes."""

    def handshake_failed(self, place: str, failure: LinkFailure, remote: str) -> None:
        """A handshake with this remote address has failed. `place` is empty on an inbound link."""
        ...

    def is_retired(self, facts: LinkIdentity) -> bool:
        """Return whether a process belongs to an installation that was replaced or removed."""
        ...

    def addresses_of(self, place: str) -> list[str]:
        """Return a node's known peer addresses, excluding any that only the node itself has claimed."""
        ...


class LinkListener(Protocol):
    """The node's callbacks for peer links."""

    def peer_up(self, peer: LinkPeer) -> None:
        """The outbound link is up, so messages can be sent to this peer."""
        ...

    def peer_down(self, peer: LinkPeer) -> None:
        """The outbound link has closed and is being redialled."""
        ...

    def peer_joined(self, peer: LinkPeer) -> None:
        """Both links with this peer are up."""
        ...

    def peer_parted(self, peer: LinkPeer) -> None:
        """One of the two links with this peer has closed."""
        ...

    def peer_gone(self, incarnation: int) -> None:
        """The process has exited: its address refuses connections, or another process answers there."""
        ...


class SnapshotListener(Protocol):
    """The node's callbacks for snapshot links."""

    def link_up(self, peer: LinkPeer, link: Link) -> None:
        """An outbound snapshot link is up."""
        ...

    def link_down(self, link: Link) -> None:
        """An inbound or outbound snapshot link has closed."""
        ...


class FrameReceiver(Protocol):
    """The node's callback for frames on links of either purpose."""

    def peer_message(self, peer: LinkPeer, link: Link, kind: int, payload: bytes, now_ns: int) -> None:
        """Handle a frame from an authenticated peer. `now_ns` was sampled after its bytes were read."""
        ...


class Target:
    """A peer address and the outbound link to it."""

    __slots__ = ("address", "backoff_ns", "dialled_ns", "expected", "link", "next_dial_ns", "peer", "place")

    def __init__(self, address: str, place: str, now_ns: int) -> None:
        self.address = address
        self.place = place
        self.link: Link | None = None
        self.peer: LinkPeer | None = None
        """The authenticated peer, while the link is up."""
        self.expected: int | None = None
        """The incarnation on the last link, until we know whether that process is still alive."""
        self.dialled_ns = now_ns
        self.next_dial_ns = now_ns
        self.backoff_ns = REDIAL_MIN_NS


class LinkState:
    """The state of one link, stored in `Link.logic`."""

    __slots__ = ("decoder", "handshake", "has_message", "heard_ns", "paired", "peer", "since_ns", "target")

    def __init__(self, target: Target | None, since_ns: int) -> None:
        self.target = target
        self.handshake: PeerHandshake | None = None
        self.decoder: FrameDecoder | None = None
        self.peer: LinkPeer | None = None
        self.since_ns = since_ns
        self.heard_ns = since_ns
        self.has_message = False
        """At least one complete message has arrived."""
        self.paired: Link | None = None
        """On an outbound link: the inbound link on which the peer last asked to use this one as its reply link."""


class Peers:
    """All peer links: one outbound link per address and purpose, and a bounded number of inbound links."""

    _host: PeerHost
    _listener: LinkListener
    _snapshot_listener: SnapshotListener
    _receiver: FrameReceiver

    def __init__(self, shell: Shell, secrets: Sequence[bytes], rng: Random) -> None:
        self._shell = shell
        self._rng = rng
        self.secrets = tuple(secrets)
        self._targets: dict[str, Target] = {}
        self._own: dict[int, Target] = {}
        """The target with a working outbound link, by incarnation."""
        self._inbound: dict[Link, None] = {}
        self._inbound_counts: dict[int, int] = {}
        """The number of authenticated inbound links, by incarnation."""
        self._snapshots: dict[Link, None] = {}
        """Outbound snapshot links."""
        self._reply_links: dict[int, Link] = {}
        """The inbound links on which the echo of the current marker has arrived, by incarnation."""
        self._marker = 0
        self.heard_ns: dict[int, int] = {}
        """The last time that each linked incarnation sent anything."""
        self.counters: dict[str, int] = {"links_refused": 0, "frames_lost": 0, "handshakes_failed": 0}

    def attach(
        self,
        host: PeerHost,
        listener: LinkListener,
        snapshot_listener: SnapshotListener,
        receiver: FrameReceiver,
    ) -> None:
        """Set the node's callbacks. Call this before any other method."""
        self._host = host
        self._listener = listener
        self._snapshot_listener = snapshot_listener
        self._receiver = receiver

    # --- dialling

    def set_targets(self, targets: Iterable[tuple[str, str]], now_ns: int) -> None:
        """Dial these (address, node name) pairs and close all other outbound links.

        An address can pass from one node to another. It is then redialled under the new name.
        """
        wanted = dict(targets)
        expected: dict[str, int | None] = {}
        for target in list(self._targets.values()):
            address = target.address
            if wanted.get(address) == target.place:
                continue
            del self._targets[address]
            if target.link is not None:
                self._shell.hang_up(target.link)
                self._lost(target, now_ns)
            expected[address] = target.expected
        for address, place in wanted.items():
            if address not in self._targets:
                target = Target(address, place, now_ns)
                target.expected = expected.get(address)
                self._targets[address] = target
                self._dial(target, now_ns)

    def _dial(self, target: Target, now_ns: int) -> None:
        target.dialled_ns = now_ns
        target.link = link = self._shell.dial(target.address, PEER)
        link.logic = LinkState(target, now_ns)

    def redial(self, now_ns: int) -> None:
        """Reopen all outbound links, so that peers learn this process's new identity."""
        for target in list(self._targets.values()):
            if target.peer is not None and target.link is not None:
                self.close(target.link, now_ns)

    def close(self, link: Link, now_ns: int) -> None:
        """Close a link, with the same callbacks as if the peer had closed it."""
        self._shell.hang_up(link)
        self.link_down(link, refused=False, now_ns=now_ns)

    def dismiss(self, selects: Callable[[LinkIdentity], bool], now_ns: int) -> set[int]:
        """Close every authenticated link with the selected processes, and return their incarnations."""
        dismissed = set()
        for link in (*(target.link for target in self._targets.values()), *self._inbound, *self._snapshots):
            peer: LinkPeer | None = None if link is None else link.logic.peer
            if link is not None and peer is not None and selects(peer.facts):
                dismissed.add(peer.facts.incarnation)
                self.close(link, now_ns)
        return dismissed

    def dial_snapshot(self, address: str) -> Link:
        """Open a separate link for a snapshot. `snapshot_link_up` or `snapshot_link_down` follows."""
        link = self._shell.dial(address, "snapshot")
        link.logic = LinkState(None, self._shell.elapsed_ns())
        self._snapshots[link] = None
        return link

    # --- link events

    def link_up(self, link: Link, now_ns: int) -> None:
        """Start the handshake on a new connection."""
        if link.inbound:
            if len(self._inbound) - self._authenticated_count() >= UNAUTHENTICATED_MAX:
                self._refuse_link(link)
                return
            self._inbound[link] = None
            link.logic = LinkState(None, now_ns)
        state: LinkState = link.logic
        state.handshake = PeerHandshake(
            ACCEPTOR if link.inbound else DIALLER,
            self._host,
            self.secrets,
            self._shell.random_bytes(NONCE_BYTES),
            purpose="" if link.inbound else link.purpose,
            to=state.target.place if state.target is not None else "",
            uncertified=partial(self._uncertified, link) if link.inbound else None,
            is_retired=self._host.is_retired,
        )
        if not link.inbound:
            self._shell.send(link, state.handshake.start())

    def _authenticated_count(self) -> int:
        return sum(link.logic.peer is not None for link in self._inbound)

    def _refuse_link(self, link: Link) -> None:
        self.counters["links_refused"] += 1
        self._shell.log(
            "warning",
            "too many peer links",
            message="Refused a peer connection: too many are open.",
            remote=link.address,
        )
        self._shell.hang_up(link)

    def _uncertified(self, link: Link, place: str) -> str | None:
        """Return why the dialler's certificate does not match this node name, or None if it does.

        Only independently known addresses count. If the dialler could supply the address, any host's certificate
        would be valid for every node.
        """
        known = self._host.addresses_of(place)
        if any(link.certifies(address) for address in known):
            return None
        return f"its certificate is not for {place}, which is at {', '.join(known) or 'no known address'}"

    def link_data(self, link: Link, data: bytes, now_ns: int) -> None:
        """Process bytes received on a link."""
        state: LinkState | None = link.logic
        if state is None:
            return  # refused on arrival, or discarded after a stall
        if state.handshake is not None:
            data = self._handshake(link, state, state.handshake, data, now_ns)
            if not data:
                return
        peer, decoder = state.peer, state.decoder
        if peer is None or decoder is None:
            return
        if not link.inbound:
            self._acknowledgements(link, state, peer, decoder, data, now_ns)
            return
        self.heard_ns[peer.facts.incarnation] = state.heard_ns = now_ns
        for kind, payload in decoder.feed(data):
            state.has_message = True
            self._receiver.peer_message(peer, link, kind, payload, now_ns)
            if link not in self._inbound:
                return  # that message closed the link, so ignore the rest
        if decoder.failure:
            self._fail(link, state, decoder.failure, now_ns)

    def _acknowledgements(
        self, link: Link, state: LinkState, peer: LinkPeer, decoder: FrameDecoder, data: bytes, now_ns: int
    ) -> None:
        """Process bytes received on an outbound link."""
        target, paired = state.target, state.paired
        if target is None or paired is None:
            self._fail(link, state, "the peer sent data on a send-only link", now_ns)
            return
        for kind, payload in decoder.feed(data):
            if target.link is not link:
                return  # an earlier message closed the link, so ignore the rest
            if kind != _RAFT:
                self._fail(link, state, "the peer sent more than acknowledgements on a reply link", now_ns)
            elif paired in self._inbound:
                self.heard_ns[peer.facts.incarnation] = now_ns
                self._receiver.peer_message(peer, link, kind, payload, now_ns)
        if decoder.failure and target.link is link:
            self._fail(link, state, decoder.failure, now_ns)

    def _handshake(
        self, link: Link, state: LinkState, handshake: PeerHandshake, data: bytes, now_ns: int
    ) -> bytes:
        response = handshake.feed(data)
        if response:
            self._shell.send(link, response)
        outcome = handshake.outcome
        if outcome is None:
            return b""
        state.handshake = None
        if isinstance(outcome, LinkFailure):
            self._handshake_failed(link, state, outcome, now_ns)
            return b""
        state.peer = outcome
        state.decoder = FrameDecoder()
        self.heard_ns[outcome.facts.incarnation] = now_ns
        link.purpose = outcome.purpose
        if link.inbound:
            if self._authenticated_count() > INBOUND_MAX:
                self._inbound.pop(link)
                self._refuse_link(link)
                return b""
            if outcome.purpose == PEER:
                self._supersede(link, outcome)
                self._count_inbound(outcome, +1)
                self._dial_back(outcome.place, now_ns)
        elif state.target is None:
            self._snapshot_listener.link_up(outcome, link)
        else:
            self._up(state.target, outcome)
        return handshake.rest

    def _dial_back(self, place: str, now_ns: int) -> None:
        """Cut the back-off short, because the node has just dialled us.

        The minimum interval still applies. Otherwise two nodes that refuse each other would dial in a tight loop.
        """
        for target in list(self._targets.values()):
            if target.place != place or target.link is not None:
                continue
            target.next_dial_ns = min(target.next_dial_ns, target.dialled_ns + REDIAL_MIN_NS)
            if now_ns >= target.next_dial_ns:
                self._dial(target, now_ns)

    def _supersede(self, link: Link, peer: LinkPeer) -> None:
        """Close a peer's older inbound links, so that their unread messages cannot arrive after newer ones."""
        for other in list(self._inbound):
            known: LinkPeer | None = other.logic.peer
            if other is link or known is None or known.purpose != PEER:
                continue
            if known.facts.incarnation == peer.facts.incarnation:
                self._shell.hang_up(other)
                del self._inbound[other]
                self._count_inbound(known, -1)

    def _up(self, target: Target, peer: LinkPeer) -> None:
        target.peer = peer
        target.backoff_ns = REDIAL_MIN_NS
        incarnation = peer.facts.incarnation
        former, target.expected = target.expected, None
        if former is not None and former != incarnation:
            self._gone(former)
        self._own[incarnation] = target
        self._listener.peer_up(peer)
        if incarnation in self._inbound_counts:
            self._listener.peer_joined(peer)

    def _gone(self, incarnation: int) -> None:
        """Report a process that has left its address as gone, unless it is reachable at another one."""
        if incarnation not in self._own:
            self._listener.peer_gone(incarnation)

    def _count_inbound(self, peer: LinkPeer, change: int) -> None:
        """Adjust a peer's inbound link count by `change`."""
        incarnation = peer.facts.incarnation
        self._reply_links.pop(incarnation, None)
        count = self._inbound_counts.get(incarnation, 0) + change
        if count > 0:
            self._inbound_counts[incarnation] = count
        else:
            del self._inbound_counts[incarnation]
        if incarnation in self._own and (count == 0 or (count == 1 and change > 0)):
            if count:
                self._listener.peer_joined(peer)
            else:
                self._listener.peer_parted(peer)

    def _handshake_failed(self, link: Link, state: LinkState, failure: LinkFailure, now_ns: int) -> None:
        self.counters["handshakes_failed"] += 1
        target = state.target
        place = target.place if target is not None else ""
        if failure.reason != Refusal.CHANGED:
            self._shell.log(
                "info" if failure.by_peer else "warning",
                "peer link refused",
                message="A peer handshake failed. If this repeats, run `ticketing doctor`.",
                remote=link.address,
                place=place,
                reason=failure.reason,
                detail=failure.text,
            )
        if target is not None and target.expected is not None and failure.peer is not None:
            found = failure.peer.facts.incarnation
            if found != target.expected:
                former, target.expected = target.expected, None
                self._gone(former)
        self._host.handshake_failed(place, failure, link.address)
        self.close(link, now_ns)
        if (
            target is not None
            and failure.reason == Refusal.CHANGED
            and self._targets.get(target.address) is target
            and target.link is None
        ):
            target.next_dial_ns = now_ns
            self._dial(target, now_ns)

    def _fail(self, link: Link, state: LinkState, text: str, now_ns: int) -> None:
        name = state.peer.place if state.peer is not None else ""
        self._shell.log(
            "warning",
            "peer link closed",
            message="Closed a peer link after invalid data.",
            remote=link.address,
            place=name,
            reason=text,
        )
        self.close(link, now_ns)

    def link_down(self, link: Link, *, refused: bool, now_ns: int) -> None:
        """Handle a closed link or a failed dial. `refused` means that nothing listens at the address."""
        state: LinkState | None = link.logic
        if link.inbound:
            if self._inbound.pop(link, False) is False:
                return
            if state is not None and state.peer is not None:
                if state.peer.purpose == PEER:
                    self._count_inbound(state.peer, -1)
                    self._suspect(state.peer.facts.incarnation, now_ns)
                else:
                    self._snapshot_listener.link_down(link)
            return
        if self._snapshots.pop(link, False) is None:
            self._snapshot_listener.link_down(link)
            return
        target = state.target if state is not None else None
        if target is None or target.link is not link:
            return
        if refused and target.expected is not None:
            former, target.expected = target.expected, None
            self._gone(former)
        self._lost(target, now_ns)

    def _lost(self, target: Target, now_ns: int) -> None:
        """Redial a target: at once if its link had been up, otherwise after a back-off."""
        target.link = None
        peer, target.peer = target.peer, None
        if peer is None:
            wait_ns = target.backoff_ns
            target.backoff_ns = min(2 * wait_ns, REDIAL_MAX_NS)
            target.next_dial_ns = now_ns + self._rng.randrange(wait_ns // 2, wait_ns + 1)
            return
        incarnation = peer.facts.incarnation
        target.expected = incarnation
        target.next_dial_ns = now_ns
        if self._own.get(incarnation) is not target:
            return  # the peer still has an outbound link at another address
        del self._own[incarnation]
        self._stop_using_reply_links()
        self._listener.peer_down(peer)
        if incarnation in self._inbound_counts:
            self._listener.peer_parted(peer)
        if target.address in self._targets:
            self._dial(target, now_ns)

    def _suspect(self, incarnation: int, now_ns: int) -> None:
        """Redial a peer whose inbound link has closed, to find out quickly whether its process is alive."""
        target = self._own.get(incarnation)
        if target is not None and target.link is not None:
            self._shell.hang_up(target.link)
            self._lost(target, now_ns)

    # --- sending

    def send(self, incarnation: int, kind: int, payload: bytes) -> bool:
        """Send a message. Return False if it was dropped because the link is down or its buffer is full."""
        return self.send_frame(incarnation, encode_frame(kind, payload))

    def send_or_close(self, incarnation: int, kind: int, payload: bytes) -> None:
        """Send a message that no later one may overtake. The caller begins each new link with its content."""
        self._stop_using_reply_links()
        if not self.send(incarnation, kind, payload):
            self.dismiss(lambda facts: facts.incarnation == incarnation, self._shell.elapsed_ns())

    def send_frame(self, incarnation: int, frame: bytes) -> bool:
        """Like `send`, for a frame that is encoded once for several peers."""
        target = self._own.get(incarnation)
        if target is None or target.link is None:
            return False
        return self._send_on(target.link, frame)

    def _send_on(self, link: Link, frame: bytes) -> bool:
        if self._shell.buffered(link) > BUFFERED_MAX:
            self.counters["frames_lost"] += 1
            return False
        self._shell.send(link, frame)
        return True

    # --- reply links

    def acknowledge(self, incarnation: int, frame: bytes) -> None:
        """Send the acknowledgement of an append on the reply link. Without one, send it as usual and ask for one."""
        link = self._reply_links.get(incarnation)
        if link is not None:
            self._send_on(link, frame)
        elif self.send_frame(incarnation, frame) and incarnation in self._inbound_counts:
            peer = self._own[incarnation].peer
            if peer is not None and peer.facts.cluster_version >= FINISHED:
                self.send(incarnation, PeerKind.MARKER, msgspec.msgpack.encode(self._marker))

    def marker_received(self, peer: LinkPeer, link: Link, payload: bytes) -> None:
        """Allow a peer's acknowledgements on our link to it, and confirm that its earlier frames have arrived."""
        marker, target = _decode_marker(payload), self._own.get(peer.facts.incarnation)
        if peer.purpose == PEER and target is not None and target.link is not None:
            target.link.logic.paired = link
            self.send(peer.facts.incarnation, PeerKind.ECHO, msgspec.msgpack.encode(marker))

    def echo_received(self, peer: LinkPeer, link: Link, payload: bytes) -> None:
        """Use this link for acknowledgements, unless something that they must not overtake followed the marker."""
        if _decode_marker(payload) == self._marker and peer.purpose == PEER:
            self._reply_links[peer.facts.incarnation] = link

    def _stop_using_reply_links(self) -> None:
        self._marker += 1
        self._reply_links.clear()

    # --- status

    def is_up(self, incarnation: int) -> bool:
        """Return whether the outbound link to a process is up."""
        return incarnation in self._own

    def linked(self, incarnation: int) -> bool:
        """Return whether any link with a process is up."""
        return incarnation in self._own or incarnation in self._inbound_counts

    def joined(self, incarnation: int) -> bool:
        """Return whether both links with a process are up."""
        return incarnation in self._own and incarnation in self._inbound_counts

    def reaches(self, address: str) -> bool:
        """Return whether the outbound link to an address is up."""
        target = self._targets.get(address)
        return target is not None and target.peer is not None

    def may_be_at(self, place: str, address: str, incarnation: int) -> bool:
        """Return False if a different node has authenticated at this address and may still be there."""
        target = self._targets.get(address)
        if target is None or target.place == place:
            return True
        return target.peer is None and target.expected in (None, incarnation)

    def reachable(self) -> list[LinkPeer]:
        """Return the peers with a working outbound link, in connection order."""
        return [target.peer for target in self._own.values() if target.peer is not None]

    def one_way(self, now_ns: int) -> list[LinkPeer]:
        """Return the peers that have been reachable for a while but have not dialled back."""
        return [
            target.peer
            for incarnation, target in self._own.items()
            if incarnation not in self._inbound_counts
            and target.peer is not None
            and now_ns - target.dialled_ns >= ONE_WAY_NS
        ]

    def generation_of(self, incarnation: int) -> int | None:
        """Return the generation of a process's installation, or None if the outbound link is down."""
        target = self._own.get(incarnation)
        return None if target is None or target.peer is None else target.peer.facts.generation

    def formats(self) -> dict[str, int]:
        """Return the format of each working outbound link, by node name."""
        return {peer.place: peer.format for peer in self.reachable()}

    def missing(self) -> list[str]:
        """Return the nodes that are unreachable at all of their addresses."""
        reached = {target.place for target in self._targets.values() if target.peer is not None}
        dialled = dict.fromkeys(target.place for target in self._targets.values())
        return [place for place in dialled if place not in reached]

    # --- time

    def after_stall(self, stall_ns: int, now_ns: int) -> None:
        """Discard unread input after a long event-loop stall.

        Peers have closed their links by now, but their data of unknown age is still in the kernel. Reading it would
        restart every lease granted during the stall. The leader resends those entries with their true ages.
        """
        if stall_ns <= SILENT_NS:
            return
        for link in list(self._inbound):
            state: LinkState = link.logic
            if state.peer is not None and state.peer.purpose != PEER and state.has_message:
                continue  # a snapshot's first message has already fixed all ages
            self.close(link, now_ns)
            link.logic = None

    def tick(self, now_ns: int) -> None:
        """Dial targets that are due, and close stalled handshakes and silent links."""
        for target in list(self._targets.values()):
            link = target.link
            if link is None:
                if now_ns >= target.next_dial_ns and target.expected not in self._own:
                    self._dial(target, now_ns)
            elif target.peer is None:
                if now_ns - target.dialled_ns > HANDSHAKE_NS:
                    self.close(link, now_ns)
            elif now_ns - self.heard_ns.get(target.peer.facts.incarnation, target.dialled_ns) > SILENT_NS:
                self._shell.log("debug", "peer is silent: dialling again", place=target.place)
                self.close(link, now_ns)
        for link in list(self._inbound):
            state: LinkState = link.logic
            if state.peer is None:
                if now_ns - state.since_ns > HANDSHAKE_NS:
                    self.close(link, now_ns)
            elif now_ns - state.heard_ns > (SILENT_NS if state.peer.purpose == PEER else SNAPSHOT_IDLE_NS):
                self.close(link, now_ns)
        for incarnation in [known for known in self.heard_ns if not self.linked(known)]:
            if now_ns - self.heard_ns[incarnation] > 10 * SECOND:
                del self.heard_ns[incarnation]
