"""The calls that the asyncio shell makes on a node. `ticketing.server.node.shell.Shell` is the other direction.

`ticketing.server.node.node.Node` implements them. Server tests use a scripted node instead.
"""

from collections.abc import Callable
from typing import Protocol

from ticketing.protocol.reports.models import NodeStatus
from ticketing.server.node.events import EventLog
from ticketing.server.node.management.commands import Commands
from ticketing.server.node.management.controls import ControlCommands
from ticketing.server.node.management.history import HistoryQueries
from ticketing.server.node.management.history_peers import HistoryPeers
from ticketing.server.node.management.queries import Queries
from ticketing.server.node.management.revocations import Revocations
from ticketing.server.node.session import ClientSession
from ticketing.server.node.settings import NodeSettings
from ticketing.server.node.shell import Link


class NodeApi(Protocol):
    """One node. Invalid external input never makes these methods raise."""

    def start(self) -> None:
        """Resume, form a standalone domain, or start dialing the peers."""

    def flush(self) -> None:
        """End the iteration."""

    def next_deadline_ns(self) -> int:
        """Return the latest time for the next `tick`, on the elapsed clock."""

    def tick(self) -> None:
        """Run timers."""

    def session_opened(self, source: str, remote: str) -> ClientSession:
        """Start a session after any TLS handshake. The node writes the banner during this call."""

    def session_data(self, session: ClientSession, data: bytes) -> None:
        """Handle bytes from a client."""

    def session_rest(self, session: ClientSession, data: bytes) -> None:
        """Handle bytes that were read but not delivered before `session_ended`. Only releases and cancels count."""

    def session_overdue(self, session: ClientSession) -> None:
        """Close a session that did not authenticate in time."""

    def session_slow(self, session: ClientSession) -> None:
        """Close a session whose write buffer stayed full."""

    def session_ended(self, session: ClientSession, *, by_timeout: bool) -> None:
        """Handle a closed connection, once per session. Only `session_rest` may follow."""

    def link_up(self, link: Link) -> None:
        """Start the peer handshake, after any TLS handshake."""

    def link_data(self, link: Link, data: bytes) -> None:
        """Handle bytes from a peer."""

    def link_down(self, link: Link, *, refused: bool) -> None:
        """Handle a closed link or a failed dial. `refused` means that nothing listens at the address."""

    def link_writable(self, link: Link) -> None:
        """Continue after a full write buffer has drained."""

    def begin_stop(self, *, force: bool = False) -> None:
        """Stop gracefully, or at once with `force`. The node eventually calls `Shell.stop`."""

    def form(self, *, first: bool, first_token: int, discard: bool = False) -> str | None:
        """Request a new domain, or end a running quarantine with `first`. Return the reason for a refusal."""

    def reload(self, settings: NodeSettings) -> None:
        """Use new client tokens, peer secrets and nodes."""

    def admin_secret_removed(self, secret: str) -> bool:
        """Return whether an admin token of this node is revoked, or a peer's newer files lack it."""

    def is_revoked(self, secret: str) -> bool:
        """Return whether a client or admin secret is revoked for good."""

    def sessions_of(self, selects: Callable[[str, str], bool]) -> list[ClientSession]:
        """Return the sessions for whose secret and token name `selects` is true."""

    def take_removed_count(self) -> int:
        """Return how many sessions were closed for a removed secret since the previous call."""

    events: EventLog
    reports: Queries
    history: HistoryQueries
    history_peers: HistoryPeers
    operations: Commands
    controls: ControlCommands
    revocations: Revocations

    def clock_source(
        self, *, synchronised: bool, detail: str, lost: bool = False, error_ratio: float | None = None
    ) -> None:
        """Take an external time source's verdict on the wall clock."""

    def certificate_checked(self, ends_ms: int) -> None:
        """Take the Unix time at which this node's certificate chain expires, or 0 if it is invalid."""

    def status(self) -> NodeStatus:
        """Return the node's part of `GET /v1/status`."""
