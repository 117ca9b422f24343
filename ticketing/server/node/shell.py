"""The interface through which a node does I/O. `ticketing.server` and the simulator each implement it.

The shell calls `Node` directly. All calls between two flushes form one *iteration*. The first of them triggers
`request_flush`. No shell method blocks.
"""

from collections.abc import Callable, Iterator
from typing import Any, Protocol

from ticketing.common.native import mypyc_attr
from ticketing.server.node.session import ClientSession
from ticketing.server.node.state_files import LeaseBound


@mypyc_attr(allow_interpreted_subclasses=True)
class Link:
    """One end of a peer connection.

    The shell creates links and may subclass this class; the node sets the fields.
    """

    __slots__ = ("address", "inbound", "logic", "purpose")

    def __init__(self, address: str, *, inbound: bool, purpose: str) -> None:
        self.address = address
        """The dialed `host:port`, or the remote end of an inbound link."""
        self.inbound = inbound
        self.purpose = purpose
        """`peer` or `snapshot`. Snapshots have their own link so that they cannot delay heartbeats."""
        self.logic: Any = None
        """The node's own state for this link."""

    def certifies(self, address: str) -> bool:  # noqa: ARG002
        """Return whether the peer's certificate is valid for this `host:port`. Without TLS, return True."""
        return True


class Shell(Protocol):
    """Clocks, randomness, connections, disk and process control."""

    def elapsed_ns(self) -> int:
        """Read the elapsed clock, which never goes back. See `ticketing.common.clock`."""

    def wall_ns(self) -> int:
        """Read the wall clock, in Unix nanoseconds."""

    def random_bytes(self, count: int) -> bytes:
        """Return bytes from the system's random source."""

    def request_flush(self) -> None:
        """Call `Node.flush` once, after delivering all input that has already arrived."""

    # --- client sessions

    def write(self, session: ClientSession, data: bytes) -> None:
        """Write whole frames to a client. A closed transport discards them."""

    def finish(self, session: ClientSession, last: bytes) -> None:
        """Write `last`, half-close, discard input until EOF or for 1 s, and close."""

    def refuse(self, session: ClientSession, last: bytes) -> None:
        """Like `finish`, but 1 s later, for a wrong client token. At most 64 such sessions wait."""

    def admitted(self, session: ClientSession) -> None:
        """Remove an authenticated session from the pool of unauthenticated connections."""

    # --- peer links

    def dial(self, address: str, purpose: str) -> Link:
        """Start connecting. `Node.link_up` or `Node.link_down` follows, but never during this call."""

    def send(self, link: Link, frame: bytes) -> None:
        """Queue one length-prefixed frame on an established link."""

    def buffered(self, link: Link) -> int:
        """Return the number of queued bytes that the kernel has not accepted."""

    def hang_up(self, link: Link) -> None:
        """Close a link without calling `Node.link_down`."""

    # --- disk and process

    def store(self, name: str, content: bytes, done: Callable[[], None]) -> None:
        """Durably replace a file in `state/`, then call `done`.

        All writes happen in the order of the calls. A failed one is repeated until it succeeds.
        """

    def store_lease_bound(self, bound: LeaseBound, done: Callable[[], None], *, final: bool = False) -> None:
        """Like `store`, for the lease bound.

        A `final` bound counts from this call, and any other from the exit of this process.
        """

    def disk_fault(self) -> str:
        """Return why a write fails or hangs, or why a new file would not fit, or "". The text names the path."""

    def remove(self, name: str) -> None:
        """Durably delete a file in `state/`, if it exists."""

    def save_at_exit(self, parts: Callable[[], Iterator[bytes] | None], until_ms: int) -> None:
        """After `stop`, the last message and all other writes, call `parts` and durably save what it yields, if any.

        The state expires at the Unix time `until_ms`. The shell of the next process must void it before that process
        sends anything. A failure has the same effect as a crash.
        """

    def stop(self, status: int, reason: str) -> None:
        """Exit with this status after passing pending output to the kernel."""

    def log(self, level: str, event: str, **fields: object) -> None:
        """Log at level `debug`, `info`, `warning`, `error` or `audit`. The shell applies rate limits.

        `event` is a stable value of the JSON log. The text log needs a sentence: pass it as `message`, or add a
        template to `server/shell/log_text.py`. An audit line passes an `AuditAction` as `action` instead.
        """
