"""A node's TLS contexts, and TLS over memory buffers.

The minimum version is TLS 1.2. Renegotiation and session tickets are off, so a write never needs a read. Peer
links use mutual TLS.
"""

import contextlib
import ssl
import time
from collections.abc import Callable
from pathlib import Path

from ticketing.common.certificates import NodeCertificate, load_ca, load_identity, subject_names
from ticketing.server.shell.settings import TlsFiles

_RECORD_BYTES_MAX = 16_384
_FIRST_READ_BYTES = 448
"""Each read allocates its full size. This holds most records, and is small enough for Python's fast allocator."""
_HANDSHAKE_RECORD = 0x16
_HEADER_BYTES = 5
"""A record header holds the content type, version and payload length."""

HANDSHAKE_BYTES_MAX = 64 * 1024
"""The input limit for one handshake. Ordinary certificate chains fit several times."""
CHUNK_BYTES = 4_096
"""Ciphertext is processed in chunks of this size, so that limits apply before a whole read is decrypted."""
OVERHEAD_BYTES_MAX = 32 * 1024
"""Ciphertext allowed per second beyond what its plaintext accounts for: two incomplete records.

This bounds key updates, which take 27 bytes, cost as much as 1 KiB of data, and have no rate limit in the
protocol (RFC 8446, 4.6.3).
"""
_RECORD_COST = 24
"""Ciphertext that one plaintext byte accounts for: a one-byte TLS 1.3 record."""


class TlsExcessError(ssl.SSLError):
    """The peer exceeded a limit on ciphertext that carries no data."""

    def __init__(self, text: str) -> None:
        super().__init__(1, text)


class TlsContexts:
    """The contexts for one set of files. A reload creates new ones; open connections keep the old ones."""

    __slots__ = ("certificate", "client", "peer_inbound", "peer_outbound")

    def __init__(self, files: TlsFiles) -> None:
        self.certificate = NodeCertificate(files.ca, files.certificate, files.key)
        self.client = server_context(files.certificate, files.key)
        """For the client and admin ports, where only the node presents a certificate."""
        self.peer_inbound = server_context(files.certificate, files.key)
        load_ca(self.peer_inbound, files.ca)
        self.peer_inbound.verify_mode = ssl.CERT_REQUIRED
        self.peer_outbound = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        """Verifies the certificate against the dialled host."""
        _harden(self.peer_outbound)
        load_ca(self.peer_outbound, files.ca)
        load_identity(self.peer_outbound, files.certificate, files.key)


def server_context(certificate: Path, key: Path) -> ssl.SSLContext:
    """Return a listener's context for these PEM files, or raise `TlsFilesError`."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    _harden(context)
    context.num_tickets = 0
    context.options |= ssl.OP_NO_TICKET
    load_identity(context, certificate, key)
    return context


def _harden(context: ssl.SSLContext) -> None:
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.options |= ssl.OP_NO_RENEGOTIATION | ssl.OP_NO_COMPRESSION


class PartialRecord:
    """Tracks the size of the current incomplete record, which OpenSSL buffers but does not report."""

    __slots__ = ("_head", "_left")

    def __init__(self) -> None:
        self._head = b""
        """The header bytes received so far."""
        self._left = 0
        """Payload bytes still expected, once the header is complete."""

    def follow(self, data: bytes | memoryview) -> None:
        """Account for the next ciphertext bytes."""
        at = 0
        while at < len(data):
            if len(self._head) < _HEADER_BYTES:
                part = bytes(data[at : at + _HEADER_BYTES - len(self._head)])
                self._head += part
                at += len(part)
                if len(self._head) < _HEADER_BYTES:
                    return
                self._left = int.from_bytes(self._head[3:])
            taken = min(self._left, len(data) - at)
            self._left -= taken
            at += taken
            if not self._left:
                self._head = b""

    def __len__(self) -> int:
        if len(self._head) < _HEADER_BYTES:
            return len(self._head)
        return _HEADER_BYTES + int.from_bytes(self._head[3:]) - self._left


class TlsStream:
    """One end of a TLS connection, without I/O. Methods raise `ssl.SSLError`.

    It bounds the size of the handshake and, afterwards, the rate of ciphertext that carries no data.
    """

    __slots__ = (
        "_clock",
        "_handshake_bytes",
        "_incoming",
        "_object",
        "_overhead_bytes",
        "_records",
        "_tail",
        "_window_start_s",
        "ended",
        "overhead_max",
        "unsent",
    )

    def __init__(
        self,
        context: ssl.SSLContext,
        *,
        dialled_host: str | None = None,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._incoming = ssl.MemoryBIO()
        self.unsent = ssl.MemoryBIO()
        """Ciphertext for the peer. Even `decrypt` can add some, such as an alert."""
        self._object = context.wrap_bio(
            self._incoming,
            self.unsent,
            server_side=dialled_host is None,
            server_hostname=dialled_host,
        )
        self._records: ssl.SSLObject = getattr(self._object, "_sslobj", self._object)
        """Reads and writes records. `SSLObject` would only forward these calls, at the cost of a Python call each."""
        self._clock = clock
        self.ended = False
        """The peer has sent its closing alert."""
        self.overhead_max = OVERHEAD_BYTES_MAX
        self._tail: PartialRecord | None = None
        self._handshake_bytes = 0
        self._overhead_bytes = 0
        self._window_start_s = 0.0

    def restrict(self, overhead_max: int) -> None:
        """Lower the overhead limit until the client authenticates, exempting one incomplete record.

        Call this before any input arrives.
        """
        self.overhead_max = overhead_max
        self._tail = PartialRecord()

    def lift_restriction(self) -> None:
        """Restore the normal overhead limit."""
        self.overhead_max = OVERHEAD_BYTES_MAX
        self._tail = None

    def advance(self, data: bytes | memoryview) -> bool:
        """Feed the handshake and return whether it is complete. Send `outgoing()` next, even after an error."""
        self._handshake_bytes += len(data)
        if self._handshake_bytes > HANDSHAKE_BYTES_MAX:
            raise TlsExcessError(f"handshake of more than {HANDSHAKE_BYTES_MAX} bytes")
        if self._tail is not None:
            self._tail.follow(data)
        self._incoming.write(data)
        try:
            self._object.do_handshake()
        except ssl.SSLWantReadError:
            return False
        return True

    def outgoing(self) -> bytes:
        """Take the ciphertext that is waiting to be sent."""
        return self.unsent.read()

    def encrypt(self, data: bytes) -> bytes:
        """Return the ciphertext of `data`."""
        if data:
            self._records.write(data)
        return self.unsent.read()

    def decrypt(self, data: bytes | memoryview) -> bytes:
        """Take up to `CHUNK_BYTES` bytes, and return the plaintext of the records that they complete."""
        incoming = self._incoming
        incoming.write(data)
        plaintext = b""
        try:
            plaintext = chunk = self._records.read(_FIRST_READ_BYTES)
            # Stop before a read that would find nothing, because its exception costs more than a record.
            while chunk and (incoming.pending or len(chunk) == _FIRST_READ_BYTES):
                chunk = self._records.read(_RECORD_BYTES_MAX)
                plaintext += chunk
            self.ended = not chunk
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLZeroReturnError:
            self.ended = True
        excess = len(data) - _RECORD_COST * len(plaintext)
        if excess > 0 or self._overhead_bytes or self._tail is not None:
            self._limit_overhead(data, excess)
        return plaintext

    def _limit_overhead(self, data: bytes | memoryview, excess: int) -> None:
        now_s = self._clock()
        if now_s - self._window_start_s >= 1:
            self._window_start_s, self._overhead_bytes = now_s, 0
        overhead_bytes = self._overhead_bytes = max(0, self._overhead_bytes + excess)
        if self._tail is not None:
            self._tail.follow(data)
            overhead_bytes -= len(self._tail)
        if overhead_bytes > self.overhead_max:
            raise TlsExcessError(f"more than {self.overhead_max} bytes of TLS overhead in one second")

    def close_notify(self) -> bytes:
        """Return the ciphertext of the closing alert."""
        with contextlib.suppress(ssl.SSLError):  # Do not wait for the peer's alert.
            self._object.unwrap()
        return self.unsent.read()

    def certified_hosts(self) -> tuple[str, ...]:
        """Return the DNS names and IP addresses in the peer's certificate, after the handshake."""
        return subject_names(self._object.getpeercert() or {})


def first_record_complete(data: bytes | bytearray) -> bool:
    """Return whether the first record is complete, or the input is not TLS at all."""
    if not data or data[0] != _HANDSHAKE_RECORD:
        return bool(data)
    return len(data) >= 5 and len(data) >= 5 + int.from_bytes(data[3:5])


def describe_not_tls(data: bytes | bytearray) -> str | None:
    """Describe non-TLS input for the log. Return None for TLS."""
    if not data or data[0] == _HANDSHAKE_RECORD:
        return None
    start = bytes(data[:8])
    if start.startswith(
        (b"GET ", b"POST ", b"PUT ", b"HEAD ", b"OPTIONS ", b"DELETE ", b"CONNECT ", b"PRI ")
    ):
        return "looks like HTTP without TLS"
    if start.startswith(b"SSH-"):
        return "looks like SSH"
    if b"TKTPEER" in bytes(data[:32]):
        return "looks like a peer without TLS"
    return "does not look like TLS"
