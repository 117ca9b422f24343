"""Peer messages for clock comparison. All times are nanoseconds."""

from typing import Annotated

import msgspec

from ticketing.server.raft.messages import encode_extended


class FaultReport(msgspec.Struct, frozen=True, array_like=True):
    """What has been wrong at the sender for some seconds. Peers are given by node name."""

    unreached: tuple[str, ...] = ()
    """They have answered no probe."""
    clocks_apart: tuple[str, ...] = ()
    """They answer, but would not count for the sender's clock gate."""
    time_source_fails: bool = False


class ClockProbe(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """Requests a peer's clock readings, about once a second."""

    sent_ns: int
    """The sender's elapsed time just before sending. The reply echoes it as an id."""
    inside: bool | None = None
    """Whether the sender's clock gate is open, or None if it does not know yet."""
    faults: FaultReport | None = None
    response_ms: Annotated[dict[int, float], msgspec.Meta(max_length=32)] = {}
    """Only to the leader: how long each peer takes to answer the sender, by incarnation."""


class ClockReply(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """The peer's clock readings after it read the probe and before it sent this reply."""

    sent_ns: int
    received_ns: int
    """Elapsed clock after the probe's bytes were read."""
    received_wall_ns: int
    replied_ns: int
    """Elapsed clock just before the reply is written."""
    replied_wall_ns: int
    synchronised: bool = False
    """The sender's chrony check approves of its wall clock."""


ClockMessage = ClockProbe | ClockReply

_decoder: msgspec.msgpack.Decoder[ClockMessage] = msgspec.msgpack.Decoder(ClockMessage)


def encode(message: ClockMessage) -> bytes:
    """Return the payload of a clock frame."""
    return encode_extended(message, 5 if isinstance(message, ClockReply) else 2)


def decode(payload: bytes | memoryview) -> ClockMessage:
    """Decode the payload of a clock frame. Raises `msgspec.DecodeError` if it is invalid."""
    return _decoder.decode(payload)
