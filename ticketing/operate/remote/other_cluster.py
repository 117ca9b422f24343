"""Refuse a host whose node directory belongs to another cluster."""

import contextlib
import tomllib
from collections.abc import Iterable
from typing import NamedTuple

from ticketing.common.inputs.client_file import are_foreign
from ticketing.common.inputs.layout import ADMIN_FILE, REMOTE_FOLDER
from ticketing.common.inputs.values import cluster_id_problem
from ticketing.operate.console.errors import CommandFailed, ExitCode
from ticketing.operate.console.output import printable
from ticketing.operate.remote import ssh

_STEPS = (
    f"to run two clusters on the same hosts, give each its own ports, and give each node its own `directory` in"
    f" {ADMIN_FILE}, such as {REMOTE_FOLDER}/staging-node-1; to replace a retired cluster, stop its nodes and move"
    " their whole directories away"
)


class Identity(NamedTuple):
    """The ID and the name of a cluster. Each may be empty."""

    cluster_id: str = ""
    name: str = ""

    @classmethod
    def read(cls, node_file: bytes) -> Identity:
        """Read the content of a `node.toml`. A damaged file names no cluster."""
        with contextlib.suppress(ValueError, RecursionError):
            match tomllib.loads(node_file.decode("utf-8-sig")):
                case {"cluster": {"cluster_id": str(cluster_id), **rest}} if not cluster_id_problem(
                    cluster_id
                ):
                    return cls(cluster_id, str(rest.get("name", "")))
        return cls()

    def __str__(self) -> str:
        return f"{printable(self.name)} ({self.cluster_id})" if self.name else self.cluster_id


class OtherClusterFiles(CommandFailed):
    """A host's `node.toml` has another cluster ID than the cluster directory. No option overrides this."""

    def __init__(self, target: ssh.Target, theirs: Identity, our_id: str) -> None:
        message = f"{target} holds the files of another cluster, {theirs}, but this directory is for cluster {our_id}"
        super().__init__(message, ExitCode.UNHEALTHY, hint=_STEPS)


def require_own(cluster_id: str, target: ssh.Target, node_file: bytes) -> None:
    """Raise `OtherClusterFiles` if the host's `node.toml`, which has this content, is another cluster's."""
    theirs = Identity.read(node_file)
    if are_foreign(cluster_id, theirs.cluster_id):
        raise OtherClusterFiles(target, theirs, cluster_id)


def inspect_own(
    cluster_id: str, target: ssh.Target, names: Iterable[str], state_directory: str
) -> ssh.RemoteFiles:
    """Like `ssh.inspect`, but raise `OtherClusterFiles` for another cluster's directory. Call it before each write."""
    remote = ssh.inspect(target, names, state_directory)
    require_own(cluster_id, target, remote.node_file)
    return remote
