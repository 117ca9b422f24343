"""Raise the cluster version of a running process. design/compatibility.md has the argument.

Invariant: a process that may hold an entry, record or message of some version has that version in force, and each of
its open links began with a handshake in which it stated that version.
"""

from dataclasses import dataclass

from ticketing.protocol.releases import FINISHED
from ticketing.server.node.leader.transitions import Leadership
from ticketing.server.node.peers.links import Peers
from ticketing.server.node.shell import Shell
from ticketing.server.node.state.local import LocalProcess


@dataclass(eq=False)
class ClusterVersion:
    """Keeps `local.cluster_version` at the highest version in `node.toml`, the saved state or a peer's handshake."""

    _local: LocalProcess
    _shell: Shell
    _peers: Peers
    _leadership: Leadership

    def raise_to(self, version: int, source: str) -> None:
        """Put a version in force if it is higher than the current one. `source` says where it came from."""
        version = min(version, FINISHED)
        if version <= self._local.cluster_version:
            return
        self._local.cluster_version = version
        # The new handshakes raise every peer before it can receive an entry.
        self._peers.dismiss(lambda _facts: True, self._shell.elapsed_ns())
        self._leadership.apply_cluster_version()
        self._shell.log(
            "info",
            "cluster version raised",
            message="This node allows the features of a higher cluster version.",
            cluster_version=version,
            source=source,
        )
