"""Settings of a node process that the sans-I/O node does not need."""

from collections.abc import Mapping
from pathlib import Path

import msgspec

from ticketing.protocol.handshake import REFUSAL_DELAY_S
from ticketing.protocol.rights import Rights
from ticketing.server.node.settings import NodeSettings

Signatures = dict[Path, tuple[int, ...] | None]
"""Inode, size and modification time by file. None means that the file is missing or inaccessible."""


class TlsFiles(msgspec.Struct, frozen=True, kw_only=True):
    """A node's PEM files. One certificate serves the client, admin and peer ports."""

    ca: Path
    certificate: Path
    key: Path
    external: bool = False
    """Whether an agent on the node's host provides the certificate and the key."""


class ShellLimits(msgspec.Struct, frozen=True, kw_only=True):
    """Limits of the listeners; see docs/reference/limits.md. Sizes are in bytes."""

    unauthenticated: int = 512
    unauthenticated_per_source: int = 256
    unauthenticated_buffer: int = 4096
    silent_s: float = 1.0
    """A full admission pool evicts the oldest connection that has made no progress for this long."""
    handshake_s: float = 5.0
    tls_handshakes: int = 32
    accepts_per_iteration: int = 16
    refusals: int = 64
    """Connections that may be waiting for the delayed response to a wrong token."""
    refusal_delay_s: float = REFUSAL_DELAY_S
    iteration_bytes: int = 64 * 1024
    """Client input processed per loop iteration: about 1,400 requests, or a few milliseconds."""
    deferred_bytes: int = 32 * 1024 * 1024
    """Client input deferred to later iterations. Above this limit, reads shrink to 1 KiB."""
    write_buffer: int = 256 * 1024
    slow_consumer_s: float = 5.0
    drain_s: float = 1.0
    user_timeout_ms: int = 9_000
    """TCP_USER_TIMEOUT of client connections."""


class HistorySettings(msgspec.Struct, frozen=True, kw_only=True):
    """The bounds of the history of grants."""

    enabled: bool = True
    max_age_ms: int = 7 * 86_400_000
    max_bytes: int = 384 * 1024 * 1024


def changed_keys(running: Mapping[str, object], wanted: Mapping[str, object]) -> list[str]:
    """Return the keys of `ServerSettings.fixed` that differ. A key that only one version knows does not count."""
    return [key for key, value in wanted.items() if running.get(key, value) != value]


class ServerSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Settings of one node process. Listen addresses are `host:port`; port 0 picks a free port."""

    node: NodeSettings
    cluster_name: str = ""
    listen_client: str
    listen_peer: str = ""
    """Empty on a standalone node."""
    listen_admin: str = ""
    """Empty disables the admin API."""
    state_dir: Path
    tls: TlsFiles | None = None
    admin_tokens: tuple[str, ...] = ()
    """Admin tokens with full rights, two during a rotation."""
    read_only_tokens: tuple[tuple[str, Rights], ...] = ()
    """Admin tokens that cannot run commands. Their rights hold only a name."""
    metrics_open: bool = False
    """Serve `/metrics` without the admin token."""
    chronyc: str = ""
    """Name or path of `chronyc`. Empty disables the chrony check."""
    clock_require_authenticated: bool = False
    """Fail the chrony check unless every time source in use is authenticated with NTS or a key."""
    log_format: str = "auto"
    """`text`, `json`, or `auto` (text on a terminal, otherwise JSON)."""
    log_level: str = "info"
    insecure: bool = False
    """Allow listening beyond loopback without TLS or tokens."""
    limits: ShellLimits = ShellLimits()
    history: HistorySettings = HistorySettings()
    start_check: tuple[str, ...] = ()
    """The command that checks whether this node could start again. Empty if it has no file."""
    fixed: dict[str, object] = {}
    """The values from `node.toml` that a reload does not apply, by key."""
    files: Signatures = {}
    """The files that these settings came from, as they were just before loading."""

    @property
    def admin_token(self) -> str:
        """The first admin token, or an empty string."""
        return self.admin_tokens[0] if self.admin_tokens else ""
