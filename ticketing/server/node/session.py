"""A client session; see design/specification.md#sessions."""

from typing import Any

from ticketing.protocol.handshake import ServerHandshake
from ticketing.server.locks.manager.session import ManagerSession
from ticketing.server.wire import RequestDecoder


class ClientSession(ManagerSession):
    """A client connection from its banner until it closes. `handshake` is None once it has authenticated."""

    __slots__ = (
        "client_token",
        "closing",
        "decoder",
        "domain",
        "first_probed_ns",
        "handshake",
        "io",
        "learns_members",
        "legacy",
        "opened_ns",
        "probed_ns",
        "reads_denied",
        "remote",
        "unanswered_bytes",
        "unreachable",
        "was_denied",
        "withdrawn",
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
        self.learns_members = False
        """The client has sent `O`, so it gets each new list of members."""
        self.closing = b""
        """The final frame, if the session is queued for closing. Its requests are no longer served."""
        self.withdrawn = False
        """The session has lost its secret. It gets only its final frame, so that no grant reaches it."""
        self.decoder = RequestDecoder()
        self.opened_ns = now_ns
        self.heard_ns = now_ns
        self.written_ns = now_ns
        self.probed_ns = 0
        self.first_probed_ns = 0
        """The first liveness probe since the client was last heard from, if this is later than `heard_ns`."""
        self.unanswered_bytes = 0
        """The output since the client was last heard from."""
        self.legacy = False
        """The session has sent the legacy `A` frame; see docs/reference/clients.md."""
        self.unreachable = False
        """Set by the shell when a write sent nothing and no later one can. `session_ended` follows."""
        self.io: Any = None
        """Reserved for the shell's connection object."""
