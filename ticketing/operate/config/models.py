"""The schemas of a node's files. `make docs` builds the reference from these docstrings.

A default is written once: in the settings that the running node reads, or here if the node has no such setting.
"""

from pathlib import Path
from typing import Annotated

import msgspec

from ticketing.common.inputs.layout import STATE_FOLDER
from ticketing.common.units import MS, SECOND
from ticketing.protocol.releases import FINISHED, UNFINISHED
from ticketing.server.node.settings import Generation, NodeSettings
from ticketing.server.node.state.initial import FIRST_TOKEN_MAX
from ticketing.server.raft.types import MIB
from ticketing.server.shell.settings import ServerSettings

RECOVER_WITH = ("all", "majority")
RECOVER_WITH_DEFAULT = "all"
_NODE = NodeSettings(place="", places=())
_SERVER = ServerSettings(node=_NODE, listen_client="", state_dir=Path())
_RAFT, _LIMITS, _SHELL, _HISTORY = _NODE.raft, _NODE.limits, _SERVER.limits, _SERVER.history

HOUR_MS = 3_600_000

CLIENT, READ_ONLY = "client", "read-only"
"""The kinds of named token."""
SECRET_CHARS_MIN = 16
"""A shorter secret could be guessed from a recorded handshake."""
COUNT_MAX = 100_000_000

Count = Annotated[int, msgspec.Meta(ge=1, le=COUNT_MAX)]
Millis = Annotated[int, msgspec.Meta(ge=1, le=600_000)]
Bytes = Annotated[int, msgspec.Meta(ge=64 * 1024, le=64 * 1024 * MIB)]


class NodeEntry(msgspec.Struct, frozen=True, kw_only=True):
    """One table per node (1, 3 or 5), with the addresses that others connect to."""

    name: str
    """Node name: up to 40 of `a-z`, `0-9` and hyphens."""
    client: str
    """Client address. The default port is 5225."""
    peer: str = ""
    """Peer address; by default the client port + 1000. A standalone node has none."""
    admin: str = ""
    """Admin API address; by default the client port + 2000."""
    generation: Generation = 0
    """Set by `node replace` and `resize`. The cluster refuses an installation with a lower one."""


class ClusterTable(msgspec.Struct, frozen=True, kw_only=True):
    """Must be identical on all nodes."""

    nodes: tuple[NodeEntry, ...]
    """The nodes of the cluster."""
    name: str = ""
    """A label such as `production`, shown by `status`, `top` and every confirmation."""
    generation: Generation = 0
    """The version of the node list, set by `node replace` and `resize`. Nodes use the highest that they know."""
    delta_ms: Annotated[int, msgspec.Meta(ge=10, le=60_000)] = _NODE.delta_ns // MS
    """Twice the clock limit: the leader grants locks only while a majority is within half of this."""
    first_token: Annotated[int, msgspec.Meta(ge=0, le=FIRST_TOKEN_MAX)] = _NODE.first_token_floor
    """Lowest fencing token of a new domain."""
    auto_recover: bool = _NODE.auto_recover
    """After a lost majority, form a new domain without an operator if every node still has its own state.
    `ticketing init` sets it to true.
    """
    recover_with: str = RECOVER_WITH_DEFAULT
    """Which nodes `auto_recover` needs: `all` or a `majority`."""
    cluster_version: Annotated[int, msgspec.Meta(ge=UNFINISHED, le=FINISHED)] = UNFINISHED
    """Set by `init` and `finish-upgrade`. Each version allows [more features](versions.md#the-cluster-version)."""
    cluster_id: str | None = None
    """Set by `init` and `finish-upgrade`. It tells this cluster's nodes and files from those of any other."""


class NodeTable(msgspec.Struct, frozen=True, kw_only=True):
    """This node's identity and lifecycle."""

    place: str
    """This node's name in `cluster.nodes`."""
    state: str = STATE_FOLDER
    """State directory. It must survive restarts and belong to one node."""
    rejoin: bool = _NODE.rejoin
    """Join as a new member, without an operator, after a restart that cannot resume."""
    insecure: bool = _SERVER.insecure
    """Allow non-loopback addresses without TLS or client tokens."""
    legacy_resend: bool = False
    """Has no effect. It is accepted so that older files load, and `true` gives a warning."""
    refuse_legacy_clients: bool = _NODE.refuse_legacy_clients
    """Close sessions that send the legacy `A` frame (npm 0.1.0, PyPI and crate 0.3.0)."""
    stop_wait_s: Annotated[int, msgspec.Meta(ge=0, le=600)] = _NODE.stop_wait_ns // SECOND
    """How long a stopping node waits for the leader's approval."""
    resume_within_s: Annotated[int, msgspec.Meta(ge=0, le=86_400)] = 900
    """How long after a clean stop the node can resume its saved state. With 0, it saves nothing and starts empty."""


class ListenTable(msgspec.Struct, frozen=True, kw_only=True):
    """Listen addresses; by default this node's entry in `cluster.nodes`. Wildcards are allowed."""

    client: str = ""
    """For clients."""
    peer: str = ""
    """For other nodes."""
    admin: str = ""
    """For the admin API."""


class SecretsTable(msgspec.Struct, frozen=True, kw_only=True):
    """Set each kind inline or in a [file with one secret per line](#files-of-secrets), but not both."""

    client_tokens: tuple[str, ...] = ()
    """Client tokens with full rights. An empty list disables client authentication."""
    client_tokens_file: str = ""
    """File of client tokens."""
    peer_secrets: tuple[str, ...] = ()
    """One or two secrets of at least 16 characters. A node presents the first and accepts both."""
    peer_secrets_file: str = ""
    """File of peer secrets."""
    admin_token: str = ""
    """Admin token of at least 16 characters."""
    admin_tokens: tuple[str, ...] = ()
    """Additional admin tokens, used during rotation."""
    admin_token_file: str = ""
    """File of admin tokens."""
    revision: Annotated[int, msgspec.Meta(ge=0, le=10**18 - 1)] = 0
    """Set by the commands. It rises with each change of the credentials, so that a node notices a missed change."""
    revision_digest: str = ""
    """Set by the commands. It identifies the credentials that got `revision`, and reveals none of them."""
    revoked: tuple[str, ...] = ()
    """Set by the commands. The fingerprints of removed tokens, which no node accepts again."""


class TlsTable(msgspec.Struct, frozen=True, kw_only=True):
    """PEM files. Omit this table to disable TLS."""

    ca: str
    """Trusted root CAs."""
    certificate: str
    """Node certificate, followed by any intermediates."""
    key: str
    """Private key without a passphrase."""
    external: bool = False
    """Set by `init --external-ca` and `cert use-external`. An agent on the host provides `certificate` and `key`."""
    certificate_pattern: str = ""
    """With `external`, the path of the certificate on a new host, whose name replaces `{host}`."""
    key_pattern: str = ""
    """Likewise for the key."""


class AdminTable(msgspec.Struct, frozen=True, kw_only=True):
    """The admin API."""

    metrics_open: bool = _SERVER.metrics_open
    """Serve `/metrics` without the admin token."""


class ClockTable(msgspec.Struct, frozen=True, kw_only=True):
    """Optional checks of the wall clock."""

    chronyc: str = _SERVER.chronyc
    """Name or path of `chronyc`. If set, the clock counts as wrong unless chrony reports it synchronised."""
    require_authenticated: bool = _SERVER.clock_require_authenticated
    """Require that chrony's sources use NTS or a key. Needs `chronyc`."""


class LogTable(msgspec.Struct, frozen=True, kw_only=True):
    """Logging to standard error."""

    format: str = _SERVER.log_format
    """`text`, `json` or `auto` (text on a terminal)."""
    level: str = _SERVER.log_level
    """`debug`, `info`, `warning` or `error`."""


class HistoryTable(msgspec.Struct, frozen=True, kw_only=True):
    """The history of grants in `state/history/`, which `ticketing locks history` reads."""

    enabled: bool = _HISTORY.enabled
    """Record keys and their holders. With `false`, the node also deletes its history when it starts."""
    max_age_hours: Annotated[int, msgspec.Meta(ge=1, le=87_600)] = _HISTORY.max_age_ms // HOUR_MS
    """How long a grant is kept after its end."""
    max_mib: Annotated[int, msgspec.Meta(ge=1, le=65_536)] = _HISTORY.max_bytes // MIB
    """The size beyond which the oldest grants are deleted."""


class LimitsTable(msgspec.Struct, frozen=True, kw_only=True):
    """Capacity. An acquire beyond a limit fails as busy, and a client beyond `sessions` is refused."""

    waiters_per_session: Count = _LIMITS.waiters_per_session
    """Queued acquires per session."""
    waiters_per_key: Count = _LIMITS.waiters_per_key
    """Queued acquires per key."""
    waiters: Count = _LIMITS.waiters
    """Queued acquires in total."""
    refuse_in_rush: bool = _LIMITS.refuse_in_rush
    """In a heavy rush, give an early timeout to callers whom a key's queue will probably not reach in time.

    This is a guess, which can fail a batch or a patient job that would have been served. Prefer `max_waiting` in the
    programs.
    """
    keys: Count = _LIMITS.keys
    """Keys in use."""
    sessions: Count = _LIMITS.sessions
    """Client sessions."""
    held_back: Count = _LIMITS.held_back
    """Requests that a new leader defers until its first entry is applied."""
    unauthenticated: Count = _SHELL.unauthenticated
    """Connections that have not authenticated yet."""
    unauthenticated_per_source: Count = _SHELL.unauthenticated_per_source
    """Unauthenticated connections per source address."""


class RaftTable(msgspec.Struct, frozen=True, kw_only=True):
    """Consensus timing and memory. The defaults suit nodes in one region."""

    heartbeat_ms: Millis = _RAFT.heartbeat_ns // MS
    """Heartbeat interval; at most a quarter of `leader_lease_ms`."""
    election_timeout_min_ms: Millis = _RAFT.election_timeout_min_ns // MS
    """Shortest election timeout; at least `leader_lease_ms`."""
    election_timeout_max_ms: Millis = _RAFT.election_timeout_max_ns // MS
    """Longest election timeout; at least 1.5 times the shortest."""
    leader_lease_ms: Millis = _RAFT.leader_lease_ns // MS
    """How long a follower refuses votes after hearing from the leader."""
    quorum_check_ms: Millis = _RAFT.quorum_check_ns // MS
    """A leader steps down after this long without a majority; at least `election_timeout_min_ms`."""
    uncommitted_bytes_max: Bytes = _RAFT.uncommitted_bytes_max
    """Uncommitted log entries on the leader."""
    uncommitted_bytes_reserved: Bytes = _RAFT.uncommitted_bytes_reserved
    """The share of `uncommitted_bytes_max` that grants cannot use; at most half."""
    inflight_bytes_max: Bytes = _RAFT.inflight_bytes_max
    """Unacknowledged entries per follower."""
    log_keep_bytes: Bytes = _RAFT.log_keep_bytes
    """Log kept for lagging followers."""
    learner_log_bytes_max: Bytes = _RAFT.learner_log_bytes_max
    """Log kept while a new member catches up."""
    snapshot_bytes_per_s: Bytes = _NODE.snapshot_bytes_per_s
    """Snapshot transfer rate."""


class NodeFile(msgspec.Struct, frozen=True, kw_only=True):
    """`node.toml`."""

    node: NodeTable
    cluster: ClusterTable
    listen: ListenTable = ListenTable()
    secrets: SecretsTable = SecretsTable()
    tls: TlsTable | None = None
    admin: AdminTable = AdminTable()
    clock: ClockTable = ClockTable()
    log: LogTable = LogTable()
    history: HistoryTable = HistoryTable()
    limits: LimitsTable = LimitsTable()
    raft: RaftTable = RaftTable()


class NamedToken(msgspec.Struct, frozen=True, kw_only=True):
    """One table per named token, at most 100. The file is optional and must be equal on all nodes."""

    name: str
    """Up to 32 of `a-z`, `0-9`, `-` and `_`."""
    kind: str
    """`client`, or `read-only` for the admin API."""
    prefixes: tuple[str, ...] = ()
    """Up to 32 allowed key prefixes. A client token must set this; `[]` allows all keys."""
    max_held: Annotated[int | None, msgspec.Meta(ge=1, le=COUNT_MAX)] = None
    """Keys and permits held at once; unlimited if omitted."""
    max_waiting: Annotated[int | None, msgspec.Meta(ge=0, le=COUNT_MAX)] = None
    """Queued acquires; unlimited if omitted."""
    secrets: tuple[str, ...]
    """One secret of at least 16 characters, or the old and the new one during a rotation."""


class TokensFile(msgspec.Struct, frozen=True, kw_only=True):
    """`node.tokens.toml`."""

    tokens: tuple[NamedToken, ...] = ()
