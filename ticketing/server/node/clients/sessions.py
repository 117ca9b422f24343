"""The table of open sessions, and the ways to close one."""

from collections.abc import Container

from ticketing.protocol import frames
from ticketing.server.locks.manager.manager import LockManager
from ticketing.server.node.clients.output import SessionOutput
from ticketing.server.node.session import ClientSession
from ticketing.server.node.shell import Shell


class SessionTable:
    """Every session until its connection has closed."""

    def __init__(self, shell: Shell, output: SessionOutput) -> None:
        self._shell = shell
        self._output = output
        self.opening: dict[ClientSession, None] = {}
        """The connections that have not authenticated yet."""
        self.ready: dict[ClientSession, None] = {}
        """The authenticated sessions."""
        self.term_manager: LockManager | None = None
        """The current term's lock manager, even while it may not respond. It must learn of every closed session."""

    def remotes_of(self, name: str, limit: int) -> list[str]:
        """Return up to `limit` addresses of sessions with this name. Scans all sessions."""
        found: list[str] = []
        for session in self.ready:
            if session.name == name:
                found.append(session.remote)
                if len(found) == limit:
                    break
        return found

    def remotes_by_name(self, names: Container[str]) -> dict[str, str]:
        """Return one address for each of `names` that has a session, in a single scan."""
        return {session.name: session.remote for session in self.ready if session.name in names}

    def end(self, session: ClientSession, last: bytes) -> None:
        """Close a session from this side: send its pending responses, then `last`, then EOF."""
        if session.out.data() and not (self._output.mute or session.withdrawn):
            self._output.replace_stale_grants(session)
            self._shell.write(session, session.out.data())
            if not session.unreachable:
                session.out.clear()
        # Anything left in `out` was never sent, so the lock manager releases the grants in it.
        self.forget(session, by_timeout=False)
        self.finish(session, last)

    def forget(self, session: ClientSession, *, by_timeout: bool) -> None:
        """Tell the lock manager that a session has ended, and drop its pending responses."""
        if session.ended:
            return
        session.ended = True
        if session.handshake is None and self.term_manager is not None:
            self.term_manager.session_ended(session, self._shell.elapsed_ns(), by_timeout=by_timeout)
        session.out.clear()

    def finish(self, session: ClientSession, last: bytes) -> None:
        """Send `last` and EOF without telling the lock manager."""
        session.ended = True
        self._shell.finish(session, last)

    def close_all(self, reason: str) -> None:
        """Close every session with an error, because the process is stopping."""
        last = frames.encode_error(reason)
        for session in (*self.ready, *self.opening):
            if not session.ended:
                self._output.replace_stale_grants(session)
                pending = b"" if self._output.mute or session.withdrawn else session.out.data()
                session.out.clear()
                self.finish(session, pending + last)
