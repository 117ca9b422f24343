"""A domain's initial state: its id, first fencing token and initial voters."""

from __future__ import annotations

from collections.abc import Callable
from typing import Annotated, NamedTuple

import msgspec

from ticketing.node.settings import NodeSettings

TOKENS_PER_S = 1 << 20
"""First tokens are Unix seconds times this."""

EARLIER_DISTANCE = 1 << 40
"""The step above an earlier domain's first token if its last one is unknown: about 12 days of `TOKENS_PER_S`."""

REPORTED_DISTANCE = 1 << 32
"""The step above the tokens that all earlier members report: 68 minutes of `TOKENS_PER_S`.

A leader rewrites its report at least every 254 s while it grants. See docs/internals/recovery.md#fencing-tokens.
"""

FIRST_TOKEN_MAX = 1 << 61
"""Fencing tokens stay below 2^62, so this leaves enough for any domain."""

QUARANTINE_S = 250
"""The longest lease. A successor domain waits this long unless it can prove that less is enough."""

PERMIT_FRESH_MS = 3_600_000
"""A permit skips the quarantine only up to this age."""

DOMAIN_ID_BYTES = 8

U63 = Annotated[int, msgspec.Meta(ge=0)]
DomainId = Annotated[str, msgspec.Meta(pattern=r"^[0-9a-f]{16}\Z")]


class InitialMember(NamedTuple):
    """An initial voter and its `host:port` addresses."""

    place: str
    node_id: int
    incarnation: int
    client: str
    peer: str
    admin: str


class InitialState(msgspec.Struct, frozen=True, kw_only=True):
    """What all nodes agree on before a domain exists. The field names are part of the wire format."""

    domain_id: DomainId
    first_token: U63
    members: tuple[InitialMember, ...]
    """In configuration order, with node ids from 1. The first is the proposer."""
    delta_ns: U63
    """The domain's Δ, taken from the proposer."""
    quarantine_s: U63
    """0 or `QUARANTINE_S`. Older versions reject any other value."""
    permit: str
    """The permit that was used, or "" for an operator's request."""
    cluster: str
    """Digest of the shared configuration."""
    formed_wall_ms: U63
    """The proposer's wall clock, Unix milliseconds."""

    @property
    def domain(self) -> str:
        """The domain's display form: `<first token>.<id>`."""
        return f"{self.first_token}.{self.domain_id}"

    def member(self, name: str) -> InitialMember:
        """Return a node's initial voter. Raises `KeyError` for an unknown name."""
        for member in self.members:
            if member.place == name:
                return member
        raise KeyError(name)


def first_token(wall_ms: int, earlier: int, floor: int, reported: int = 0) -> int:
    """Return a cluster domain's first fencing token. See docs/internals/specification.md#fields.

    `earlier` is the highest first token that any node has recorded, or 0. `floor` is the operator's minimum.
    `reported` is the highest next token of all the previous domain's members, or 0 if any is unknown.
    """
    if reported:
        above_earlier = reported + REPORTED_DISTANCE
    else:
        above_earlier = earlier + EARLIER_DISTANCE if earlier else 0
    return max(wall_ms // 1000 * TOKENS_PER_S, above_earlier, floor)


def permit_is_fresh(made_ms: int, wall_ms: int) -> bool:
    """Return whether a permit may skip the quarantine. One dated far ahead came from a wrong clock."""
    return made_ms > 0 and abs(wall_ms - made_ms) <= PERMIT_FRESH_MS


def initial_members(settings: NodeSettings, incarnations: dict[str, int]) -> tuple[InitialMember, ...]:
    """Return the configured nodes in order, numbered from 1."""
    return tuple(
        InitialMember(spec.name, number, incarnations[spec.name], spec.client, spec.peer, spec.admin)
        for number, spec in enumerate(settings.places, 1)
    )


def new_domain_id(random_bytes: Callable[[int], bytes]) -> str:
    """Return 64 random bits as 16 hex digits."""
    drawn = random_bytes(DOMAIN_ID_BYTES)
    assert len(drawn) == DOMAIN_ID_BYTES, len(drawn)
    return drawn.hex()


def standalone_initial_state(
    settings: NodeSettings, incarnation: int, random_bytes: Callable[[int], bytes], wall_ms: int
) -> InitialState:
    """Return a standalone node's new domain. The caller must store it before serving.

    The first token also exceeds the recorded floor, so fencing tokens rise across quick restarts and after the wall
    clock was set back.
    """
    assert settings.standalone, settings.place
    assert len(settings.places) == 1, settings.places
    risen = max(wall_ms // 1000 * TOKENS_PER_S, settings.earlier_first_token + TOKENS_PER_S) + 1
    return InitialState(
        domain_id=new_domain_id(random_bytes),
        first_token=max(risen, settings.first_token_floor),
        members=initial_members(settings, {settings.place: incarnation}),
        delta_ns=settings.delta_ns,
        quarantine_s=QUARANTINE_S if settings.earlier_domain else 0,
        permit="",
        cluster=settings.cluster,
        formed_wall_ms=wall_ms,
    )
