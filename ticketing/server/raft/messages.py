"""Raft wire messages. The link identifies the sender and domain. Tags and field order are a released format.

`term` is always the sender's real term. A PreVote request omits its prospective term, `term + 1`, so that it cannot
be mistaken for a term that some member has reached.
"""

from collections.abc import Callable
from typing import Annotated

import msgspec

from ticketing.server.raft.types import ConfigurationChange

type Natural = Annotated[int, msgspec.Meta(ge=0)]


class WireEntry(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A log entry on the wire. Its index follows from its position after `AppendEntries.prev_index`."""

    term: Natural
    kind: Natural
    data: bytes
    age_us: Natural
    """Microseconds from the sender's timestamp of the entry to this transmission, rounded down."""


class PreVoteRequest(msgspec.Struct, frozen=True, array_like=True, tag=1, gc=False):
    """Asks whether the receiver would grant a vote in `term + 1`, without changing its state (thesis 9.6)."""

    term: Natural
    last_index: Natural
    last_term: Natural


class LogTail(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The entries of the sender's log that a pre-candidate lacks, and the one before them."""

    prev_index: Natural
    prev_term: Natural
    entries: list[WireEntry]


class PreVoteAnswer(msgspec.Struct, frozen=True, array_like=True, tag=2, gc=False):
    """The response to a PreVote for the term `prospective`."""

    term: Natural
    prospective: Natural
    granted: bool
    tail: LogTail | None = None
    """What the pre-candidate lacks, from a member that cannot win itself."""


class VoteRequest(msgspec.Struct, frozen=True, array_like=True, tag=3, gc=False):
    """Requests a vote in `term` (thesis 3.4)."""

    term: Natural
    last_index: Natural
    last_term: Natural
    transfer: bool
    """The leader requested this election, so the leader lease does not apply (thesis 4.2.3)."""


class VoteAnswer(msgspec.Struct, frozen=True, array_like=True, tag=4, gc=False):
    """The response to a vote request."""

    term: Natural
    granted: bool


class AppendEntries(msgspec.Struct, frozen=True, array_like=True, tag=5, gc=False):
    """Replication and heartbeat (thesis 3.5). With `prev_index` 0 and no entries, it matches every log."""

    term: Natural
    round: Natural
    """A counter within the leader's term. Responses echo it, which shows how recent they are."""
    prev_index: Natural
    prev_term: Natural
    commit: Natural
    entries: list[WireEntry]


class AppendReply(msgspec.Struct, frozen=True, array_like=True, tag=6, gc=False):
    """The sender's log equals the leader's through `match`. One reply covers all appends of an iteration."""

    term: Natural
    round: Natural
    match: Natural
    last_index: Natural


class AppendRefusal(msgspec.Struct, frozen=True, array_like=True, tag=7, gc=False):
    """The entry at `prev_index` is missing or has a different term.

    The hint is the last entry up to `prev_index` that could still match. The leader skips its entries of later
    terms, so repair takes at most one exchange per conflicting term (thesis 3.5).
    """

    term: Natural
    round: Natural
    prev_index: Natural
    last_index: Natural
    hint_index: Natural
    hint_term: Natural


class TimeoutNow(msgspec.Struct, frozen=True, array_like=True, tag=8, gc=False):
    """Tells the receiver to campaign at once, without a PreVote (thesis 3.10)."""

    term: Natural


class StaleTerm(msgspec.Struct, frozen=True, array_like=True, tag=9, gc=False):
    """Tells a deposed leader the current term."""

    term: Natural


type Message = (
    PreVoteRequest
    | PreVoteAnswer
    | VoteRequest
    | VoteAnswer
    | AppendEntries
    | AppendReply
    | AppendRefusal
    | TimeoutNow
    | StaleTerm
)

_encoder = msgspec.msgpack.Encoder()
_change_decoder = msgspec.msgpack.Decoder(ConfigurationChange)

decode: Callable[[bytes | bytearray | memoryview], Message] = msgspec.msgpack.Decoder(Message).decode
"""Raises `msgspec.DecodeError` for an invalid message."""


def encode(message: Message) -> bytes:
    """Encode a message."""
    return encode_extended(message, 3) if type(message) is PreVoteAnswer else _encoder.encode(message)


def encode_extended(message: msgspec.Struct, required: int) -> bytes:
    """Encode a tagged message. While the fields after the first `required` ones are empty, it leaves them out."""
    values = msgspec.structs.astuple(message)
    if any(values[required:]):
        return _encoder.encode(message)
    return _encoder.encode((message.__struct_config__.tag, *values[:required]))  # An array omits no default.


def encode_change(change: ConfigurationChange) -> bytes:
    """Encode the data of a CONFIGURATION entry."""
    return _encoder.encode(change)


def decode_change(data: bytes) -> ConfigurationChange:
    """Decode the data of a CONFIGURATION entry. Raises `msgspec.DecodeError` if it is invalid."""
    return _change_decoder.decode(data)
