"""Peer messages for joining, removal and stopping.

    JoinRequest  -> JoinResponse, or JoinAccepted once the learner is committed
    JoinApplied     from a new voter to the leader
    Removed         to a former member
    DialMe          to a peer that does not dial the sender
    StopRequest  -> StopResponse
    Moves           from the leader to every peer

Stop messages use frame kind LEAVE, `Moves` uses MOVES, and the rest MEMBERSHIP. Every message may be repeated. The link
identifies the sender and its domain.
"""

from enum import IntEnum, StrEnum
from typing import Annotated

import msgspec

from ticketing.protocol.fields import address_problem
from ticketing.server.node.state.initial import FIRST_TOKEN_MAX, DomainId
from ticketing.server.node.state.members import MemberRecord
from ticketing.server.raft.messages import encode_extended

TEXT_MAX = 256
LONG_TEXT_MAX = 512

U64 = Annotated[int, msgspec.Meta(ge=0)]
FirstToken = Annotated[int, msgspec.Meta(gt=0, le=FIRST_TOKEN_MAX)]
"""Bounded, because it is stored in `state/` and every later domain must exceed it."""
NodeName = Annotated[str, msgspec.Meta(min_length=1, max_length=64)]
Address = Annotated[str, msgspec.Meta(max_length=128)]
CommandId = Annotated[str, msgspec.Meta(max_length=64)]
Text = Annotated[str, msgspec.Meta(max_length=TEXT_MAX)]
LongText = Annotated[str, msgspec.Meta(max_length=LONG_TEXT_MAX)]


class JoinRequest(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """A process asks to become its node's voter. It repeats this until it is accepted."""

    place: NodeName
    incarnation: U64
    client: Address
    peer: Address
    admin: Address
    command_id: CommandId = ""
    """The operator command that lets it replace a live voter, if any."""
    who: Text = ""
    why: Text = ""
    """The reason, for the audit log."""

    def __post_init__(self) -> None:
        """Reject bad addresses here, before they reach the replicated state and clients."""
        for address in (self.client, self.peer, *filter(None, (self.admin,))):
            problem = address_problem(address)
            if problem is not None:
                raise ValueError(f"invalid address in a join request: {problem}")

    @property
    def operator(self) -> bool:
        """Whether an operator prepared this process."""
        return bool(self.command_id)

    def record(self, node_id: int) -> MemberRecord:
        """Return the member record for this process."""
        return MemberRecord(
            self.place, node_id, self.incarnation, self.client, self.peer, self.admin, self.command_id
        )


class JoinVerdict(StrEnum):
    """Why a join request was not accepted."""

    WAITING = "waiting"
    """The leader has queued the request. The text says what it waits for."""
    NOT_LEADING = "not_leading"
    """The sender is not the leader. Ask `leader`, if it is given."""
    DENIED = "denied"
    """The request cannot succeed. The text says why."""
    UNDONE = "undone"
    """An operator has undone this replacement, so the process should stop."""


class JoinResponse(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """The join request is not accepted, or not yet."""

    incarnation: U64
    """The requesting process."""
    verdict: JoinVerdict
    text: LongText
    leader: str = ""
    """The leader's node name, or ""."""
    leader_peer: Address = ""
    """The leader's peer address, or "". It may differ from the requester's configuration."""


class JoinAccepted(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """The process is now a learner with this node id."""

    incarnation: U64
    """The requesting process."""
    place: NodeName
    node_id: U64
    domain_id: DomainId
    first_token: FirstToken
    delta_ns: U64


class JoinApplied(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """The newest voter has applied the log, including its promotion, up to this index."""

    node_id: U64
    applied_index: U64


class Removed(msgspec.Struct, frozen=True, array_like=True, tag=5):
    """A committed configuration has removed this member, so its process must stop."""

    node_id: U64
    incarnation: U64
    why: LongText


class DialMe(msgspec.Struct, frozen=True, array_like=True, tag=6):
    """A member gives its address to a peer that does not dial it.

    The peer may have missed this node's move, and the sender may be the only electable member. Without the address,
    the peer's vote could never arrive.
    """

    place: NodeName
    incarnation: U64
    peer: Address

    def __post_init__(self) -> None:
        problem = address_problem(self.peer)
        if problem is not None:
            raise ValueError(f"invalid address in a dial request: {problem}")


class Moves(msgspec.Struct, frozen=True, array_like=True):
    """The replacements that operators have announced."""

    peers: Annotated[dict[NodeName, Address], msgspec.Meta(max_length=16)]
    """The new peer address of each node."""


class IfHalting(IntEnum):
    """What a leader does with a stop after which a majority would run, but could not grant locks."""

    APPROVE = 0
    """The operator has forced the stop."""
    DELAY = 1
    """A signal stops the process after its time limit in any case."""
    REFUSE = 2


class StopRequest(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """A voter asks for approval to stop."""

    node_id: U64
    incarnation: U64
    term: U64
    """The sender's Raft term."""
    if_halting: int = 0
    """An `IfHalting`. It is a plain number, so that a later version can add values."""


class StopResponse(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """The stop is approved if `refusal` is empty."""

    node_id: U64
    incarnation: U64
    term: U64
    """An approval is void in any other term, because another leader has not counted it."""
    refusal: LongText = ""


MembershipMessage = JoinRequest | JoinResponse | JoinAccepted | JoinApplied | Removed | DialMe
StopMessage = StopRequest | StopResponse

_encoder = msgspec.msgpack.Encoder()
_membership_decoder: msgspec.msgpack.Decoder[MembershipMessage] = msgspec.msgpack.Decoder(MembershipMessage)
_stop_decoder: msgspec.msgpack.Decoder[StopMessage] = msgspec.msgpack.Decoder(StopMessage)


def encode(message: MembershipMessage | StopMessage | Moves) -> bytes:
    """Encode a message."""
    return encode_extended(message, 3) if isinstance(message, StopRequest) else _encoder.encode(message)


def decode_membership(payload: bytes | memoryview) -> MembershipMessage:
    """Decode a MEMBERSHIP payload of any supported format. Raises `msgspec.DecodeError`."""
    return _membership_decoder.decode(payload)


def decode_stop(payload: bytes | memoryview) -> StopMessage:
    """Decode a LEAVE payload. Raises `msgspec.DecodeError`."""
    return _stop_decoder.decode(payload)


def decode_moves(payload: bytes | memoryview) -> Moves:
    """Decode a MOVES payload. Raises `msgspec.DecodeError`."""
    return msgspec.msgpack.decode(payload, type=Moves)
