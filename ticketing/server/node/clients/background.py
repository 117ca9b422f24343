"""Work that visits many sessions, in slices: closing, announcements, probes and keep-alives."""

from collections import OrderedDict, deque
from collections.abc import Iterator

from ticketing.common.units import MS, SECOND
from ticketing.protocol import frames
from ticketing.server.node.clients.evidence import Presence
from ticketing.server.node.clients.output import SessionOutput
from ticketing.server.node.clients.sessions import SessionTable
from ticketing.server.node.session import ClientSession
from ticketing.server.node.shell import Shell

KEEPALIVE_NS = 3 * SECOND
"""A session gets a keep-alive after this long without output."""
PROBE_GAP_NS = 150 * MS
"""The shortest time between two liveness probes of one session."""
SCAN_TICKS = 10
"""The keep-alive scan visits every session once in this many housekeeping ticks."""
SCAN_NS = SECOND // 2
"""The resulting interval between two visits."""
SCAN_SLICE = 200
"""Sessions that the scan visits per iteration. Each can cost a write, and a close if that fails."""
ANNOUNCE_SLICE = 500
"""Sessions that get an announcement, or a probe, per iteration. Each costs one write."""
CLOSE_SLICE = 200
"""Sessions closed per iteration after a change to their token."""


class _Source:
    """The sessions of one client host."""

    __slots__ = ("probed_ns", "sessions")

    def __init__(self) -> None:
        self.sessions: dict[ClientSession, None] = {}
        self.probed_ns: int | None = None


class _Announcement:
    """One frame on its way to many sessions."""

    __slots__ = ("frame", "sessions")

    def __init__(self, frame: bytes, sessions: list[ClientSession]) -> None:
        self.frame = frame
        self.sessions = sessions[::-1]
        """The sessions that have yet to get the frame, the next one last."""


class BackgroundWork:
    """Queues work for many sessions, and does a bounded part of it in each iteration."""

    def __init__(
        self, shell: Shell, sessions: SessionTable, output: SessionOutput, presence: Presence
    ) -> None:
        self._shell = shell
        self._sessions = sessions
        self._output = output
        self._presence = presence
        self.pending = False
        """False if `run` certainly has nothing to do."""
        self._by_source: dict[str, _Source] = {}
        self._closing: deque[ClientSession] = deque()
        self._scan: deque[ClientSession] = deque()
        self._scan_left = 0
        self._leader = _Announcement(b"", [])
        self._members = _Announcement(b"", [])
        self._probing: deque[Iterator[ClientSession]] = deque()
        """Sessions to probe, grouped by a host that may be down. A host is added at most once in 3 s."""
        self._to_answer: OrderedDict[ClientSession, None] = OrderedDict()
        """The sessions that are due for a liveness probe."""

    def run(self, now_ns: int) -> bool:
        """Run one slice of each kind of work. Return whether more remains."""
        self.pending = (
            self._run_closing()
            | self._run_announcement(self._leader)
            | self._run_announcement(self._members)
            | self._run_probes(now_ns)
            | self._run_liveness_probes(now_ns)
            | self._run_scan(now_ns)
        )
        return self.pending

    def add(self, session: ClientSession) -> None:
        """Start keep-alives for a session that has authenticated."""
        source = self._by_source.get(session.source)
        if source is None:
            source = self._by_source[session.source] = _Source()
        source.sessions[session] = None
        self._scan.append(session)

    def remove(self, session: ClientSession, *, by_timeout: bool) -> None:
        """Forget a closed session that `add` registered."""
        source = self._by_source[session.source]
        del source.sessions[session]
        if not source.sessions:
            del self._by_source[session.source]
        elif by_timeout:
            self._probe_source(source, self._shell.elapsed_ns())

    # --- closing

    def close_later(self, sessions: list[ClientSession], reason: str) -> int:
        """Stop serving these sessions, and queue them for closing. Return how many were not queued before."""
        last, queued = frames.encode_error(reason), len(self._closing)
        for session in sessions:
            if not session.closing and not session.ended:
                session.closing = last
                self._closing.append(session)
                self.pending = True
        return len(self._closing) - queued

    def _run_closing(self) -> bool:
        for _ in range(min(CLOSE_SLICE, len(self._closing))):
            session = self._closing.popleft()
            if not session.ended:
                self._sessions.end(session, session.closing)
        return bool(self._closing)

    # --- announcements

    def announce(self, address: str | None) -> None:
        """Start sending a leader's address to all sessions. This replaces an unfinished announcement."""
        if address is None:
            self._leader.sessions.clear()
        else:
            self._leader = _Announcement(frames.encode_leader(address), list(self._sessions.ready))
            self.pending = True

    def announce_members(self, frame: bytes) -> None:
        """Start sending a list of members to the sessions that have asked. This replaces an unfinished announcement."""
        self._members = _Announcement(frame, [each for each in self._sessions.ready if each.learns_members])
        self.pending |= bool(self._members.sessions)

    def _run_announcement(self, announcement: _Announcement) -> bool:
        sessions = announcement.sessions
        for _ in range(min(ANNOUNCE_SLICE, len(sessions))):
            session = sessions.pop()
            if not session.ended:
                self._output.append(session, announcement.frame)
        return bool(sessions)

    # --- keep-alives and probes

    def tick(self) -> None:
        """Start scanning this tick's share of the sessions."""
        count = len(self._scan)
        self._scan_left = min(count, self._scan_left + count // SCAN_TICKS + 1)
        self.pending |= count > 0

    def _run_scan(self, now_ns: int) -> bool:
        """Send keep-alives to the idle sessions of one slice. Return whether more slices remain."""
        scan = self._scan
        for _ in range(min(SCAN_SLICE, self._scan_left)):
            self._scan_left -= 1
            session = scan.popleft()
            self._presence.note(session)  # Also once after its end, so that short sessions count.
            if session.ended:
                continue
            if now_ns - session.written_ns >= KEEPALIVE_NS - SCAN_NS:
                self._output.append(session, frames.KEEPALIVE)
            scan.append(session)
        return self._scan_left > 0

    def probe(self, session: ClientSession) -> None:
        """Send a keep-alive to test the connection. A dead host will not acknowledge it."""
        now_ns = self._shell.elapsed_ns()
        if not session.ended and now_ns - session.probed_ns >= KEEPALIVE_NS:
            session.probed_ns = now_ns
            self._output.append(session, frames.KEEPALIVE)

    def _probe_source(self, source: _Source, now_ns: int) -> None:
        """Probe a host's other sessions after one timed out, because the whole host may be down."""
        if source.probed_ns is not None and now_ns - source.probed_ns < KEEPALIVE_NS:
            return
        source.probed_ns = now_ns
        self._probing.append(iter(list(source.sessions)))
        self.pending = True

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

    def request_answers(self, sessions: list[ClientSession]) -> None:
        """Send each session a keep-alive, which its client answers if it is running."""
        self._to_answer.update(dict.fromkeys(sessions))
        self.pending = True

    def _run_liveness_probes(self, now_ns: int) -> bool:
        """Probe one batch of sessions. Return whether more remain.

        A client need answer only a keep-alive that it reads alone. So none is added to a lone one, and the gaps grow
        until even a client that seldom reads finds just one.
        """
        for _ in range(min(ANNOUNCE_SLICE, len(self._to_answer))):
            session = self._to_answer.popitem(last=False)[0]
            if session.first_probed_ns <= session.heard_ns:
                session.first_probed_ns = now_ns
            gap_ns = max(PROBE_GAP_NS, (now_ns - session.first_probed_ns) // 4)
            alone = session.unanswered_bytes == len(frames.KEEPALIVE)
            if not (session.ended or alone) and now_ns - session.probed_ns >= gap_ns:
                session.probed_ns = now_ns
                self._output.append(session, frames.KEEPALIVE)
        return bool(self._to_answer)
