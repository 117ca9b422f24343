"""A node's settings. `ticketing.config` loads and validates them."""

from __future__ import annotations

from typing import NamedTuple

import msgspec

from ticketing.node.state_files import LeaseBound
from ticketing.protocol.rights import Rights
from ticketing.raft.types import MIB, RaftSettings
from ticketing.units import MS, SECOND


class NodeSpec(NamedTuple):
    """A configured node: its name and the `host:port` addresses that others dial."""

    name: str
    client: str
    peer: str
    admin: str


class Limits(msgspec.Struct, frozen=True, kw_only=True):
    """Capacity limits. An acquire that would exceed one gets `B`."""

    waiters_per_session: int = 50_000
    waiters_per_key: int = 100_000
    waiters: int = 200_000
    keys: int = 1_000_000
    sessions: int = 20_000
    held_back: int = 100_000
    """Requests that a new leader defers until its first entry is applied."""


class OperatorCommand(msgspec.Struct, frozen=True, kw_only=True):
    """An operator's permission for this process to replace a voter that may still be alive."""

    command_id: str
    """The id from the leader's `replace` response, at most 64 characters."""
    who: str = ""
    why: str = ""
    """`who` and `why` go into the audit log, at most 256 characters each."""


class NodeSettings(msgspec.Struct, frozen=True, kw_only=True):
    """The configuration, and what the process found in `state/`. As in TOML, `place` means node name."""

    place: str
    """This node's name, such as `node-2`."""
    places: tuple[NodeSpec, ...]
    """All 1, 3 or 5 nodes in configuration order."""
    standalone: bool = False
    client_tokens: tuple[str, ...] = ()
    """Client tokens with full rights. The empty token is accepted only if `named_tokens` is empty too."""
    named_tokens: tuple[tuple[str, Rights], ...] = ()
    """Further client tokens, each with its rights."""
    peer_secrets: tuple[bytes, ...] = ()
    """This node authenticates with the first and accepts any, which allows rotation."""
    cluster: str = ""
    """A digest of the configuration that all nodes must share in order to bootstrap."""
    permit: str = ""
    """The one-time permit's random id found in `state/`, or empty."""
    permit_made_ms: int = 0
    """When `init` made the permit, Unix milliseconds."""
    earlier_first_token: int = 0
    """The greatest first token of any domain recorded in `state/`, 0 for none."""
    earlier_formed_token: int = 0
    """The same, for domains known to have formed. A recorded domain may never have existed."""
    earlier_domain: str = ""
    """The id of the newest domain recorded in `state/`, or ""."""
    lease_bound: LeaseBound | None = None
    """The previous process's lease bound, if `state/` has one that can be trusted."""
    operator_command: OperatorCommand | None = None
    """The content of `state/replace.json`."""
    first_token_floor: int = 0
    """The operator's minimum for a new domain's first fencing token."""
    rejoin: bool = True
    legacy_resend: bool = False
    refuse_legacy_clients: bool = False
    delta_ns: int = 500 * MS
    """Δ: the largest difference between two nodes' wall clocks that still allows grants."""
    stop_wait_ns: int = 25 * SECOND
    raft: RaftSettings = RaftSettings()
    limits: Limits = Limits()
    snapshot_bytes_per_s: int = 64 * MIB
    version: str = ""

    @property
    def names(self) -> tuple[str, ...]:
        """The configured node names, in order."""
        return tuple(spec.name for spec in self.places)
