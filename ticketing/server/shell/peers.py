"""Connections between nodes, with mutual TLS if configured. The node decides when to dial.

See design/specification.md#cluster.
"""

import asyncio
import socket
import ssl
from collections.abc import Callable

from ticketing.common.certificates import names_match_host, reason_of
from ticketing.protocol.fields import split_address
from ticketing.server.node.peers.links import PEER
from ticketing.server.node.shell import Link
from ticketing.server.shell.log import Log
from ticketing.server.shell.net.admission import AdmissionPool, PendingConnection
from ticketing.server.shell.net.connection import Connection, prepare_socket
from ticketing.server.shell.net.handshakes import Handshakes
from ticketing.server.shell.net.listener import Acceptor
from ticketing.server.shell.net.resolver import Resolver
from ticketing.server.shell.net.tls import TlsContexts, TlsStream
from ticketing.server.shell.node_api import NodeApi
from ticketing.server.shell.settings import ShellLimits

DIAL_S = 3.0
"""The timeout for name resolution, TCP and TLS together."""
LOOK_UP_S = 2.5
"""The share of `DIAL_S` for name resolution. A slower lookup serves the next dial."""
HANDSHAKE_S = 5.0
"""The time that an inbound link has to finish TLS and authenticate."""
USER_TIMEOUT_MS = 3_000
"""The timeout for unacknowledged data. Redialling finds a healed network sooner than TCP's backoff does."""
UNAUTHENTICATED_MAX = 64
UNAUTHENTICATED_PER_SOURCE = 32
INBOUND_MAX = 256
HIGH_WATER = 256 * 1024
LOW_WATER = 64 * 1024


class PeerLink(Link):
    """A link and its I/O state."""

    __slots__ = ("connection", "dialling", "hosts", "pool_entry", "timer")

    def __init__(self, address: str, *, inbound: bool, purpose: str) -> None:
        super().__init__(address, inbound=inbound, purpose=purpose)
        self.connection: PeerConnection | None = None
        self.dialling: asyncio.Task[None] | None = None
        self.pool_entry: PendingConnection | None = None
        self.timer: asyncio.TimerHandle | None = None
        self.hosts: tuple[str, ...] | None = None
        """Names and IP addresses in the peer's certificate. None without TLS."""

    def certifies(self, address: str) -> bool:  # noqa: D102
        if self.hosts is None:
            return True
        try:
            host = split_address(address)[0]
        except ValueError:
            return False  # No certificate covers a malformed address.
        return names_match_host(self.hosts, host)


class PeerConnection(Connection):
    """The connection that carries a link."""

    __slots__ = ("link", "peers")

    def __init__(self, peers: PeerLinks, link: PeerLink, tls: TlsStream | None) -> None:
        super().__init__(peers.loop, tls, high=HIGH_WATER, low=LOW_WATER, drain_s=peers.limits.drain_s)
        self.peers = peers
        self.link = link

    def connected(self) -> None:  # noqa: D102
        if not self.link.inbound:
            self.advance(b"")  # The TLS client sends first.

    def handshake_received(self, data: bytes) -> None:  # noqa: D102
        self.peers.handshakes.add(self, data)

    def tls_failed(self, error: ssl.SSLError) -> None:  # noqa: D102
        message = "TLS with a peer failed. If this repeats, run `ticketing doctor`."
        self.peers.log(
            "warning",
            "TLS with a peer failed",
            message=message,
            remote=self.link.address,
            reason=reason_of(error),
        )

    def opened(self) -> None:  # noqa: D102
        link, peers = self.link, self.peers
        if self._tls is not None:
            link.hosts = self._tls.certified_hosts()
        if link.inbound:
            peers.note_progress(link)
        else:
            peers.cancel_timer(link)
        peers.node.link_up(link)

    def received(self, data: bytes) -> None:  # noqa: D102
        link = self.link
        if link.inbound and link.purpose not in ("", PEER):
            # A snapshot arrives at line rate. Read once per iteration so that it cannot monopolise the loop.
            assert self.transport is not None
            self.transport.pause_reading()
            self.peers.paused.append(self)
        self.peers.node.link_data(link, data)

    def resume_writing(self) -> None:  # noqa: D102
        if self.peers.knows(self.link):
            self.peers.node.link_writable(self.link)

    def lost(self, exc: Exception | None) -> None:  # noqa: ARG002, D102
        self.peers.connection_closed(self)


class PeerLinks:
    """The peer listener and all links. `_links` holds the links that the node has not yet seen close."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        node: NodeApi,
        limits: ShellLimits,
        log: Log,
        *,
        tls: Callable[[], TlsContexts | None],
    ) -> None:
        self.loop = loop
        self.node = node
        self.limits = limits
        self.log = log
        self._tls = tls
        self._resolver = Resolver(loop)
        self._links: dict[PeerLink, None] = {}
        self._connections: dict[PeerConnection, None] = {}
        """All connections, including those still draining after the node hung up."""
        self._admission = AdmissionPool(
            total=UNAUTHENTICATED_MAX, per_group=UNAUTHENTICATED_PER_SOURCE, stalled_s=limits.silent_s
        )
        self._unauthenticated: dict[PendingConnection, PeerLink] = {}
        self._acceptor: Acceptor | None = None
        self._attaching: set[asyncio.Task[None]] = set()
        self.handshakes = Handshakes(loop)
        self.paused: list[PeerConnection] = []
        """Snapshot connections that are paused until the next iteration."""

    def __len__(self) -> int:
        return len(self._connections)

    def next_iteration(self) -> None:
        """Resume paused snapshot connections after a flush."""
        for connection in self.paused:
            if connection.transport is not None:
                connection.transport.resume_reading()
        self.paused.clear()

    # --- called by the node

    def dial(self, address: str, purpose: str) -> PeerLink:
        """Start connecting. `link_up` or `link_down` follows."""
        link = PeerLink(address, inbound=False, purpose=purpose)
        self._links[link] = None
        link.timer = self.loop.call_later(DIAL_S, self._dial_timed_out, link)
        link.dialling = self.loop.create_task(self._connect(link))
        return link

    def send(self, link: Link, frame: bytes) -> None:
        """Queue a frame, or discard it if the link has closed."""
        assert isinstance(link, PeerLink)
        if link.connection is not None:
            link.connection.write(frame)

    def buffered(self, link: Link) -> int:
        """Return the number of bytes that the kernel has not accepted yet."""
        assert isinstance(link, PeerLink)
        return 0 if link.connection is None else link.connection.pending()

    def hang_up(self, link: Link) -> None:
        """Close a link after its buffered output, without calling `link_down`."""
        assert isinstance(link, PeerLink)
        if self._forget(link):
            if link.connection is not None:
                link.connection.finish(b"")
            elif link.dialling is not None:
                link.dialling.cancel()

    # --- dialling

    async def _connect(self, link: PeerLink) -> None:
        refused = False
        try:
            host, port = split_address(link.address)
            found = await self._resolver.find(host, port, LOOK_UP_S)
            errors: list[OSError] = []
            for family, kind, protocol, _name, target in found:
                sock = socket.socket(family, kind, protocol)
                try:
                    prepare_socket(sock, USER_TIMEOUT_MS)
                    async with asyncio.timeout(DIAL_S / len(found)):
                        await self.loop.sock_connect(sock, target)
                except OSError as error:  # Includes TimeoutError.
                    sock.close()
                    errors.append(error)
                except BaseException:
                    sock.close()
                    raise
                else:
                    await self._attach(link, host, sock)
                    return
            refused = bool(errors) and all(isinstance(error, ConnectionRefusedError) for error in errors)
        except (OSError, ValueError) as error:  # The name does not resolve.
            self.log("warning", "peer address does not resolve", remote=link.address, reason=reason_of(error))
        self.link_closed(link, refused=refused)

    async def _attach(self, link: PeerLink, host: str, sock: socket.socket) -> None:
        contexts = self._tls()
        tls = None
        if contexts is not None:
            if link.inbound:
                tls = TlsStream(contexts.peer_inbound)
            else:
                tls = TlsStream(contexts.peer_outbound, dialled_host=host)
        connection = PeerConnection(self, link, tls)
        link.connection = connection
        self._connections[connection] = None
        await connection.attach(sock, inbound=link.inbound)

    def _dial_timed_out(self, link: PeerLink) -> None:
        link.timer = None
        if link.connection is not None:
            link.connection.abort()  # TLS is incomplete. `lost` notifies the node.
        else:
            if link.dialling is not None:
                link.dialling.cancel()
            self.link_closed(link, refused=False)

    # --- accepting

    def listen(self, sockets: list[socket.socket]) -> None:
        """Start accepting."""
        self._acceptor = Acceptor(
            self.loop,
            sockets,
            per_iteration=self.limits.accepts_per_iteration,
            accepted=self._accepted,
            capacity=lambda: INBOUND_MAX - len(self._links),
            rejected=self._note_rejected,
        )
        self._acceptor.start()

    def close_listener(self) -> None:
        """Stop accepting."""
        if self._acceptor is not None:
            self._acceptor.close()
            self._acceptor = None

    def _accepted(self, sock: socket.socket, source: str, remote: str) -> None:
        self._admit_authenticated()
        pool_entry = PendingConnection(source)
        accepted, victim = self._admission.arrive(pool_entry, self.loop.time())
        if victim is not None:
            self._abort(self._unauthenticated.pop(victim))
        if accepted:
            try:
                prepare_socket(sock, USER_TIMEOUT_MS)
            except OSError:
                self._admission.leave(pool_entry)
                accepted = False
        else:
            self._note_rejected("too many unauthenticated connections")
        if not accepted:
            sock.close()
            return
        link = PeerLink(remote, inbound=True, purpose="")
        link.pool_entry = pool_entry
        self._links[link] = None
        self._unauthenticated[pool_entry] = link
        link.timer = self.loop.call_later(HANDSHAKE_S, self._handshake_timed_out, link)
        task = self.loop.create_task(self._attach(link, "", sock))
        self._attaching.add(task)
        task.add_done_callback(self._attaching.discard)

    def _admit_authenticated(self) -> None:
        """Remove authenticated links from the admission pool. The node marks them by setting `purpose`."""
        for pool_entry, link in list(self._unauthenticated.items()):
            if link.purpose:
                self._leave_pool(link, pool_entry)

    def _leave_pool(self, link: PeerLink, pool_entry: PendingConnection) -> None:
        del self._unauthenticated[pool_entry]
        self._admission.leave(pool_entry)
        link.pool_entry = None

    def _handshake_timed_out(self, link: PeerLink) -> None:
        link.timer = None
        if not link.purpose:
            self.log("info", "link did not authenticate in time", remote=link.address)
            self._abort(link)

    def _note_rejected(self, reason: str) -> None:
        self.log("warning", "link turned away", message="Rejected a peer connection.", reason=reason)

    def note_progress(self, link: PeerLink) -> None:
        """Record that an unauthenticated link completed a handshake step."""
        if link.pool_entry is not None:
            self._admission.note_progress(link.pool_entry, self.loop.time())

    # --- closing

    def knows(self, link: PeerLink) -> bool:
        """Return whether the node still uses this link."""
        return link in self._links

    def cancel_timer(self, link: PeerLink) -> None:
        """Cancel the link's dial or handshake deadline."""
        if link.timer is not None:
            link.timer.cancel()
            link.timer = None

    def link_closed(self, link: PeerLink, *, refused: bool) -> None:
        """Report a closed or failed link to the node, unless the node hung up itself."""
        known = self._forget(link)
        link.connection = None
        link.dialling = None
        if known:
            self.node.link_down(link, refused=refused)
        if not link.purpose:
            # Unfinished handshake state refers back to the link. Break the cycle, because full garbage
            # collections are off (`ticketing.server.run`).
            link.logic = None

    def connection_closed(self, connection: PeerConnection) -> None:
        """Forget a closed connection and its link."""
        self._connections.pop(connection, None)
        self.handshakes.drop(connection)
        self.link_closed(connection.link, refused=False)

    def hang_up_all(self) -> None:
        """Close all links after their output. A late acknowledgement would reset a link that was simply closed."""
        for link in list(self._links):
            self.hang_up(link)

    def abort_all(self) -> None:
        """Close all links immediately."""
        for link in list(self._links):
            self._abort(link)
        for connection in list(self._connections):
            connection.abort()

    def _abort(self, link: PeerLink) -> None:
        if link.connection is not None:
            link.connection.abort()
        elif link.dialling is not None:
            link.dialling.cancel()
            self.link_closed(link, refused=False)

    def _forget(self, link: PeerLink) -> bool:
        if self._links.pop(link, False) is not None:
            return False
        self.cancel_timer(link)
        if link.pool_entry is not None and link.pool_entry in self._unauthenticated:
            self._leave_pool(link, link.pool_entry)
        return True
