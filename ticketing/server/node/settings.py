"""A node's settings. `ticketing.operate.config` loads and validates them."""

import hashlib
import json
from collections.abc import Sequence
from typing import Annotated, NamedTuple

import msgspec

from ticketing.common.units import MS, SECOND
from ticketing.protocol.releases import FINISHED
from ticketing.protocol.reports.models import SESSIONS_DEFAULT
from ticketing.protocol.rights import Rights
from ticketing.server.locks.manager.admission.capacity import ManagerLimits
from ticketing.server.node.state_files import ControlsDocument, LeaseBound, StoredCover
from ticketing.server.raft.types import MIB, RaftSettings

NODES = "nodes.json"
"""The file in `state/` that holds the newest `NodeList`."""
GENERATION_MAX = 2**31 - 1
CLOCK_GENERATION_MAX = 2_000_000_000
"""The highest generation that a command takes from its clock. The rest of the range is left for counting."""
SIZES = (3, 5)
"""The numbers of nodes that a cluster can have."""
_MANAGER = ManagerLimits()

Generation = Annotated[int, msgspec.Meta(ge=0, le=GENERATION_MAX)]


class NodeSpec(NamedTuple):
    """A configured node: its name and the `host:port` addresses that others dial."""

    name: str
    client: str
    peer: str
    admin: str
    generation: Generation = 0
    """Identifies the installation. A replacement has a higher one than its predecessor."""


class NodeList(msgspec.Struct, frozen=True):
    """A cluster's nodes. Each replacement, resize and undo makes a list of a higher generation, and the highest wins.

    The field names are part of the wire format and of `nodes.json`.
    """

    generation: Generation
    nodes: tuple[NodeSpec, ...]

    @property
    def names(self) -> tuple[str, ...]:
        """The node names, in order."""
        return tuple(spec.name for spec in self.nodes)

    @property
    def settled(self) -> bool:
        """False for the list of a prepared directory, which names nodes that have yet to join."""
        return all(spec.generation <= self.generation for spec in self.nodes)

    def find(self, name: str) -> NodeSpec | None:
        """Return the node with this name, if any."""
        return next((spec for spec in self.nodes if spec.name == name), None)

    def retires(self, name: str, generation: int, list_generation: int, peer: str = "") -> bool:
        """Return whether this list excludes an installation: it was replaced, abandoned or removed.

        `list_generation` is that of the installation's own list, and `peer` is its address, if known. An installation
        that is yet to join is missing from this list too, but the list has not passed its generation. Lists of equal
        generation differ only by a mistake, which must not stop a node.

        For example, take a list of generation 7 with node-1 and node-3 of generation 0, and node-2 of generation 5:

            retires("node-2", 5, 5)  # False: the current node-2, although its own list is old
            retires("node-2", 0, 0)  # True: it was replaced
            retires("node-2", 6, 5)  # True: it was prepared and then abandoned, by the undo that made list 7
            retires("node-2", 8, 7)  # False: it is yet to join
            retires("node-4", 3, 3)  # True: a resize removed it
            retires("node-4", 8, 7)  # False: a resize is about to add it
        """
        spec = self.find(name)
        if spec is None:
            return generation <= self.generation and list_generation < self.generation
        if list_generation > self.generation:
            return False
        if generation == spec.generation:
            # A cluster directory that was lost can prepare a generation twice. The one that joined first has won.
            return list_generation < generation and peer not in ("", spec.peer)
        # Replacements of different nodes can be open together. They share a generation, so neither passes the other.
        return generation < max(spec.generation, self.generation)


def cluster_digest(nodes: Sequence[NodeSpec], *, delta_ms: int, first_token: int) -> str:
    """Hash the settings on which nodes must agree before they bootstrap together.

    Timing, limits, secrets and listen addresses are excluded because they can change one node at a time.
    Generations are excluded because the nodes learn a new one at different times.
    """
    shared = [1, [[node.name, node.client, node.peer, node.admin] for node in nodes], delta_ms, first_token]
    return hashlib.sha256(json.dumps(shared, separators=(",", ":")).encode()).hexdigest()


class NodeLimits(msgspec.Struct, frozen=True, kw_only=True):
    """Capacity limits. An acquire that would exceed one gets `B`."""

    waiters_per_session: int = _MANAGER.waiters_per_session
    waiters_per_key: int = _MANAGER.waiters_per_key
    waiters: int = _MANAGER.waiters
    keys: int = _MANAGER.keys
    refuse_in_rush: bool = _MANAGER.refuse_in_rush
    sessions: int = SESSIONS_DEFAULT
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
    """All 1, 3 or 5 nodes in configuration order. A newer list replaces them while the node runs."""
    generation: int = 0
    """The generation of the list in `places`."""
    stored_nodes: NodeList | None = None
    """The content of `state/nodes.json`."""
    stored_controls: ControlsDocument | None = None
    """The content of `state/controls.json`."""
    stored_revoked: tuple[str, ...] = ()
    """The fingerprints in `state/revoked.json`."""
    listed_revoked: tuple[str, ...] = ()
    """The fingerprints that `node.toml` lists as revoked."""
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
    token_mark: int = 0
    """The high-water mark of fencing tokens in `state/`, or 0 if an earlier release wrote the files."""
    reported_token: int = 0
    """The next fencing token in such a release's `leases.json`, or 0."""
    earlier_formed_ms: int = 0
    """When the newest domain recorded in `state/` formed, Unix milliseconds. 0 if the node joined it later."""
    earlier_domain: str = ""
    """The id of the newest domain recorded in `state/`, or ""."""
    lease_bound: LeaseBound | None = None
    """The previous process's lease bound, if `state/` has one that can be trusted."""
    stored_cover: StoredCover | None = None
    """The cover in `state/`, if it is current and its writer has exited."""
    state_doubt: str = ""
    """Why `state/` does not prove that the previous process has exited, or "". It rules out automatic recovery."""
    operator_command: OperatorCommand | None = None
    """The content of `state/replace.json`."""
    first_token_floor: int = 0
    """The operator's minimum for a new domain's first fencing token."""
    rejoin: bool = True
    auto_recover: bool = False
    """Form a new domain without an operator when the state of all members proves that the old one has ended."""
    recover_with_majority: bool = False
    """Keep covers, so that a majority of the nodes can do the same."""
    refuse_legacy_clients: bool = False
    delta_ns: int = 500 * MS
    """Δ: the largest difference between two nodes' wall clocks that still allows grants."""
    stop_wait_ns: int = 25 * SECOND
    resume_ns: int = 0
    """How long after a clean stop the saved state can be resumed. With 0, none is saved."""
    raft: RaftSettings = RaftSettings()
    limits: NodeLimits = NodeLimits()
    snapshot_bytes_per_s: int = 64 * MIB
    version: str = ""
    cluster_version: int = FINISHED
    """The value in `node.toml`, whose default is `UNFINISHED`. `LocalProcess` has the version in force."""
    cluster_id: str = ""
    """The ID in `node.toml`, or "". design/identity.md has the rules."""
    admin_secrets: tuple[str, ...] = ()
    """Every admin token, also the read-only ones, so that nodes can compare their tokens."""
    token_revision: int = 0
    """Rises with each change of the client and admin tokens. 0 if the files state none."""

    @property
    def secrets(self) -> tuple[str, ...]:
        """The secret of every client and admin token in the files, including the revoked ones."""
        return (*self.client_tokens, *(secret for secret, _ in self.named_tokens), *self.admin_secrets)

    @property
    def node_list(self) -> NodeList:
        """The nodes with their generation."""
        return NodeList(self.generation, self.places)

    @property
    def names(self) -> tuple[str, ...]:
        """The configured node names, in order."""
        return tuple(spec.name for spec in self.places)

    def with_nodes(self, places: tuple[NodeSpec, ...], generation: int) -> NodeSettings:
        """Return these settings with another node list, and with the digest that matches it."""
        digest = cluster_digest(places, delta_ms=self.delta_ns // MS, first_token=self.first_token_floor)
        return msgspec.structs.replace(self, places=places, generation=generation, cluster=digest)
