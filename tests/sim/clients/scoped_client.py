"""A `lock()` client with a scoped token, which also tries to end other clients' calls."""

from tests.sim.clients.lock_client import KEYS, LockClient
from tests.sim.world import MS, Violation
from ticketing.protocol import frames
from ticketing.protocol.rights import Rights


class ScopedClient(LockClient):
    secret = "the secret of a team"
    rights = Rights("team", (*KEYS[:3], b"pool"), max_held=2, max_waiting=3)

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self._forbidden: set[int] = set()

    def interfere(self) -> None:
        """While `generating`, release or cancel recent sets that are only partly in scope."""
        world = self.world
        if not self.generating:
            return
        world.after(world.between(20 * MS, 400 * MS), self.interfere)
        session = self._sessions.get(self._leader)
        if session is None or not session.leads:
            return
        for call in self.history.calls[-10:]:
            inside = [key for key in call.keys if self.rights.allows(key)]
            if call.owner and not call.rights.name and 0 < len(inside) < len(call.keys):
                ident = call.token if call.token and world.chance(0.5) else call.owner
                if ident not in self._forbidden:
                    self._forbidden.add(ident)
                    encode = frames.encode_cancel if ident == call.owner else frames.encode_release
                    self.network.send(session.end, encode(ident, inside[0]))

    def _reply(self, session, opcode, token, owner, waited, key) -> None:
        if opcode == "R" and token in self._forbidden:
            raise Violation("a token stays in its scope", f"{self.name} ended {token:x} through {key!r}")
        super()._reply(session, opcode, token, owner, waited, key)
