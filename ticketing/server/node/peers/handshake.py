"""Mutual authentication of a peer link with the peer secret. See design/specification.md#cluster.

    dialler                            acceptor
    Hello    identity, nonce    ->
                                <-     Welcome  identity, nonce, Raft state, MAC
    Proof    Raft state, MAC    ->
                                <-     Verdict  refusal reason or none, MAC

Each MAC is an HMAC-SHA-256 over the sender's role and every byte exchanged so far. A message therefore cannot be
reflected (the role differs), replayed (the nonce differs) or altered. A dialler that refuses sends a Verdict
instead of its Proof. The Raft state is signed together with the other side's nonce, so it is newer than that nonce.

This protects only the opening of a link. Beyond loopback, mutual TLS protects the traffic.
"""

import hashlib
import hmac
from collections.abc import Callable, Sequence
from enum import StrEnum
from typing import Annotated, NamedTuple, Protocol

import msgspec

from ticketing.protocol.releases import OLDEST, WEIGHTS, is_too_old
from ticketing.server.node.peers.framing import (
    HANDSHAKE_BYTES_MAX,
    HEADER,
    PeerKind,
    describe_foreign,
    encode_frame,
    oversize,
)
from ticketing.server.node.peers.rollback_detection import Baseline, ReportedState
from ticketing.server.raft.types import Member

FORMAT = 2
"""The link format version. New fields may only be appended to a message."""

FORMAT_OLDEST = 2

NONCE_BYTES = 32

DIALLER = "dialler"
ACCEPTOR = "acceptor"

PURPOSES = ("peer", "snapshot")

_MAGIC = b"TKTPEER\x01"
"""Starts every handshake payload. The last byte is the version of the handshake itself."""
_MAC_BYTES = 32

U64 = Annotated[int, msgspec.Meta(ge=0)]
"""MessagePack enforces the upper bound."""

Text = Annotated[str, msgspec.Meta(max_length=64)]
DomainId = Annotated[str, msgspec.Meta(pattern=r"^(?:[0-9a-f]{16})?\Z")]
Nonce = Annotated[bytes, msgspec.Meta(min_length=NONCE_BYTES, max_length=NONCE_BYTES)]


class Refusal(StrEnum):
    """An authenticated reason for refusing a link. Newer versions may send other values."""

    OTHER_DOMAIN = "other_domain"
    OTHER_INCARNATION = "other_incarnation"
    REMOVED = "removed"
    ROLLED_BACK = "rolled_back"
    OWN_PROCESS = "own_process"
    """The process dialled itself."""
    OTHER_PLACE = "other_place"
    """A different node than the configured one answered at this address."""
    OTHER_CERTIFICATE = "other_certificate"
    """The dialler's certificate does not name a host of the node it claims to be."""
    CHANGED = "changed"
    """The sender's membership or cluster version changed during the handshake. Dialling again resolves this."""
    RETIRED = "retired"
    """The other end's installation was replaced or removed, so it must exit."""
    TOO_OLD = f"a node is older than {OLDEST}; upgrade every node to {OLDEST} first"
    """A sentence of at most 64 characters, because the refused node knows no such code and logs it as it is."""
    UNSUPPORTED = "a node's release lacks the cluster version; upgrade that node"
    """A sentence for the same reason."""
    OTHER_CLUSTER = "the nodes have different cluster IDs; check the addresses"


class LinkIdentity(msgspec.Struct, frozen=True, array_like=True):
    """The identity that a process claims. For a non-member, `node_id` is 0 and `domain` is empty."""

    place: Annotated[str, msgspec.Meta(min_length=1, max_length=64)]
    node_id: U64
    incarnation: U64
    domain: DomainId
    cluster: Annotated[str, msgspec.Meta(max_length=128)]
    """A digest of the configuration that all nodes share."""
    permit: Text
    version: Text
    generation: U64 = 0
    """The installation's generation."""
    list_generation: U64 = 0
    address: Annotated[str, msgspec.Meta(max_length=128)] = ""
    """The process's own peer address. It is used only in reports."""
    resumes: U64 = 0
    """Tells the processes of one member apart. See `rollback_detection.next_resumes`."""
    first_token: U64 = 0
    """That of the domain, which orders domains. Only a member that keeps covers states it."""
    cluster_version: U64 = 0
    """The version in force in the process. The default lets a node that is too old get its refusal."""
    supported_version: U64 = WEIGHTS
    """The highest cluster version that the process supports. A node of 2.0 does not state it."""
    cluster_id: Text = ""


class LinkPeer(msgspec.Struct, frozen=True, kw_only=True):
    """The authenticated process at the other end of a link."""

    facts: LinkIdentity
    purpose: str
    """`peer` or `snapshot`, chosen by the dialler."""
    format: int
    """The newest link format that both ends support."""
    reported_state: ReportedState

    @property
    def place(self) -> str:
        """The node name."""
        return self.facts.place

    @property
    def domain(self) -> str:
        """The peer's domain id, or an empty string for a non-member."""
        return self.facts.domain

    @property
    def member(self) -> Member:
        """The peer's Raft identity. A non-member has node id 0."""
        return Member(self.facts.node_id, self.facts.incarnation)


class LinkFailure(NamedTuple):
    """A failed handshake. `by_peer` marks an authenticated refusal from the other end."""

    reason: str
    """A `Refusal`, or `foreign`, `malformed`, `format`, `wrong_secret`."""
    text: str
    """For the log."""
    by_peer: bool = False
    peer: LinkPeer | None = None
    """The peer, if it had authenticated before the failure."""


class LinkHost(Protocol):
    """What the handshake needs from the node. Each value is read just before the message that carries it."""

    def facts(self) -> LinkIdentity:
        """Return this process's current identity."""
        ...

    def reported_state(self) -> ReportedState:
        """Return this process's current Raft state."""
        ...

    def baseline(self) -> Baseline:
        """Return the baseline for rollback detection. This is called just before the nonce is sent."""
        ...

    def check_peer(self, peer: LinkPeer, baseline: Baseline) -> str | None:
        """Return a `Refusal` for an authenticated peer, or None to accept it."""
        ...


class Hello(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """The dialler's first message, which is not yet authenticated."""

    format: U64
    format_oldest: U64
    purpose: Text
    to: Text
    """The expected node name, or empty to accept any node."""
    facts: LinkIdentity
    nonce: Nonce


class Welcome(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """The acceptor's signed reply."""

    format: U64
    facts: LinkIdentity
    nonce: Nonce
    reported_state: ReportedState
    retired: bool = False
    """The dialler will be refused as retired. It must authenticate first, even if it would refuse the link itself."""


class Proof(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """The dialler's signed reply."""

    reported_state: ReportedState


class Verdict(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """The sender's decision. An empty reason accepts the link."""

    reason: Text = ""


_Message = Hello | Welcome | Proof | Verdict
_decode = msgspec.msgpack.Decoder(_Message).decode


def _encode(message: _Message) -> bytes:
    """Encode a message without its unused optional fields."""
    if isinstance(message, Proof | Verdict):
        return msgspec.msgpack.encode(message)
    fields = [_used_fields(field) if field is message.facts else field for field in _used_fields(message)]
    return msgspec.msgpack.encode([message.__struct_config__.tag, *fields])


def _used_fields(struct: msgspec.Struct) -> list[object]:
    fields = list(msgspec.structs.astuple(struct))
    for default in reversed(struct.__struct_defaults__):
        if fields[-1] != default:
            break
        fields.pop()
    return fields


class PeerHandshake:
    """One end of a handshake. The caller owns the connection and the deadline.

    The dialler first sends `start()`. Both ends then send whatever `feed` returns until `outcome` is set. On a
    `LinkPeer`, `rest` holds the bytes that followed the handshake. On a `LinkFailure`, the caller closes the link.
    The first of `secrets` signs, and all of them are accepted.
    """

    def __init__(
        self,
        role: str,
        host: LinkHost,
        secrets: Sequence[bytes],
        nonce: bytes,
        *,
        purpose: str = "",
        to: str = "",
        uncertified: Callable[[str], str | None] | None = None,
        is_retired: Callable[[LinkIdentity], bool] = lambda _facts: False,
    ) -> None:
        """`uncertified` returns why the connection's certificate does not match a node name, or None if it does.

        Only an acceptor needs it, because TLS has already checked the host that a dialler dialled.
        `is_retired` precedes most other checks, because a retired host may fail them too and must learn to exit.
        """
        assert role in (DIALLER, ACCEPTOR), role
        assert (purpose in PURPOSES) == (role == DIALLER), (role, purpose)
        assert secrets, "a peer link needs a peer secret"
        assert all(secrets), "an empty peer secret"
        assert len(nonce) == NONCE_BYTES, len(nonce)
        self.outcome: LinkPeer | LinkFailure | None = None
        self.rest = b""
        self._role = role
        self._host = host
        self._secrets = tuple(secrets)
        self._nonce = nonce
        self._purpose = purpose
        self._to = to
        self._uncertified = uncertified
        self._is_retired = is_retired
        self._format = FORMAT
        self._facts: LinkIdentity | None = None
        self._baseline: Baseline = {}
        self._peer: LinkPeer | None = None
        self._hello: Hello | None = None
        self._checked = False
        self._transcript = hashlib.sha256()
        self._buffer = b""

    def start(self) -> bytes:
        """Return the dialler's first frame."""
        assert self._role == DIALLER
        assert self._facts is None, "started twice"
        self._facts = self._host.facts()
        self._baseline = self._host.baseline()
        hello = Hello(FORMAT, FORMAT_OLDEST, self._purpose, self._to, self._facts, self._nonce)
        return self._emit(_MAGIC + _encode(hello))

    def feed(self, data: bytes) -> bytes:
        """Process received bytes and return the bytes to send. Do not call this once `outcome` is set."""
        assert self.outcome is None, "the handshake is over"
        assert self._role == ACCEPTOR or self._facts is not None, "the dialler starts"
        self._buffer += data
        response = b""
        while (payload := self._payload()) is not None:
            response += self._on_message(payload)
        return response

    def _payload(self) -> bytes | None:
        """Take the next frame's payload. Return None if it is incomplete or invalid, or the handshake has ended."""
        if self.outcome is not None or len(self._buffer) < HEADER.size:
            return None
        length, kind = HEADER.unpack_from(self._buffer)
        if not 0 < length <= HANDSHAKE_BYTES_MAX or kind != PeerKind.HANDSHAKE:
            foreign = describe_foreign(self._buffer[:16])
            if foreign:
                self._fail("foreign", f"not a peer: {foreign}")
            elif kind != PeerKind.HANDSHAKE and 0 < length <= HANDSHAKE_BYTES_MAX:
                self._fail("malformed", f"a frame of kind {kind} arrived during the handshake")
            else:
                self._fail("malformed", oversize(length, HANDSHAKE_BYTES_MAX))
            return None
        end = HEADER.size + length - 1
        if len(self._buffer) < end:
            return None
        payload = self._buffer[HEADER.size : end]
        self._buffer = self._buffer[end:]
        return payload

    def _on_message(self, payload: bytes) -> bytes:
        """Handle one message and return the response."""
        if not payload.startswith(_MAGIC):
            return self._fail("foreign", "not a peer, or an unsupported handshake version")
        signed = self._role == DIALLER or self._hello is not None
        end = len(payload) - _MAC_BYTES if signed else len(payload)
        try:
            message = _decode(memoryview(payload)[len(_MAGIC) : max(end, len(_MAGIC))])
        except (msgspec.DecodeError, RecursionError) as error:
            return self._fail("malformed", f"cannot decode a handshake message: {error}")
        if not signed:
            return self._on_hello(message, payload)
        if not self._verify(payload[:end], payload[end:]):
            return self._fail("wrong_secret", "the other end does not know the peer secret")
        self._record(payload)
        if self._role == ACCEPTOR:
            return self._on_proof(message)
        if self._peer is None:
            return self._on_welcome(message)
        return self._on_verdict(message)

    def _on_hello(self, message: _Message, payload: bytes) -> bytes:
        if not isinstance(message, Hello) or message.purpose not in PURPOSES:
            return self._fail("malformed", "expected a Hello message")
        if message.format < FORMAT_OLDEST or message.format_oldest > FORMAT:
            return self._fail(
                "format",
                f"the peer supports link formats {message.format_oldest} to {message.format}, "
                f"this node {FORMAT_OLDEST} to {FORMAT}",
            )
        self._record(payload)
        self._hello = message
        self._format = min(FORMAT, message.format)
        self._facts = self._host.facts()
        self._baseline = self._host.baseline()
        state, retired = self._host.reported_state(), self._is_retired(message.facts)
        return self._sign(Welcome(self._format, self._facts, self._nonce, state, retired))

    def _on_welcome(self, message: _Message) -> bytes:
        if not isinstance(message, Welcome):
            return self._fail("malformed", "expected a Welcome message")
        if not FORMAT_OLDEST <= message.format <= FORMAT:
            return self._fail(
                "format", f"the peer chose link format {message.format}, this node supports {FORMAT}"
            )
        self._format = message.format
        self._peer = LinkPeer(
            facts=message.facts,
            purpose=self._purpose,
            format=self._format,
            reported_state=message.reported_state,
        )
        self._checked = not message.retired
        reason = self._check_peer(self._peer, self._to, message.facts.place) if self._checked else None
        if reason:
            return self._sign(Verdict(reason)) + self._refuse(reason)
        return self._sign(Proof(self._host.reported_state()))

    def _on_proof(self, message: _Message) -> bytes:
        hello = self._hello
        assert hello is not None
        if isinstance(message, Verdict) and message.reason:
            return self._refused(message.reason)
        if not isinstance(message, Proof):
            return self._fail("malformed", "expected a Proof message")
        self._peer = LinkPeer(
            facts=hello.facts,
            purpose=hello.purpose,
            format=self._format,
            reported_state=message.reported_state,
        )
        foreign = self._uncertified(hello.facts.place) if self._uncertified is not None else None
        if foreign is not None and not self._is_retired(hello.facts):
            response = self._sign(Verdict(Refusal.OTHER_CERTIFICATE))
            return response + self._fail(Refusal.OTHER_CERTIFICATE, foreign)
        reason = self._check_peer(self._peer, hello.to, self._own().place)
        response = self._sign(Verdict(reason or ""))
        if reason:
            return response + self._refuse(reason)
        self._accept(self._peer)
        return response

    def _on_verdict(self, message: _Message) -> bytes:
        assert self._peer is not None
        if not isinstance(message, Verdict):
            return self._fail("malformed", "expected a Verdict message")
        if message.reason:
            return self._refused(message.reason)
        if not self._checked:
            return self._fail(Refusal.CHANGED, "the peer's node list changed during the handshake")
        if self._host.facts() != self._own():
            return self._fail(Refusal.CHANGED, "this process's membership changed during the handshake")
        self._accept(self._peer)
        return b""

    def _check_peer(self, peer: LinkPeer, wanted: str, found: str) -> str | None:
        """Return this end's refusal, if any. `wanted` is the dialled node name and `found` the acceptor's."""
        own = self._own()
        if peer.facts.incarnation == own.incarnation:
            return Refusal.OWN_PROCESS
        if own.cluster_id and peer.facts.cluster_id not in ("", own.cluster_id):
            return (
                Refusal.OTHER_CLUSTER
            )  # This comes first, so that no stranger can retire or upgrade a node.
        if self._is_retired(peer.facts):
            return Refusal.RETIRED
        if is_too_old(peer.facts.version):
            return Refusal.TOO_OLD
        if wanted and wanted != found:
            return Refusal.OTHER_PLACE
        if (
            peer.facts.supported_version < own.cluster_version
            or own.supported_version < peer.facts.cluster_version
        ):
            return Refusal.UNSUPPORTED
        if own.cluster_version < peer.facts.cluster_version:
            return Refusal.CHANGED  # The host takes the peer's version when it learns of this refusal.
        if self._host.facts() != own:
            # The identity that we sent is out of date, and a link must start with a correct one.
            return Refusal.CHANGED
        return self._host.check_peer(peer, self._baseline)

    def _own(self) -> LinkIdentity:
        assert self._facts is not None
        return self._facts

    def _accept(self, peer: LinkPeer) -> None:
        self.outcome = peer
        self.rest = self._buffer
        self._buffer = b""

    def _fail(self, reason: str, text: str, *, by_peer: bool = False) -> bytes:
        self.outcome = LinkFailure(reason, text, by_peer, self._peer)
        self._buffer = b""
        return b""

    def _refuse(self, reason: str) -> bytes:
        return self._fail(reason, f"this node refused: {reason}")

    def _refused(self, reason: str) -> bytes:
        return self._fail(reason, f"the peer refused: {reason}", by_peer=True)

    # --- signatures

    def _record(self, payload: bytes) -> None:
        """Add a message to the transcript, with a length prefix so that different transcripts cannot collide."""
        self._transcript.update(len(payload).to_bytes(4, "big"))
        self._transcript.update(payload)

    def _emit(self, payload: bytes) -> bytes:
        self._record(payload)
        return encode_frame(PeerKind.HANDSHAKE, payload)

    def _sign(self, message: _Message) -> bytes:
        body = _MAGIC + _encode(message)
        return self._emit(body + self._mac(self._secrets[0], self._role, body))

    def _mac(self, secret: bytes, role: str, body: bytes) -> bytes:
        covered = b"ticketing peer link\0" + role.encode() + b"\0" + self._transcript.digest() + body
        return hmac.digest(secret, covered, "sha256")

    def _verify(self, body: bytes, mac: bytes) -> bool:
        role = ACCEPTOR if self._role == DIALLER else DIALLER
        found = False
        for secret in self._secrets:
            # Compare with every secret, so that timing does not reveal which one matched.
            found |= hmac.compare_digest(self._mac(secret, role, body), mac)
        return found
