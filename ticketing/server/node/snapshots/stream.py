"""The snapshot stream: its messages, sender and receiver.

A snapshot has its own connection and moves in slices, so it blocks neither the event loop nor heartbeats. Its header
carries the sender's elapsed clock, from which the receiver derives lease ages.
"""

import msgspec

from ticketing.common.units import RATE_PER_MILLE, SECOND
from ticketing.server.locks.table.restore import BadSnapshot, SnapshotLoader
from ticketing.server.locks.table.snapshot import SnapshotReader
from ticketing.server.locks.table.snapshot_header import SnapshotHeader
from ticketing.server.locks.table.table import LockTable
from ticketing.server.node.peers.framing import PeerKind, encode_frame
from ticketing.server.node.shell import Link, Shell
from ticketing.server.node.state.members import Members
from ticketing.server.node.state.replicated import DomainInfo, ReplicatedState
from ticketing.server.raft.types import BLANK, Base, Member

FORMAT = 1
SLICE_RECORDS = 500
"""Locks per slice: about 50 KiB and well under a millisecond of work."""
SLICES_PER_STEP = 4
BUFFERED_MAX = 512 * 1024
"""The sender pauses while the link has more unsent bytes than this."""
STALLED_NS = 10 * SECOND
"""The sender abandons a stream that makes no progress for this long."""
INSTALL_TIMEOUT_NS = 60 * SECOND
"""How long the receiver may take after the last slice, because it builds a large table in steps."""
SILENT_NS = 3 * SECOND
"""A snapshot to a member that has been silent for this long yields to another member's."""


class Begin(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """Opens the stream."""

    format: int
    domain: DomainInfo
    base: Base
    members: bytes
    sender_clock_ns: int
    quarantine_stamp_ns: int
    table: SnapshotHeader


class Slice(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """A batch of locks from `SnapshotReader.next_slice`."""

    records: bytes


class End(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """All slices were sent."""


class Installed(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """The receiver has installed the state at `index`. It sends this on its normal peer link."""

    index: int


SnapshotMessage = Begin | Slice | End | Installed

_encoder = msgspec.msgpack.Encoder()
_decoder: msgspec.msgpack.Decoder[SnapshotMessage] = msgspec.msgpack.Decoder(SnapshotMessage)


def encode(message: SnapshotMessage) -> bytes:
    """Return the payload of a SNAPSHOT frame."""
    return _encoder.encode(message)


def decode(payload: bytes) -> SnapshotMessage:
    """Decode a SNAPSHOT payload. Raises `msgspec.DecodeError` if it is malformed."""
    return _decoder.decode(payload)


def begin(state: ReplicatedState, base: Base, members: bytes, reader: SnapshotReader, now_ns: int) -> Begin:
    """Return the header of the snapshot that `reader` reads."""
    return Begin(FORMAT, state.domain, base, members, now_ns, state.quarantine_stamp_ns, reader.header())


class SnapshotSender:
    """Streams the state, as it was at construction, to one member."""

    def __init__(
        self, shell: Shell, member: Member, state: ReplicatedState, base: Base, bytes_per_s: int
    ) -> None:
        self.member = member
        self.base = base
        self.link: Link | None = None
        self.sent_records = 0
        self.total_records = len(state.table.held)
        self.all_sent = False
        self._shell = shell
        self._state = state
        self._members = state.members.encode()
        self._reader = state.table.begin_snapshot()
        self._bytes_per_s = bytes_per_s
        self._allowance = 0
        now_ns = shell.elapsed_ns()
        self._allowed_ns = now_ns
        self.moved_ns = now_ns

    def connected(self, link: Link) -> None:
        """Send the header on the established link."""
        self.link = link
        self._send(begin(self._state, self.base, self._members, self._reader, self._shell.elapsed_ns()))

    def step(self, now_ns: int) -> bool:
        """Send as much as the rate limit and the link allow. Return whether more remains."""
        link = self.link
        if link is None or self.all_sent:
            return False
        burst = self._bytes_per_s // 20
        gained = (now_ns - self._allowed_ns) * self._bytes_per_s // SECOND
        self._allowance = min(self._allowance + gained, burst)
        self._allowed_ns = now_ns
        for _ in range(SLICES_PER_STEP):
            if self._allowance <= 0 or self._shell.buffered(link) > BUFFERED_MAX:
                return True
            records = self._reader.next_slice(SLICE_RECORDS)
            self.moved_ns = now_ns
            if not records:
                self._send(End())
                self.all_sent = True
                return False
            self._send(Slice(records))
            self.sent_records = min(self.sent_records + SLICE_RECORDS, self.total_records)
        return True

    def _send(self, message: SnapshotMessage) -> None:
        assert self.link is not None
        payload = encode(message)
        self._allowance -= len(payload)
        self._shell.send(self.link, encode_frame(PeerKind.SNAPSHOT, payload))

    def stalled(self, now_ns: int) -> bool:
        """Return whether the transfer has made no progress for too long."""
        return now_ns - self.moved_ns > (INSTALL_TIMEOUT_NS if self.all_sent else STALLED_NS)

    def close(self) -> None:
        """Release the table reader. The caller closes the link."""
        self._reader.close()
        self.link = None


class SnapshotReceiver:
    """Receives one snapshot. Raises `BadSnapshot` for an invalid stream or one from another domain."""

    def __init__(self, domain_id: str) -> None:
        self.base = BLANK
        self._domain_id = domain_id
        self._members = Members()
        self._begin: Begin | None = None
        self._loader: SnapshotLoader | None = None
        self._ended = False
        self._quarantine_stamp_ns = 0

    def receive(self, message: SnapshotMessage, now_ns: int) -> None:
        """Handle the next message, which was read at `now_ns`."""
        if isinstance(message, Begin):
            if self._begin is not None or message.format != FORMAT:
                raise BadSnapshot(f"repeated header, or format {message.format} instead of {FORMAT}")
            if message.domain.domain_id != self._domain_id:
                raise BadSnapshot(f"it belongs to domain {message.domain.label}")
            self._members = Members.decode(message.members)
            self._begin = message
            self.base = message.base
            self._loader = SnapshotLoader(message.table, now_ns, message.sender_clock_ns)
            age_ns = max(0, message.sender_clock_ns - message.quarantine_stamp_ns)
            self._quarantine_stamp_ns = now_ns - age_ns * RATE_PER_MILLE // 1000
        elif self._loader is None or self._ended:
            raise BadSnapshot("a slice outside a snapshot")
        elif isinstance(message, Slice):
            self._loader.feed(message.records)
        else:
            self._ended = True

    def step(self) -> ReplicatedState | None:
        """Build one slice of the table after the stream has ended. Return the state once it is complete."""
        if not self._ended:
            return None
        assert self._loader is not None
        assert self._begin is not None
        table: LockTable | None = self._loader.finish_slice()
        if table is None:
            return None
        begin = self._begin
        return ReplicatedState(begin.domain, table, self._members, begin.base, self._quarantine_stamp_ns)

    def abandon(self) -> LockTable | None:
        """Return the partial table of a broken stream, for the caller to free."""
        return None if self._loader is None else self._loader.abandon()

    @property
    def finishing(self) -> bool:
        """Whether the stream has ended, so that `step` has work."""
        return self._ended
