"""What two nodes say to copy a history. A message gains fields only at its end."""

from typing import NamedTuple

import msgspec

from ticketing.server.history.copied_events import CopiedEvent, EventCursor, Whole

Periods = list[tuple[Whole, Whole]]


class CopiedBlock(NamedTuple):
    """A block as the source stores it."""

    summary: list[Whole]
    parts: list[bytes]
    key_sums: dict[Whole, bytes]


class Survey(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """Asks for an `Offer`."""

    domain: str
    applied_index: Whole
    """The asking node has applied the log up to here. Each of its gaps had closed by then."""
    events_after: EventCursor


class Offer(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """What the source's history has, and some of its events."""

    since_ms: Whole
    """0 if the source has recorded nothing."""
    missing: Periods
    reached_ms: Whole | None
    """The history has every change up to this time. None if it has all that the asking node had applied."""
    events: list[CopiedEvent]
    events_after: EventCursor
    more_events: bool


class Fetch(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """Asks for a `Page` of the grants that were held in a period."""

    rare: bool
    """The first pass copies expiries, revocations and releases by others. The second pass copies the rest."""
    rare_from_ms: Whole
    from_ms: Whole
    to_ms: Whole
    below_span: Whole


class Page(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """The blocks of some whole spans, from the newest span downwards."""

    blocks: list[CopiedBlock]
    below_span: Whole
    """Where the next page begins. It is 0 at the end of a pass."""
    missing: Periods
    rest_ms: Whole
    """No block that is still to come has a later time."""
    rest_bytes: Whole


class Refusal(msgspec.Struct, frozen=True, array_like=True, tag=5):
    """The source cannot answer."""

    reason: str
    """Empty if its history is turned off."""


type Request = Survey | Fetch
type Response = Offer | Page | Refusal


class Ask(msgspec.Struct, frozen=True, array_like=True, tag=6):
    """The frame that begins an exchange."""

    id: int
    request: Survey | Fetch


class More(msgspec.Struct, frozen=True, array_like=True, tag=7):
    """The frame that asks for the next `Part`."""

    id: int


class Part(msgspec.Struct, frozen=True, array_like=True, tag=8):
    """A frame with the next bytes of an encoded response."""

    id: int
    data: bytes
    last: bool


encode = msgspec.msgpack.Encoder().encode
decode_frame = msgspec.msgpack.Decoder(Ask | More | Part).decode
decode_response = msgspec.msgpack.Decoder(Offer | Page | Refusal).decode
