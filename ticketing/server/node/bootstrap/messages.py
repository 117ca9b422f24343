"""Bootstrap messages (frame kind FORMING).

    proposer                each acceptor
    Propose        ->
                   <-       Promise or Decline
    Record         ->       (writes and syncs)
                   <-       Recorded
    Formed         ->

Every message identifies its proposal by the domain id, and may be repeated at any time.
In a recovery by a majority, an `Offer` from each node replaces the first round.
"""

from typing import Annotated

import msgspec

from ticketing.server.node.state.initial import U63, DomainId, InitialState
from ticketing.server.node.state_files import Cover, LeaseBound

REASON_MAX = 400
"""In characters."""


class Propose(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """Round one: ask whether a node is ready. Nothing is written."""

    domain_id: DomainId
    operator: bool
    """Whether an operator requested the domain, rather than a permit."""
    permit: Annotated[str, msgspec.Meta(max_length=64)]
    cluster: Annotated[str, msgspec.Meta(max_length=128)]
    delta_ns: U63


class ProposeRecovery(Propose, frozen=True, tag=8):
    """A proposal under `auto_recover`, which has neither an operator nor a permit."""


class ProposeDiscard(Propose, frozen=True, tag=10):
    """An operator's proposal that the nodes accept even if their domain has a leader."""


class Promise(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """The node is ready. The promise is valid for this proposer process, until their link closes."""

    domain_id: DomainId
    proposer: U63
    """The proposer's incarnation."""
    mark: U63
    """The sender's fencing token mark, or 0."""
    permit_fresh: bool
    """Whether the permit is fresh by the sender's wall clock."""


class PromiseWithBound(Promise, frozen=True, tag=7):
    """A promise with the sender's bound for its previous domain."""

    bound: LeaseBound


class PromiseToRecover(PromiseWithBound, frozen=True, tag=9):
    """The response to `ProposeRecovery`."""

    survivor: bool
    """Whether the sender still has the previous domain's state in memory."""
    electable: bool
    """Whether the running processes are a majority of the sender's voters."""


class Decline(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """The node is not ready, or no longer is."""

    domain_id: DomainId
    reason: Annotated[str, msgspec.Meta(max_length=REASON_MAX)]


class Record(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """Round two: all nodes have promised, so store this initial state."""

    state: InitialState


class Offer(msgspec.Struct, frozen=True, array_like=True, tag=11):
    """A promise to whichever node proposes a recovery by a majority. Helping a leader or recording ends it."""

    incarnation: U63
    cover: Cover | None
    mark: U63
    since_ns: int
    """When the promise began, on the sender's elapsed clock. This identifies it."""
    age_ns: U63
    """The time since then."""
    first_token: U63
    """That of the sender's domain, or 0 if it is no member."""
    electable: bool
    recording: bool
    """The sender has recorded a domain that has not formed yet, and its disk works."""
    obstacle: Annotated[str, msgspec.Meta(max_length=REASON_MAX)]
    """Why the sender cannot take part, or ""."""
    silent_ns: U63
    """How long the sender has helped no leader. It exceeds the age after a failed proposal."""


class RecordAsOffered(Record, frozen=True, tag=12):
    """Store this initial state, if the offer with this `since_ns` still holds."""

    since_ns: int


class Recorded(msgspec.Struct, frozen=True, array_like=True, tag=5):
    """The initial state is on the sender's disk."""

    domain_id: DomainId


class Formed(msgspec.Struct, frozen=True, array_like=True, tag=6):
    """All nodes have recorded the initial state, so the domain exists."""

    domain_id: DomainId


BootstrapMessage = (
    Propose
    | ProposeRecovery
    | ProposeDiscard
    | Promise
    | PromiseWithBound
    | PromiseToRecover
    | Decline
    | Record
    | Offer
    | RecordAsOffered
    | Recorded
    | Formed
)

encode_bootstrap = msgspec.msgpack.Encoder().encode
_decoder = msgspec.msgpack.Decoder(BootstrapMessage)


def decode_bootstrap(payload: bytes) -> BootstrapMessage:
    """Decode a FORMING payload. Raises `msgspec.DecodeError` if it is malformed."""
    return _decoder.decode(payload)
