"""The schemas of `client.toml` and `admin.toml`. The reference page is built from these docstrings."""

from typing import NamedTuple


class ClientFile(NamedTuple):
    """Connection settings for applications."""

    addrs: tuple[str, ...]
    """Client addresses, in any order. The default port is 5225."""
    token: str = ""
    """Client token."""
    token_file: str = ""
    """File that holds the client token, instead of `token`. It may have [comments](#files-of-secrets)."""
    tls: str = "off"
    """`off`, `system-roots`, `insecure-skip-verify` or a CA file."""
    cluster_id: str | None = None
    """The cluster's ID. With it, a program uses no node of another cluster."""


class AdminNodeEntry(NamedTuple):
    """One table per node."""

    name: str
    """Node name."""
    admin: str
    """Admin API address. The default port is 7225."""
    ssh: str = ""
    """SSH destination for `config push`: `user@host`, `ssh://user@host:port` or an alias."""
    directory: str = ""
    """Absolute path of the node directory on the host; by default `/var/lib/ticketing/NAME`."""


class PushTable(NamedTuple):
    """How `config push`, the rotations and `node replace` write to the hosts."""

    owner: str = "ticketing"
    """The owner of a node directory that root creates. An existing directory keeps its owner."""
    sudo: bool = False
    """Run the remote commands with `sudo -n`."""
    ssh_options: tuple[str, ...] = ()
    """Extra arguments for `ssh`, such as `["-J", "bastion"]`."""


class AdminFile(NamedTuple):
    """Connection settings for operator commands."""

    nodes: tuple[AdminNodeEntry, ...]
    """The nodes of the cluster."""
    token: str = ""
    """Admin token."""
    token_file: str = ""
    """File that holds the admin token, instead of `token`. It may have [comments](#files-of-secrets)."""
    tls: str | None = None
    """As in `client.toml`. A file with a token may omit it, which means `off`, only if every node is on loopback."""
    cluster_id: str | None = None
    """The cluster's ID. With it, a command uses no node of another cluster."""
    push: PushTable = PushTable()
