"""A client session and the rights that its token gives it; see docs/internals/specification.md#sessions."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from ticketing.inputs.values import token_spellings
from ticketing.locks.manager.session import ManagerSession
from ticketing.node.settings import NodeSettings
from ticketing.protocol import frames
from ticketing.protocol.decoder import Request, RequestDecoder
from ticketing.protocol.handshake import ServerHandshake
from ticketing.protocol.rights import FULL_RIGHTS, Rights


class ClientSession(ManagerSession):
    """A client connection from its banner until it closes. `handshake` is None once it has authenticated."""

    __slots__ = (
        "client_token",
        "closing",
        "decoder",
        "domain",
        "handshake",
        "heard_ns",
        "io",
        "legacy",
        "probed_ns",
        "reads_denied",
        "remote",
        "unreachable",
        "was_denied",
        "written_ns",
    )

    def __init__(self, source: str, remote: str, handshake: ServerHandshake, now_ns: int) -> None:
        super().__init__(source)
        self.remote = remote
        """The client's `host:port`, for logs and listings."""
        self.handshake: ServerHandshake | None = handshake
        self.domain: str | None = None
        """The domain that the banner announced."""
        self.client_token = ""
        """The trimmed client token with which the session authenticated."""
        self.reads_denied = False
        """The client is known to understand `D`, because it has sent `W`."""
        self.was_denied = False
        self.closing = b""
        """The final frame, if the session is queued for closing. Its requests are no longer served."""
        self.decoder = RequestDecoder()
        self.heard_ns = now_ns
        self.written_ns = now_ns
        self.probed_ns = 0
        self.legacy = False
        """The session has sent the legacy `A` frame; see docs/reference/clients.md."""
        self.unreachable = False
        """Set by the shell when a write sent nothing and no later one can. `session_ended` follows."""
        self.io: Any = None
        """Reserved for the shell's connection object."""


class SessionAccess:
    """Gives each session the rights of its client token. Tokens are identified by their trimmed text."""

    def __init__(self) -> None:
        self.spellings: tuple[str, ...] = ()
        """What a handshake accepts. If there is nothing, it accepts the empty token."""
        self.denied: dict[str, int] = {}
        """The number of denied requests by token name."""
        self._token_of_spelling: tuple[str, ...] = ()
        self._rights: dict[str, Rights] = {}
        self._sessions: dict[str, dict[ClientSession, None]] = {}

    def load(self, settings: NodeSettings) -> list[ClientSession]:
        """Accept the tokens in `settings` and update open sessions. Return the sessions that must close instead.

        Their waiters may be outside the new scope, or counted under the old name.
        """
        tokens: dict[str, str] = {}
        loaded: dict[str, Rights] = {}
        # Named tokens come last, so a token in both lists keeps its limits.
        for text, rights in (
            *((full, FULL_RIGHTS) for full in settings.client_tokens),
            *settings.named_tokens,
        ):
            forms = token_spellings(text)
            tokens.update(dict.fromkeys(forms, forms[0]))
            loaded[forms[0]] = rights
        self.spellings, self._token_of_spelling = tuple(tokens), tuple(tokens.values()) or ("",)
        before, self._rights = self._rights, loaded or {"": FULL_RIGHTS}
        outdated: list[ClientSession] = []
        for token, rights in self._rights.items():
            if token in self._sessions and rights != before.get(token):
                outdated += _update(list(self._sessions[token]), rights)
        return outdated

    def admit(self, session: ClientSession, spelling: int) -> None:
        """Register a session that authenticated with the token at this index of `spellings`."""
        session.client_token = token = self._token_of_spelling[spelling]
        session.rights = self._rights[token]
        self._sessions.setdefault(token, {})[session] = None

    def forget(self, session: ClientSession) -> None:
        """Remove a closed session that `admit` registered."""
        sessions = self._sessions[session.client_token]
        del sessions[session]
        if not sessions:
            del self._sessions[session.client_token]

    def denial(self, session: ClientSession, request: Request) -> bytes:
        """Return the reply to a request with a key outside the session's scope, or nothing if it may proceed.

        The reply depends only on the session and the request, so it reveals nothing about the key.
        """
        op, _wait, _lease, ident, key = request
        rights = session.rights
        if op == frames.W:
            session.reads_denied = True
            keys = frames.split_w(key)[0]
            if not ident or all(map(rights.allows, keys)):  # Owner 0 is a clock sample.
                return b""
            key = keys[0]
        elif op == frames.HELLO or rights.allows(key):
            return b""
        self.denied[rights.name] = self.denied.get(rights.name, 0) + 1
        if session.reads_denied:
            return frames.encode_denied(ident, key)
        # An older client would drop the session on `D`, and with it all other open requests.
        if op == frames.ACQUIRE:
            return frames.encode_timeout(ident, key)  # The 0.3.0 client would retry `B`, possibly forever.
        if op == frames.Q:
            return frames.encode_busy(ident, key)
        return frames.encode_not_held(ident, key)

    def of_removed(self, selects: Callable[[str], bool]) -> list[ClientSession]:
        """Return the sessions of those tokens that are no longer accepted and for which `selects` is true."""
        removed = [token for token in self._sessions if token not in self._rights and selects(token)]
        return [session for token in removed for session in self._sessions[token]]

    @property
    def removed_sessions(self) -> int:
        """The number of open sessions whose token is no longer accepted."""
        return sum(len(sessions) for token, sessions in self._sessions.items() if token not in self._rights)

    def sessions_by_name(self) -> dict[str, int]:
        """Return the number of open sessions by token name. Unnamed tokens count under the empty name."""
        counts: dict[str, int] = {}
        for sessions in self._sessions.values():
            name = next(reversed(sessions)).rights.name
            counts[name] = counts.get(name, 0) + len(sessions)
        return counts


def _update(sessions: list[ClientSession], rights: Rights) -> list[ClientSession]:
    """Give `rights` to the sessions that keep their name and their whole scope, and return the others."""
    outdated = []
    compared: Rights | None = None
    compatible = False
    for session in sessions:
        if session.rights is not compared:  # Thousands of sessions share one object.
            compared = session.rights
            compatible = rights.name == compared.name and rights.covers(compared)
        if compatible:
            session.rights = rights
        else:
            outdated.append(session)
    return outdated
