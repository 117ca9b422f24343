"""The rights that client tokens give to sessions; see design/specification.md#token-rights."""

from collections.abc import Callable, Mapping

from ticketing.protocol import frames
from ticketing.protocol.rights import Rights
from ticketing.server.node.session import ClientSession
from ticketing.server.wire import ClientRequest

PREFIXES_LISTED_MAX = 8
"""So many of the longest prefixes fit into an explanation."""


class SessionAccess:
    """Gives each session the rights of its client token.

    A *token* has a *name*, which is empty for the unnamed token, and rights. It has one or more *secrets*: two
    during a rotation. A *spelling* is a text that a handshake recognizes as a secret, such as its untrimmed form.

    Invariant: a session is served only while its secret is accepted, and it has that secret's latest rights.
    """

    def __init__(self) -> None:
        self.spellings: tuple[str, ...] = ()
        """What a handshake recognizes. If there is nothing, it recognizes the empty token."""
        self.denied: dict[str, int] = {}
        """The number of denied requests by token name."""
        self._secret_of_spelling: tuple[str, ...] = ()
        self._by_secret: Mapping[str, Rights] = {}
        self._removed = 0
        self._sessions: dict[tuple[str, str], dict[ClientSession, None]] = {}
        """The open sessions by secret and token name."""

    def load(
        self, spellings: Mapping[str, str], by_secret: Mapping[str, Rights]
    ) -> list[tuple[str, list[ClientSession]]]:
        """Change the tokens and update the open sessions. Return the sessions that must close, by their token's name.

        Their secret is gone, or their waiters may be outside the new scope or counted under the old name.

        Args:
            spellings: The secret for each text that a handshake recognizes.
            by_secret: The rights of each secret that may open a session.

        """
        self.spellings, self._secret_of_spelling = tuple(spellings), tuple(spellings.values()) or ("",)
        closing = []
        for (secret, name), sessions in self._sessions.items():
            if secret in by_secret:
                closing.append((by_secret[secret].name, _update(list(sessions), by_secret[secret])))
            elif secret in self._by_secret:
                closing.append((name, list(sessions)))
                self._removed += len(sessions)
                for session in sessions:
                    session.withdrawn = True
        self._by_secret = by_secret
        return closing

    def accepts(self, spelling: int) -> bool:
        """Return whether the secret at this index of `spellings` may open a session."""
        return self._secret_of_spelling[spelling] in self._by_secret

    def admit(self, session: ClientSession, spelling: int) -> None:
        """Register a session that authenticated with the secret at this index of `spellings`."""
        session.client_token = secret = self._secret_of_spelling[spelling]
        session.rights = self._by_secret[secret]
        self._sessions.setdefault((secret, session.rights.name), {})[session] = None

    def forget(self, session: ClientSession) -> None:
        """Remove a closed session that `admit` registered."""
        key = (session.client_token, session.rights.name)
        del self._sessions[key][session]
        if not self._sessions[key]:
            del self._sessions[key]

    def denial(self, session: ClientSession, request: ClientRequest) -> bytes:
        """Return the reply to a request with a key outside the session's scope, or nothing if it may proceed.

        The reply depends only on the session and the request, so it reveals nothing about the key.
        """
        op, ident, key = request.op, request.ident, request.key
        rights = session.rights
        if op == frames.W:
            session.reads_denied = True
            if not ident or all(map(rights.allows, request.keys)):  # Owner 0 is a clock sample.
                return b""
        elif op in frames.INTRODUCTIONS or rights.allows(key):
            return b""
        self.denied[rights.name] = self.denied.get(rights.name, 0) + 1
        if session.reads_explanations and op in (frames.W, frames.INSPECT):
            return _describe_scope(rights, ident, key) + frames.encode_denied(ident, key)
        if session.reads_denied or op == frames.INSPECT:
            return frames.encode_denied(ident, key)
        # An older client would drop the session on `D`, and with it all other open requests.
        if op == frames.ACQUIRE:
            return frames.encode_timeout(ident, key)  # The 0.3.0 client would retry `B`, possibly forever.
        if op == frames.Q:
            return frames.encode_busy(ident, key)
        return frames.encode_not_held(ident, key)

    def select(self, selects: Callable[[str, str], bool]) -> list[ClientSession]:
        """Return the sessions for whose secret and token name `selects` is true."""
        return [session for key, sessions in self._sessions.items() if selects(*key) for session in sessions]

    def take_removed_count(self) -> int:
        """Return how many sessions have lost their secret since the previous call."""
        count, self._removed = self._removed, 0
        return count

    @property
    def removed_sessions(self) -> int:
        """The number of sessions that have lost their secret, and wait for their turn to close."""
        return sum(len(each) for (secret, _), each in self._sessions.items() if secret not in self._by_secret)

    def sessions_by_name(self) -> dict[str, int]:
        """Return the number of open sessions by token name. Unnamed tokens count under the empty name."""
        counts: dict[str, int] = {}
        for (_, name), sessions in self._sessions.items():
            counts[name] = counts.get(name, 0) + len(sessions)
        return counts


def _describe_scope(rights: Rights, ident: int, key: bytes) -> bytes:
    listed = b" ".join(rights.prefixes[:PREFIXES_LISTED_MAX]).decode()
    scope = frames.Explanation(frames.Cause.OUT_OF_SCOPE, key, len(rights.prefixes), rights.name, listed)
    return frames.encode_explanation(ident, scope)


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
