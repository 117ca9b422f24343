"""The responses that wait for the end of the iteration."""

from ticketing.protocol import frames
from ticketing.server.locks.table.index import HeldKeys
from ticketing.server.node.session import ClientSession
from ticketing.server.node.shell import Shell
from ticketing.server.wire import grant_in


class SessionOutput:
    """Collects frames in `session.out`, and writes them once per iteration."""

    def __init__(self, shell: Shell, counters: dict[str, int]) -> None:
        self._shell = shell
        self._counters = counters
        self.dirty: list[ClientSession] = []
        """The sessions that have pending frames."""
        self.mute = False
        """A majority has yet to confirm this leader, so responses stay in `session.out`."""
        self.verify_grants_against: HeldKeys | None = None
        """Set when pending responses may be stale. A grant is sent only if this index still shows it as held."""

    def append(self, session: ClientSession, frame: bytes) -> None:
        """Queue a frame for the next `write_out`."""
        session.out.add(frame)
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
                self.replace_stale_grants(session)
            data = session.out.data()
            if len(data) > 0 and not session.ended:
                if session.withdrawn:
                    continue
                write(session, data)
                if session.unreachable:
                    continue
                session.written_ns = now_ns
                session.unanswered_bytes += len(data)
            session.out.clear()
        dirty.clear()
        self.verify_grants_against = None

    def take_grants(self) -> list[ClientSession]:
        """Remove grants from the pending output, and return their sessions.

        Used when leadership ends before a majority confirmed it: this node cannot know whether they still hold.
        """
        sessions = []
        for session in self.dirty:
            pending = session.out.split()
            others = [frame for frame in pending if frame[0] not in frames.GRANT_HEADERS]
            if len(others) < len(pending):
                session.out.replace(others)
                sessions.append(session)
        return sessions

    def replace_stale_grants(self, session: ClientSession) -> None:
        """Replace a pending grant with a timeout (`T`) if its fencing token no longer holds the key."""
        holds = self.verify_grants_against
        if holds is None:
            return
        pending, changed = session.out.split(), False
        for position, frame in enumerate(pending):
            grant = grant_in(frame)
            if grant is None:
                continue
            token, owner, key = grant
            if holds.find(key, token) is None:
                self._counters["overtaken"] += 1
                pending[position], changed = frames.encode_timeout(owner, key), True
        if changed:
            session.out.replace(pending)
