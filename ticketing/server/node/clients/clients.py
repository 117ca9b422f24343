"""Authenticate client connections, decode their input, and build the parts that serve them."""

from ticketing.common.units import SECOND
from ticketing.protocol import frames
from ticketing.protocol.handshake import (
    NONCE_BYTES,
    OK,
    Banner,
    ServerHandshake,
    build_banner,
    first_line,
    new_nonce,
)
from ticketing.protocol.reports.models import ClientEvidence
from ticketing.server.locks.manager.session import PROBED
from ticketing.server.node.clients.access import SessionAccess
from ticketing.server.node.clients.background import BackgroundWork
from ticketing.server.node.clients.evidence import Presence, WrongTokens
from ticketing.server.node.clients.output import SessionOutput
from ticketing.server.node.clients.requests import LeaseCover, Requests, State
from ticketing.server.node.clients.sessions import SessionTable
from ticketing.server.node.clients.token_sync import TokenSync
from ticketing.server.node.session import ClientSession
from ticketing.server.node.settings import NodeSettings, NodeSpec
from ticketing.server.node.shell import Shell

ELECTION_NS = 2 * SECOND
"""The banner reports an outage once no leader has served for this long. An election takes less."""
_SERVING = State.SERVING  # A module global is faster to look up than an enum member.


class Clients:
    """The sessions of one node, authenticated or not."""

    def __init__(self, settings: NodeSettings, shell: Shell, address: str, leases: LeaseCover) -> None:
        self._shell = shell
        self._settings = settings
        self._address = address
        self._domain: str | None = None
        """`<first token>.<domain id>` once this process is a member of a domain."""
        self._outage_ns = now_ns = shell.elapsed_ns()
        """From this time on, the lack of a serving leader counts as an outage."""
        self.stopping = False
        """The process is shutting down, so it refuses new sessions. Open ones are served as before."""
        self.legacy_count = 0
        """Open sessions that have sent the legacy `A` frame."""
        self.counters: dict[str, int] = {
            "sessions_opened": 0,
            "auth_failed": 0,
            "wrong_token": 0,  # `auth_failed` without other protocols, and without tokens that this node lacks.
            "not_leading": 0,
            "held_back_full": 0,
            "busy_disk": 0,
            "moved": 0,
            "bad_frame": 0,
            "too_many_sessions": 0,
            "overtaken": 0,
            "legacy_sessions": 0,
            "legacy_refused": 0,
        }
        self.access = access = SessionAccess()
        self.output = output = SessionOutput(shell, self.counters)
        self.sessions = sessions = SessionTable(shell, output)
        self._presence = Presence(now_ns)
        self._wrong_tokens = WrongTokens()
        self.sliced = BackgroundWork(shell, sessions, output, self._presence)
        self.requests = Requests(settings, shell, sessions, output, access, self.counters, leases)
        self.tokens = TokenSync(settings, shell, access, self.sliced)
        if settings.standalone:
            self.requests.leader_address = address

    def reload(self, settings: NodeSettings) -> None:
        """Apply new client tokens and the legacy-client policy."""
        self._settings = settings
        self.tokens.load(settings)

    def announce(self, address: str | None) -> None:
        """Record the serving leader, or None, and start announcing it to all sessions with `L`."""
        if address != self.requests.leader_address:
            self.requests.leader_address = address
            now_ns = self._shell.elapsed_ns()
            self._outage_ns = now_ns + ELECTION_NS
            self._presence.restart(now_ns)
            self.sliced.announce(address)

    def set_members(self, nodes: tuple[NodeSpec, ...]) -> None:
        """Record the node list, and start sending its client addresses to the sessions that have asked for them."""
        frame = frames.encode_members([node.client for node in nodes])
        if frame != self.requests.members:
            self.requests.members = frame
            self.sliced.announce_members(frame)

    def set_domain(self, domain: str | None) -> None:
        """Change the domain. Close sessions whose banner named another, because their tickets are not valid here."""
        self._domain = domain
        self.requests.set_member(member=domain is not None)
        last = frames.encode_error("shutting_down")
        for session in (*self.sessions.ready, *self.sessions.opening):
            if session.domain not in (None, domain) and not session.ended:
                self.sessions.end(session, last)

    def tick(self, now_ns: int) -> None:
        """Run the periodic work."""
        self.sliced.tick()
        self.tokens.tick(now_ns)

    @property
    def leader_address(self) -> str | None:
        """The client address of the serving leader, if known. A standalone node starts with its own."""
        return self.requests.leader_address

    @property
    def ready_count(self) -> int:
        """Authenticated sessions."""
        return len(self.sessions.ready)

    @property
    def unauthenticated_count(self) -> int:
        """Connections that have not authenticated yet."""
        return len(self.sessions.opening)

    def evidence(self, now_ns: int) -> ClientEvidence:
        """Return what this node sees of its clients' troubles."""
        presence = self._presence
        return ClientEvidence(
            presence.silent_ms(now_ns), presence.present_ms(now_ns), self._wrong_tokens.describe(now_ns)
        )

    # --- connection lifecycle

    def opened(self, source: str, remote: str) -> ClientSession:
        """Create a session and send its banner before reading anything."""
        shell = self._shell
        nonce = new_nonce(shell.random_bytes(NONCE_BYTES))
        banner = build_banner(
            Banner(
                nonce,
                extended=True,
                scheduling=True,
                readers=True,
                inspection=True,
                exact_waits=True,
                queue_full=True,
                weights=True,
                controls=True,
                standalone=self._settings.standalone,
                cluster_id=self._settings.cluster_id,
                domain=self._domain,
                node_address=self._address,
                leaderless=self._domain is not None
                and self.leader_address is None
                and shell.elapsed_ns() >= self._outage_ns,
            )
        )
        handshake = ServerHandshake(banner, nonce, self.access.spellings)
        session = ClientSession(source, remote, handshake, shell.elapsed_ns())
        session.domain = self._domain
        self.sessions.opening[session] = None
        if self.stopping:
            self.sessions.finish(session, b"Eshutting_down\n")
        else:
            shell.write(session, banner)
        return session

    def data(self, session: ClientSession, data: bytes, now_ns: int) -> None:
        """Process client input. This is the node's hot path.

        `now_ns` must be read after the bytes, because reported wait times and lease timestamps depend on it.
        """
        if session.ended:
            return
        if session.handshake is not None:
            rest = self._handshake(session, session.handshake, data)
            if not rest:
                return
            data = rest
        session.heard_ns, session.unanswered_bytes = now_ns, 0
        if session.liveness >= PROBED and self.sessions.term_manager is not None:
            self.sessions.term_manager.lost_clients.answered(session)
        requests = session.decoder.feed(data)
        refused = session.decoder.has_legacy and not self._allow_legacy(session)
        if refused:
            requests = requests[: [request.op for request in requests].index(frames.ACQUIRE)]
        if requests:
            if self.requests.state is _SERVING:
                self.requests.dispatch(session, requests, now_ns)
            else:
                self.requests.defer_or_reject(session, requests, now_ns)
        if refused and not session.ended:
            self.sessions.end(session, frames.encode_error(frames.LEGACY_REFUSED))
        problem = session.decoder.problem
        if problem is not None and not session.ended:
            self.counters["bad_frame"] += 1
            detail = session.decoder.detail
            self._shell.log("warning", "bad frame", remote=session.remote, reason=problem, detail=detail)
            self.sessions.end(session, frames.encode_error(problem))

    def _allow_legacy(self, session: ClientSession) -> bool:
        """Record a legacy acquire, and return whether the settings allow it."""
        if self._settings.refuse_legacy_clients:
            self.counters["legacy_refused"] += 1
            message = "Refused a legacy client because node.refuse_legacy_clients is set. Upgrade the client."
            self._shell.log("warning", "legacy client refused", message=message, remote=session.remote)
            return False
        if not session.legacy:
            session.legacy = True
            self.legacy_count += 1
            self.counters["legacy_sessions"] += 1
            message = "A client uses the legacy protocol. The npm client 0.1.0 among these cannot release."
            self._shell.log("info", "legacy client", message=message, remote=session.remote)
        return True

    def rest(self, session: ClientSession, data: bytes, now_ns: int) -> None:
        """Process input left over from a closed session."""
        self.requests.receive_leftovers(session, session.decoder.feed(data), now_ns)

    def overdue(self, session: ClientSession) -> None:
        """Close a session that missed its authentication deadline."""
        if session.handshake is not None and not session.ended:
            self._shell.log("info", "handshake took too long", remote=session.remote)
            self.sessions.finish(session, b"Eauth_timeout\n")

    def slow(self, session: ClientSession) -> None:
        """Close a session whose write buffer stayed full for too long."""
        if not session.ended:
            self._shell.log("warning", "slow consumer", remote=session.remote)
            self.sessions.end(session, frames.encode_error("slow_consumer"))

    def ended(self, session: ClientSession, *, by_timeout: bool) -> None:
        """Handle a closed connection. Its waiters leave their queues; locks delivered to it stay held."""
        self.sessions.opening.pop(session, None)
        if self.sessions.ready.pop(session, False) is None:
            self.access.forget(session)
            self.legacy_count -= int(session.legacy)
            self.sliced.remove(session, by_timeout=by_timeout)
        self.sessions.forget(session, by_timeout=by_timeout)

    # --- handshake

    def _handshake(self, session: ClientSession, handshake: ServerHandshake, data: bytes) -> bytes:
        handshake.tokens = self.access.spellings  # A reload may have followed the banner.
        handshake.feed(data)
        outcome = handshake.outcome
        if outcome is None:
            return b""
        if outcome == frames.AUTH_FAILED:
            # The token may be a current one that this node lacks. Another node can tell.
            reason = frames.NOT_ACTIVE if self.tokens.lacks_client_tokens else frames.AUTH_FAILED
            self._refuse(session, reason, handshake.detail)
            # A load balancer's HTTP check fails here too, but it presents no token.
            if reason == frames.AUTH_FAILED and handshake.well_formed:
                self._note_wrong_token(session)
            return b""
        if outcome == OK and not self.access.accepts(handshake.token_number):
            self._refuse(session, frames.AUTH_FAILED, "the token is revoked, or removed in newer files")
            self._note_wrong_token(session)
            return b""
        if outcome != OK:
            self.counters["bad_frame"] += 1
            self._shell.log(
                "warning",
                "not a client of ours",
                message="Closed a connection that does not speak the client protocol.",
                remote=session.remote,
                reason=outcome,
                detail=handshake.detail,
            )
            self.sessions.finish(session, frames.encode_error(outcome))
            return b""
        if self.stopping:
            self.sessions.finish(session, b"Eshutting_down\n")
            return b""
        if len(self.sessions.ready) >= self._settings.limits.sessions:
            self.counters["too_many_sessions"] += 1
            self._shell.log("warning", "too many sessions", remote=session.remote)
            self.sessions.finish(session, b"Etoo_many_sessions\n")
            return b""
        session.handshake = None
        self.sessions.opening.pop(session, None)
        self.sessions.ready[session] = None
        self.access.admit(session, handshake.token_number)
        self.sliced.add(session)
        self.counters["sessions_opened"] += 1
        self._shell.admitted(session)
        self._shell.write(session, first_line(self.leader_address))
        session.written_ns = self._shell.elapsed_ns()
        return handshake.rest

    def _note_wrong_token(self, session: ClientSession) -> None:
        self.counters["wrong_token"] += 1
        self._wrong_tokens.add(session.source, session.opened_ns)

    def _refuse(self, session: ClientSession, reason: str, detail: str) -> None:
        self.counters["auth_failed"] += 1
        self._shell.log("warning", "authentication failed", remote=session.remote, detail=detail)
        session.ended = True
        self._shell.refuse(session, frames.encode_error(reason))
