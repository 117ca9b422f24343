"""A domain's initial state: its id, first fencing token and initial voters."""

from collections.abc import Callable
from typing import Annotated, NamedTuple

import msgspec

from ticketing.server.node.settings import NodeSettings

TOKENS_PER_S = 1 << 20
"""The wall clock's value as a fencing token is Unix seconds times this. No cluster grants that fast."""

TOKEN_MARGIN = 1 << 20
"""Covers the grants that a leader had started when it reached its mark: 16 MiB of uncommitted commands."""

CLOCK_WAIT_MAX = 4 * TOKENS_PER_S
"""Bootstrap waits for a wall clock that is at most this far behind the first token."""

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
    """0 or `QUARANTINE_S`. An acceptor rejects any other value."""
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


def clock_token(wall_ms: int) -> int:
    """Return the wall clock's value as a fencing token."""
    return wall_ms * TOKENS_PER_S // 1000


def first_token(wall_ms: int, mark: int, floor: int) -> int | None:
    """Return a new domain's first fencing token, or None if the caller should ask again in a moment.

    `mark` is the highest mark of all nodes, or 0. `floor` is the operator's minimum. The wait keeps a quick restart
    from putting tokens ahead of the clock, which alone protects them if the files are lost.
    """
    clock, above_mark = clock_token(wall_ms), mark + TOKEN_MARGIN if mark else 0
    if max(clock, floor) < above_mark <= clock + CLOCK_WAIT_MAX:
        return None
    return max(clock, above_mark, floor, 1)


def estimated_mark(earlier_first_token: int, reported: int) -> int:
    """Return the mark of a node whose release keeps none. These are the steps that those releases take and demand.

    `reported` is the next token in the node's lease bound, or 0.
    """
    if not earlier_first_token:
        return 0
    return reported + (1 << 32) if reported >= earlier_first_token else earlier_first_token + (1 << 40)


def stored_mark(settings: NodeSettings, wall_ms: int) -> int:
    """Return the mark in `state/`. For the files of an earlier release, estimate one unless the clock is enough."""
    first, reported = settings.earlier_first_token, settings.reported_token
    known = max(settings.token_mark, first, reported)
    # A standalone node has always kept `earlier_first_token` within the margin of its tokens.
    if settings.token_mark or settings.standalone:
        return known
    # Tokens that were once behind the clock stay behind it. Without a reported token, only the first one is known,
    # so compare it with the time at which the domain formed.
    seen_ms = wall_ms if reported >= first else min(wall_ms, settings.earlier_formed_ms)
    return known if known <= clock_token(seen_ms) else estimated_mark(first, reported)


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
    settings: NodeSettings, incarnation: int, random_bytes: Callable[[int], bytes], wall_ms: int, token: int
) -> InitialState:
    """Return a standalone node's new domain, with this first token. The caller must store it before serving."""
    assert settings.standalone, settings.place
    assert len(settings.places) == 1, settings.places
    first_start = not settings.earlier_domain and permit_is_fresh(settings.permit_made_ms, wall_ms)
    return InitialState(
        domain_id=new_domain_id(random_bytes),
        first_token=token,
        members=initial_members(settings, {settings.place: incarnation}),
        delta_ns=settings.delta_ns,
        quarantine_s=0 if first_start else QUARANTINE_S,
        permit=settings.permit if first_start else "",
        cluster=settings.cluster,
        formed_wall_ms=wall_ms,
    )
