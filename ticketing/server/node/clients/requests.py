"""Decide what happens to a request: pass it to the lock manager, defer it, or send it to another node."""

from collections import deque
from enum import Enum
from typing import Final, Protocol

from ticketing.protocol import frames
from ticketing.server.locks.manager.session import ANSWERING, UNCHECKABLE
from ticketing.server.node.clients.access import SessionAccess
from ticketing.server.node.clients.output import SessionOutput
from ticketing.server.node.clients.sessions import SessionTable
from ticketing.server.node.session import ClientSession
from ticketing.server.node.settings import NodeSettings
from ticketing.server.node.shell import Shell
from ticketing.server.wire import ClientRequest

DEFERRED_SLICE = 1_000
"""Deferred requests dispatched per iteration."""
_ACQUIRE_OPS: Final = (frames.W, frames.Q, frames.ACQUIRE)
_FREEING_OPS = (frames.RELEASE, frames.CANCEL)
"""Requests that free a key. They take effect even if their session has closed since."""


class State(Enum):
    """What this process does with a new request."""

    NOT_MEMBER = "not_member"
    """It belongs to no domain, so it closes the session."""
    REDIRECTING = "redirecting"
    """It does not lead, or may not grant for a long time, so it rejects the request."""
    DEFERRING = "deferring"
    """It leads but may not respond yet, so it defers the request."""
    DRAINING = "draining"
    """It may respond, but defers the request behind earlier ones, of which the first may wait for the disk."""
    SERVING = "serving"
    """It passes the request to the lock manager."""


_DEFERS = (State.DEFERRING, State.DRAINING)


class LeaseCover(Protocol):
    """Which lease lengths the disk covers. See `LeaseJournal`."""

    covered_s: int

    def covers(self, lease_s: int) -> bool:
        """Return whether a request for this lease may be handled."""

    @property
    def growing(self) -> bool:
        """Whether a working disk is about to cover a longer lease."""


class Requests:
    """Routes the requests of authenticated sessions. Requests reach the lock manager in order of arrival."""

    def __init__(
        self,
        settings: NodeSettings,
        shell: Shell,
        sessions: SessionTable,
        output: SessionOutput,
        access: SessionAccess,
        counters: dict[str, int],
        leases: LeaseCover,
    ) -> None:
        self._leases = leases
        self._shell = shell
        self._sessions = sessions
        self._output = output
        self._access = access
        self._counters = counters
        self._deferred_max = settings.limits.held_back
        self.state = State.DEFERRING if settings.standalone else State.NOT_MEMBER
        self.deferred: deque[tuple[ClientSession, ClientRequest, int]] = deque()
        """Each deferred request with its session and receive timestamp."""
        self.leader_address: str | None = None
        """The client address of the serving leader, if known."""
        self.redirect_address: str | None = None
        """The leader's client address for `M` redirects, even if it is not serving yet."""
        self.members = b""
        """The reply to `O`."""

    # --- state changes

    def set_member(self, *, member: bool) -> None:
        """Record that this process has joined or left a domain."""
        if not member:
            self.state = State.NOT_MEMBER
        elif self.state is State.NOT_MEMBER:
            self.state = State.REDIRECTING

    def serve(self) -> None:
        """Start serving through the term's lock manager, once `drain` has dispatched the deferred requests."""
        self.state = State.DRAINING if self.deferred else State.SERVING

    def defer(self) -> None:
        """Defer requests, because this leader is new or its event loop has stalled."""
        self.state = State.DEFERRING

    def redirect(self) -> None:
        """Stop serving. Deferred requests were never proposed, so `drain` can safely reject them."""
        self.state = State.REDIRECTING

    def drain(self) -> bool:
        """Dispatch one batch of deferred requests in order, or reject it if not leading. Return whether more remain."""
        if self.state is State.DEFERRING:
            return False
        deferred, draining = self.deferred, self.state is State.DRAINING
        for _ in range(min(DEFERRED_SLICE, len(deferred))):
            if draining and self._leases.growing:
                return False
            session, request, read_ns = deferred.popleft()
            if session.ended and request.op not in _FREEING_OPS:
                continue
            if draining:
                self.dispatch(session, [request], read_ns)
            else:
                self._reject(session, request)
        if draining:
            self.serve()
        return bool(deferred)

    # --- requests

    def receive_leftovers(self, session: ClientSession, requests: list[ClientRequest], now_ns: int) -> None:
        """Handle the requests of a closed session. Only releases and cancels count, and get no response."""
        requests = [request for request in requests if request.op in _FREEING_OPS]
        if self.state is State.SERVING:
            self.dispatch(session, requests, now_ns)
        elif self.state in _DEFERS:
            for request in requests:
                self._defer(session, request, now_ns)

    def dispatch(self, session: ClientSession, requests: list[ClientRequest], now_ns: int) -> None:
        """Pass requests to the lock manager in order. No request reaches it without this scope check."""
        if session.closing:
            return
        manager = self._sessions.term_manager
        assert manager is not None
        scope, leases = session.rights.prefixes, self._leases
        for position, request in enumerate(requests):
            if scope and (denial := self._access.denial(session, request)):
                self._deny(session, denial)
                continue
            op, lease, ident, key = request.op, request.lease, request.ident, request.key
            if op == frames.RELEASE:
                manager.release(session, ident, key, now_ns)
            elif lease > leases.covered_s and not leases.covers(lease):
                if leases.growing:
                    self._wait_for_disk(session, requests[position:], now_ns)
                    return
                self._refuse_uncovered(session, request)
                if session.ended:
                    return
            elif not ident and op == frames.W:
                _sample_clock(session, request.now_us, now_ns)
            elif op in _ACQUIRE_OPS:
                manager.acquire(session, request, now_ns)
            elif op == frames.CANCEL:
                manager.cancel(session, ident, key, now_ns)
            elif op == frames.EXTEND:
                manager.extend(session, ident, lease, key, now_ns)
            elif op == frames.INSPECT:
                manager.inspect(session, ident, key, request.version, request.token, now_ns)
            else:
                self._introduce(session, op, key)

    def _wait_for_disk(self, session: ClientSession, requests: list[ClientRequest], read_ns: int) -> None:
        """Defer these requests until one write has finished. Later acquires wait too, which keeps their order."""
        self.deferred.extendleft((session, request, read_ns) for request in reversed(requests))
        self.state = State.DRAINING

    def _refuse_uncovered(self, session: ClientSession, request: ClientRequest) -> None:
        """Refuse a lease that the failed disk does not cover. An extension has no refusal, so its client retries."""
        self._counters["busy_disk"] += 1
        if request.op == frames.EXTEND:
            self.move(session)
        else:
            self._output.append(session, frames.encode_busy(request.ident, request.key))

    def _passes_the_disk(self, request: ClientRequest) -> bool:
        """Return whether a request may overtake those that wait for the disk, so that a slow one costs no lock."""
        if self.state is not State.DRAINING or not self._leases.growing:
            return False
        return request.op in (frames.RELEASE, frames.INSPECT) or (
            request.op == frames.EXTEND and self._leases.covers(request.lease)
        )

    def _deny(self, session: ClientSession, reply: bytes) -> None:
        """Send a denial. Log a session's first one, because an older client cannot show the reason."""
        self._output.append(session, reply)
        if not session.was_denied:
            session.was_denied = True
            self._shell.log(
                "warning",
                "request denied",
                message="Denied a key outside a client token's prefixes. See `ticketing token list`.",
                remote=session.remote,
                token_name=session.rights.name,
            )

    def defer_or_reject(self, session: ClientSession, requests: list[ClientRequest], now_ns: int) -> None:
        """Handle requests in any state but `SERVING`."""
        for request in requests:
            if session.ended:
                return
            if request.op in frames.INTRODUCTIONS:
                self._introduce(session, request.op, request.key)
            elif request.op == frames.W and not request.ident:
                _sample_clock(session, request.now_us, now_ns)
            elif self.state is State.NOT_MEMBER:
                self._shell.log(
                    "info",
                    "request before membership",
                    message="Refused a request because this node has not joined a cluster yet.",
                    remote=session.remote,
                )
                self._sessions.end(session, frames.encode_error("not_active"))
            elif self._passes_the_disk(request):
                self.dispatch(session, [request], now_ns)
            elif not (self.state in _DEFERS and self._defer(session, request, now_ns)):
                self._reject(session, request)

    def _defer(self, session: ClientSession, request: ClientRequest, now_ns: int) -> bool:
        if len(self.deferred) >= self._deferred_max:
            self._counters["held_back_full"] += 1
            return False
        self.deferred.append((session, request, now_ns))
        return True

    def _reject(self, session: ClientSession, request: ClientRequest) -> None:
        """Reject or redirect a request that this node cannot serve."""
        op = request.op
        if op in _ACQUIRE_OPS or op == frames.INSPECT:
            self._counters["not_leading"] += 1
            encode = frames.encode_busy if op == frames.ACQUIRE else frames.encode_not_leading
            self._output.append(session, encode(request.ident, request.key))
            if self.leader_address is not None:
                self._output.append(session, frames.encode_leader(self.leader_address))
        else:
            self.move(session)

    def move(self, session: ClientSession) -> None:
        """Close a session with a redirect (`M`), or with `E no_leader` if no leader is known."""
        if session.ended:
            return
        self._counters["moved"] += 1
        leader = self.redirect_address
        self._sessions.end(
            session, frames.encode_moved(leader) if leader is not None else frames.encode_error("no_leader")
        )

    def _introduce(self, session: ClientSession, op: int, text: bytes) -> None:
        """Record what a client says about itself with `H`, `F`, `Z` or `O`."""
        if op == frames.HELLO:
            session.name = _display_name(text)
        elif op == frames.READS_QUEUE_FULL:
            session.reads_queue_full = True
        elif op == frames.EXPLANATION:
            session.reads_explanations = True
        elif not session.learns_members:  # A repeat gets no reply, so that two bytes cannot cost hundreds.
            session.learns_members = True
            self._output.append(session, self.members)


def _sample_clock(session: ClientSession, client_us: int, read_ns: int) -> None:
    """Learn the client's clock offset from a `W` with owner 0, which gets no response.

    Followers need it too. After a leader change, a burst delays every repeated request, so the repeats alone
    would give each session a different error and mix up the queue.
    """
    session.reads_denied = True
    if session.liveness == UNCHECKABLE:
        session.liveness = ANSWERING
    session.age_ns(client_us, client_us, read_ns)


def _display_name(text: bytes) -> str:
    """Decode a client's name leniently. It is only displayed, so invalid UTF-8 is not an error."""
    return text.decode("utf-8", "replace").replace(
        "\r", "?"
    )  # In a holder's label, that would start the note.
