"""A node's client sessions: authentication, request dispatch, redirects and keep-alives.

The node calls `serve` while it leads and may respond, `hold` while it leads but may not respond yet, and
`stand_down` otherwise. See docs/internals/specification.md#sessions.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Container, Iterator

from ticketing.locks.manager.manager import LockManager
from ticketing.locks.table.index import HeldKeys
from ticketing.node.session import ClientSession, SessionAccess
from ticketing.node.settings import NodeSettings
from ticketing.node.shell import Shell
from ticketing.protocol import frames
from ticketing.protocol.decoder import Request
from ticketing.protocol.handshake import (
    NONCE_BYTES,
    OK,
    Banner,
    ServerHandshake,
    build_banner,
    first_line,
    new_nonce,
)
from ticketing.units import SECOND

KEEPALIVE_NS = 3 * SECOND
"""A session gets a keep-alive after this long without output."""
SCAN_TICKS = 10
"""The keep-alive scan visits every session once in this many housekeeping ticks."""
SCAN_NS = SECOND // 2
"""The resulting interval between two visits."""
SCAN_SLICE = 200
"""Sessions that the scan visits per iteration. Each can cost a write, and a close if that fails."""
HELD_SLICE = 1_000
"""Deferred requests dispatched per iteration."""
_GRANT_HEADERS = {
    frames.GRANTED: frames.GRANTED_HEADER,
    frames.GRANTED_WAITED: frames.GRANTED_WAITED_HEADER,
    frames.PERMIT: frames.PERMIT_HEADER,
}
_ACQUIRE_OPS = (frames.Q, frames.W, frames.ACQUIRE)
_FREEING_OPS = (frames.RELEASE, frames.CANCEL)
"""Requests that free a key. They take effect even if their session has closed since."""
ANNOUNCE_SLICE = 500
"""Sessions notified of a new leader, or probed, per iteration. Each costs one write."""
CLOSE_SLICE = 200
"""Sessions closed per iteration after a change to their token."""


class Clients:
    """The sessions of one node, authenticated or not."""

    def __init__(self, settings: NodeSettings, shell: Shell, address: str) -> None:
        self._shell = shell
        self._settings = settings
        self.access = SessionAccess()
        self.access.load(settings)
        self._address = address
        self.legacy_count = 0
        """Open sessions that have sent the legacy `A` frame."""
        self._domain: str | None = None
        """`<first token>.<domain id>` once this process is a member of a domain."""
        self.lock_manager: LockManager | None = None
        """Set only while this node leads and may respond."""
        self.holding = settings.standalone
        """This node leads but may not respond yet, so it defers requests up to a limit."""
        self.active = settings.standalone
        """This process is a member of a domain."""
        self.stopping = False
        self.leader_address: str | None = address if settings.standalone else None
        """The client address of the serving leader, if known. A standalone node starts with its own."""
        self.redirect_address: str | None = None
        """The leader's client address for `M` redirects, even if it is not serving yet."""
        self.dirty: list[ClientSession] = []
        self._opening: dict[ClientSession, None] = {}
        self._ready: dict[ClientSession, None] = {}
        self.term_manager: LockManager | None = None
        """The current term's lock manager, even while it may not respond. It must learn of every closed session."""
        self.mute = False
        """A majority has yet to confirm this leader, so responses stay in `session.out`."""
        self.verify_grants_against: HeldKeys | None = None
        """Set when pending responses may be stale. A grant is sent only if this index still shows it as held."""
        self._by_source: dict[str, _Source] = {}
        self._held: deque[tuple[ClientSession, Request, int]] = deque()
        self._serving: LockManager | None = None
        """Becomes `lock_manager` once it has received all deferred requests."""
        self.may_drain = False
        """False if `drain` certainly has nothing to do."""
        self.background = False
        """False if `run_background` certainly has nothing to do."""
        self._closing: deque[ClientSession] = deque()
        self._scan: deque[ClientSession] = deque()
        self._scan_left = 0
        self._announcing: Iterator[ClientSession] | None = None
        self._probing: deque[Iterator[ClientSession]] = deque()
        """Sessions to probe, grouped by a host that may be down. A host is added at most once in 3 s."""
        self.counters: dict[str, int] = {
            "sessions_opened": 0,
            "auth_failed": 0,
            "not_leading": 0,
            "held_back_full": 0,
            "moved": 0,
            "bad_frame": 0,
            "too_many_sessions": 0,
            "overtaken": 0,
            "legacy_sessions": 0,
            "legacy_refused": 0,
        }

    # --- token changes

    def reload(self, settings: NodeSettings) -> None:
        """Apply new client tokens and the legacy-client policy. Sessions of a removed token stay open."""
        self._settings = settings
        # Every released client reconnects after this reason.
        self._close_later(self.access.load(settings), frames.SHUTTING_DOWN)

    def disconnect_removed(self, selects: Callable[[str], bool]) -> int:
        """Start closing the sessions of the removed tokens that `selects` accepts, and return their number."""
        return self._close_later(self.access.of_removed(selects), frames.AUTH_FAILED)

    def _close_later(self, sessions: list[ClientSession], reason: str) -> int:
        last, queued = frames.encode_error(reason), len(self._closing)
        for session in sessions:
            if not session.closing and not session.ended:
                session.closing = last
                self._closing.append(session)
                self.background = True
        return len(self._closing) - queued

    def _run_closing(self) -> bool:
        for _ in range(min(CLOSE_SLICE, len(self._closing))):
            session = self._closing.popleft()
            if not session.ended:
                self.end(session, session.closing)
        return bool(self._closing)

    def run_background(self, now_ns: int) -> bool:
        """Run one slice each of closing, announcing, probing and keep-alives. Return whether more remains."""
        self.background = (
            self._run_closing() | self._run_announcement() | self._run_probes(now_ns) | self._run_scan(now_ns)
        )
        return self.background

    # --- status

    @property
    def ready_count(self) -> int:
        """Authenticated sessions."""
        return len(self._ready)

    @property
    def unauthenticated_count(self) -> int:
        """Connections that have not authenticated yet."""
        return len(self._opening)

    def remotes_of(self, name: str, limit: int) -> list[str]:
        """Return up to `limit` addresses of sessions with this name. Scans all sessions."""
        found: list[str] = []
        for session in self._ready:
            if session.name == name:
                found.append(session.remote)
                if len(found) == limit:
                    break
        return found

    def remotes_by_name(self, names: Container[str]) -> dict[str, str]:
        """Return one address for each of `names` that has a session, in a single scan."""
        return {session.name: session.remote for session in self._ready if session.name in names}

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
                standalone=self._settings.standalone,
                domain=self._domain,
                node_address=self._address,
            )
        )
        handshake = ServerHandshake(banner, nonce, self.access.spellings)
        session = ClientSession(source, remote, handshake, shell.elapsed_ns())
        session.domain = self._domain
        self._opening[session] = None
        if self.stopping:
            self._finish(session, b"Eshutting_down\n")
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
        session.heard_ns = now_ns
        requests = session.decoder.feed(data)
        refused = False
        for request in requests:
            if request[0] == frames.ACQUIRE:
                refused = not self._allow_legacy(session)
                if refused:
                    requests = requests[: requests.index(request)]
                break
        if requests:
            if self.lock_manager is not None:
                self._dispatch(self.lock_manager, session, requests, now_ns)
            else:
                self._defer_or_reject(session, requests, now_ns)
        if refused and not session.ended:
            self.end(session, frames.encode_error(frames.LEGACY_REFUSED))
        problem = session.decoder.problem
        if problem is not None and not session.ended:
            self.counters["bad_frame"] += 1
            detail = session.decoder.detail
            self._shell.log("warning", "bad frame", remote=session.remote, reason=problem, detail=detail)
            self.end(session, frames.encode_error(problem))

    def _dispatch(
        self, manager: LockManager, session: ClientSession, requests: list[Request], now_ns: int
    ) -> None:
        """Pass requests to the lock manager in order. No request reaches it without this scope check."""
        if session.closing:
            return
        scope = session.rights.prefixes
        for request in requests:
            if scope and (denial := self.access.denial(session, request)):
                self._deny(session, denial)
                continue
            op, wait, lease, ident, key = request
            if op == frames.RELEASE:
                manager.release(session, ident, key, now_ns)
            elif not ident and op == frames.W:
                _sample_clock(session, key, now_ns)
            elif op in _ACQUIRE_OPS:
                manager.acquire(session, op, wait, lease, ident, key, now_ns)
            elif op == frames.CANCEL:
                manager.cancel(session, ident, key, now_ns)
            elif op == frames.EXTEND:
                manager.extend(session, ident, lease, key, now_ns)
            else:
                session.name = _display_name(key)

    def _deny(self, session: ClientSession, reply: bytes) -> None:
        """Send a denial. Log a session's first one, because an older client cannot show the reason."""
        self._append(session, reply)
        if not session.was_denied:
            session.was_denied = True
            self._shell.log(
                "warning",
                "request denied",
                message="Denied a key outside a client token's prefixes. See `ticketing token list`.",
                remote=session.remote,
                token_name=session.rights.name,
            )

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
            message = "A client uses the legacy protocol. Check that it is not the unsafe npm client 0.1.0."
            self._shell.log("info", "legacy client", message=message, remote=session.remote)
        return True

    def rest(self, session: ClientSession, data: bytes, now_ns: int) -> None:
        """Process input left over from a closed session. Only releases and cancels count, and get no response."""
        requests = [request for request in session.decoder.feed(data) if request[0] in _FREEING_OPS]
        if self.lock_manager is not None:
            self._dispatch(self.lock_manager, session, requests, now_ns)
        elif self.holding:
            for request in requests:
                if len(self._held) < self._settings.limits.held_back:
                    self._held.append((session, request, now_ns))
                    self.may_drain = True
                else:
                    self.counters["held_back_full"] += 1

    def overdue(self, session: ClientSession) -> None:
        """Close a session that missed its authentication deadline."""
        if session.handshake is not None and not session.ended:
            self._shell.log("info", "handshake took too long", remote=session.remote)
            self._finish(session, b"Eauth_timeout\n")

    def slow(self, session: ClientSession) -> None:
        """Close a session whose write buffer stayed full for too long."""
        if not session.ended:
            self._shell.log("warning", "slow consumer", remote=session.remote)
            self.end(session, frames.encode_error("slow_consumer"))

    def ended(self, session: ClientSession, *, by_timeout: bool) -> None:
        """Handle a closed connection. Its waiters leave their queues; locks delivered to it stay held."""
        self._opening.pop(session, None)
        if self._ready.pop(session, False) is None:
            self.access.forget(session)
            self.legacy_count -= int(session.legacy)
            source = self._by_source[session.source]
            del source.sessions[session]
            if not source.sessions:
                del self._by_source[session.source]
            elif by_timeout:
                self._probe_source(source, self._shell.elapsed_ns())
        self._forget(session, by_timeout=by_timeout)

    def end(self, session: ClientSession, last: bytes) -> None:
        """Close a session from this side: send its pending responses, then `last`, then EOF."""
        if session.out and not self.mute:
            self._replace_stale_grants(session)
            self._shell.write(session, b"".join(session.out))
            if not session.unreachable:
                session.out.clear()
        # Anything left in `out` was never sent, so the lock manager releases the grants in it.
        self._forget(session, by_timeout=False)
        self._finish(session, last)

    def _forget(self, session: ClientSession, *, by_timeout: bool) -> None:
        if session.ended:
            return
        session.ended = True
        if session.handshake is None and self.term_manager is not None:
            self.term_manager.session_ended(session, self._shell.elapsed_ns(), by_timeout=by_timeout)
        session.out.clear()

    def _finish(self, session: ClientSession, last: bytes) -> None:
        session.ended = True
        self._shell.finish(session, last)

    def set_domain(self, domain: str | None) -> None:
        """Change the domain. Close sessions whose banner named another, because their tickets are not valid here."""
        self._domain = domain
        self.active = domain is not None
        last = frames.encode_error("shutting_down")
        for session in (*self._ready, *self._opening):
            if session.domain not in (None, domain) and not session.ended:
                self.end(session, last)

    def close_all(self, reason: str) -> None:
        """Close every session with an error, because the process is stopping."""
        last = frames.encode_error(reason)
        for session in (*self._ready, *self._opening):
            if not session.ended:
                self._replace_stale_grants(session)
                pending = b"" if self.mute else b"".join(session.out)
                session.out.clear()
                self._finish(session, pending + last)

    # --- handshake

    def _handshake(self, session: ClientSession, handshake: ServerHandshake, data: bytes) -> bytes:
        handshake.tokens = self.access.spellings  # A reload may have followed the banner.
        handshake.feed(data)
        outcome = handshake.outcome
        if outcome is None:
            return b""
        if outcome == frames.AUTH_FAILED:
            self.counters["auth_failed"] += 1
            self._shell.log(
                "warning", "authentication failed", remote=session.remote, detail=handshake.detail
            )
            session.ended = True
            self._shell.refuse(session, b"Eauth_failed\n")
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
            self._finish(session, frames.encode_error(outcome))
            return b""
        if self.stopping:
            self._finish(session, b"Eshutting_down\n")
            return b""
        if len(self._ready) >= self._settings.limits.sessions:
            self.counters["too_many_sessions"] += 1
            self._shell.log("warning", "too many sessions", remote=session.remote)
            self._finish(session, b"Etoo_many_sessions\n")
            return b""
        session.handshake = None
        self._opening.pop(session, None)
        self._ready[session] = None
        self.access.admit(session, handshake.token_number)
        source = self._by_source.get(session.source)
        if source is None:
            source = self._by_source[session.source] = _Source()
        source.sessions[session] = None
        self._scan.append(session)
        self.counters["sessions_opened"] += 1
        self._shell.admitted(session)
        self._shell.write(session, first_line(self.leader_address))
        session.written_ns = self._shell.elapsed_ns()
        return handshake.rest

    # --- requests while this process does not serve

    def _defer_or_reject(self, session: ClientSession, requests: list[Request], now_ns: int) -> None:
        for request in requests:
            if session.ended:
                return
            if request[0] == frames.HELLO:
                session.name = _display_name(request[4])
            elif request[0] == frames.W and not request[3]:
                _sample_clock(session, request[4], now_ns)
            elif not self.active:
                self._shell.log(
                    "info",
                    "request before membership",
                    message="Refused a request because this node has not joined a cluster yet.",
                    remote=session.remote,
                )
                self.end(session, frames.encode_error("not_active"))
            elif self.holding and len(self._held) < self._settings.limits.held_back:
                self._held.append((session, request, now_ns))
                self.may_drain = True
            else:
                if self.holding:
                    self.counters["held_back_full"] += 1
                self._reject(session, request)

    def _reject(self, session: ClientSession, request: Request) -> None:
        """Reject or redirect a request that this node cannot serve."""
        op, _wait, _lease, ident, key = request
        if op in _ACQUIRE_OPS:
            self.counters["not_leading"] += 1
            encode = frames.encode_busy if op == frames.ACQUIRE else frames.encode_not_leading
            self._append(session, encode(ident, frames.reply_key(op, key)))
            if self.leader_address is not None:
                self._append(session, frames.encode_leader(self.leader_address))
        else:
            self.move(session)

    def move(self, session: ClientSession) -> None:
        """Close a session with a redirect (`M`), or with `E no_leader` if no leader is known."""
        if session.ended:
            return
        self.counters["moved"] += 1
        leader = self.redirect_address
        self.end(
            session, frames.encode_moved(leader) if leader is not None else frames.encode_error("no_leader")
        )

    def serve(self, manager: LockManager) -> None:
        """Start serving through this lock manager once `drain` has dispatched the deferred requests."""
        self._serving = manager
        self.may_drain = True

    def drain(self) -> bool:
        """Dispatch one batch of deferred requests in order, or reject it if not leading. Return whether more remain."""
        manager, held = self._serving, self._held
        if manager is None and self.holding:
            return False
        for _ in range(min(HELD_SLICE, len(held))):
            session, request, read_ns = held.popleft()
            if session.ended and request[0] not in _FREEING_OPS:
                continue
            if manager is not None:
                self._dispatch(manager, session, [request], read_ns)
            else:
                self._reject(session, request)
        if held:
            return True
        self.may_drain = False
        if manager is None:
            return False
        self.lock_manager = manager
        self._serving = None
        self.holding = False
        return False

    def hold(self) -> None:
        """Defer requests, because this leader is new or its event loop has stalled."""
        self.lock_manager = self._serving = None
        self.holding = True

    def stand_down(self) -> None:
        """Stop serving. Deferred requests were never proposed, so `drain` can safely reject them."""
        self.lock_manager = self._serving = None
        self.holding = False

    # --- leader announcements

    def announce(self, address: str | None) -> None:
        """Record the serving leader, or None, and start announcing it to all sessions with `L`."""
        if address == self.leader_address:
            return
        self.leader_address = address
        self._announcing = iter(list(self._ready)) if address is not None else None
        self.background = True

    def _run_announcement(self) -> bool:
        """Announce the leader to one batch of sessions. Return whether more remain."""
        sessions, address = self._announcing, self.leader_address
        if sessions is None or address is None:
            return False
        frame = frames.encode_leader(address)
        for _ in range(ANNOUNCE_SLICE):
            session = next(sessions, None)
            if session is None:
                self._announcing = None
                return False
            if not session.ended:
                self._append(session, frame)
        return True

    # --- writing

    def _append(self, session: ClientSession, frame: bytes) -> None:
        session.out.append(frame)
        if not session.queued:
            session.queued = True
            self.dirty.append(session)

    def write_out(self, now_ns: int) -> None:
        """Send this iteration's responses, with one write per session.

        Invariant: a frame stays in `out` only if none of its bytes can reach the client. The lock manager
        releases the grants that it finds there when the session ends.
        """
        write = self._shell.write
        dirty = self.dirty  # Shared with the lock manager, so never rebind it.
        revise = self.verify_grants_against is not None
        for session in dirty:
            session.queued = False
            if revise:
                self._replace_stale_grants(session)
            out = session.out
            if out and not session.ended:
                write(session, out[0] if len(out) == 1 else b"".join(out))
                if session.unreachable:
                    continue
                session.written_ns = now_ns
            out.clear()
        dirty.clear()
        self.verify_grants_against = None

    def take_grants(self) -> list[ClientSession]:
        """Remove grants from the pending output, and return their sessions.

        Used when leadership ends before a majority confirmed it: this node cannot know whether they still hold.
        """
        sessions = []
        for session in self.dirty:
            others = [frame for frame in session.out if frame[0] not in _GRANT_HEADERS]
            if len(others) < len(session.out):
                session.out[:] = others
                sessions.append(session)
        return sessions

    def _replace_stale_grants(self, session: ClientSession) -> None:
        """Replace a pending grant with a timeout (`T`) if its fencing token no longer holds the key."""
        holds = self.verify_grants_against
        if holds is None:
            return
        out = session.out
        for position, frame in enumerate(out):
            header = _GRANT_HEADERS.get(frame[0])
            if header is None:
                continue
            token, owner = header.unpack_from(frame)[1:3]
            key = frame[header.size : -1]
            if holds.find(key, token) is None:
                self.counters["overtaken"] += 1
                out[position] = frames.encode_timeout(owner, key)

    # --- keep-alives and probes

    def tick(self, _now_ns: int) -> None:
        """Start scanning this tick's share of the sessions."""
        count = len(self._scan)
        self._scan_left = min(count, self._scan_left + count // SCAN_TICKS + 1)
        self.background |= count > 0

    def _run_scan(self, now_ns: int) -> bool:
        """Send keep-alives to the idle sessions of one slice. Return whether more slices remain."""
        scan = self._scan
        for _ in range(min(SCAN_SLICE, self._scan_left)):
            self._scan_left -= 1
            session = scan.popleft()
            if session.ended:
                continue
            if now_ns - session.written_ns >= KEEPALIVE_NS - SCAN_NS:
                self._append(session, frames.KEEPALIVE)
            scan.append(session)
        return self._scan_left > 0

    def probe(self, session: ClientSession) -> None:
        """Send a keep-alive to test the connection. A dead host will not acknowledge it."""
        now_ns = self._shell.elapsed_ns()
        if not session.ended and now_ns - session.probed_ns >= KEEPALIVE_NS:
            session.probed_ns = now_ns
            self._append(session, frames.KEEPALIVE)

    def _probe_source(self, source: _Source, now_ns: int) -> None:
        """Probe a host's other sessions after one timed out, because the whole host may be down."""
        if source.probed_ns is not None and now_ns - source.probed_ns < KEEPALIVE_NS:
            return
        source.probed_ns = now_ns
        self._probing.append(iter(list(source.sessions)))
        self.background = True

    def _run_probes(self, now_ns: int) -> bool:
        """Probe one batch of sessions. Return whether more remain."""
        probing = self._probing
        left = ANNOUNCE_SLICE
        while probing and left:
            session = next(probing[0], None)
            if session is None:
                probing.popleft()
            elif not session.ended:
                left -= 1
                if now_ns - session.heard_ns >= KEEPALIVE_NS:
                    self.probe(session)
        return bool(probing)


class _Source:
    """The sessions of one client host."""

    __slots__ = ("probed_ns", "sessions")

    def __init__(self) -> None:
        self.sessions: dict[ClientSession, None] = {}
        self.probed_ns: int | None = None


def _sample_clock(session: ClientSession, tail: bytes, read_ns: int) -> None:
    """Learn the client's clock offset from a `W` with owner 0, which gets no response.

    Followers need it too. After a leader change, a burst delays every repeated request, so the repeats alone
    would give each session a different error and mix up the queue.
    """
    session.reads_denied = True
    client_us = frames.split_w(tail)[3]
    session.age_ns(client_us, client_us, read_ns)


def _display_name(text: bytes) -> str:
    """Decode a client's name leniently. It is only displayed, so invalid UTF-8 is not an error."""
    return text.decode("utf-8", "replace")
