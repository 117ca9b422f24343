"""Render the commented TOML files that `ticketing init` writes."""

from collections.abc import Sequence

import tomli_w

from ticketing.common.inputs.addresses import parse_address
from ticketing.common.inputs.client_models import PushTable
from ticketing.common.inputs.layout import REMOTE_FOLDER
from ticketing.operate.config.external import Pair, as_external
from ticketing.operate.config.models import ClusterTable, NodeFile, NodeTable
from ticketing.operate.config.topology import node_addresses, wildcard_listeners
from ticketing.server.node.settings import NodeSpec

_FILE = NodeFile(node=NodeTable(place=""), cluster=ClusterTable(nodes=()))
"""A `node.toml` with every default."""
_WITH_MAJORITY = """\
# A majority of the nodes is enough for that. See docs/operations/quorum-loss.md#recover-with-a-majority.
recover_with = "majority"
"""


def node_toml(
    node: NodeSpec,
    nodes: Sequence[NodeSpec],
    *,
    client_token: str,
    peer_secret: str,
    admin_token: str,
    first_token: int,
    auto_recover: bool,
    recover_with: str,
    name: str,
    tls: bool,
    insecure: bool,
    cluster_version: int,
    cluster_id: str,
    external: Pair | None = None,
) -> str:
    """Render the `node.toml` of `node`. An empty client token disables client authentication."""
    entries = "\n".join(
        f"[[cluster.nodes]]\n{_keys(name=item.name, **node_addresses(item))}" for item in nodes
    )
    tls_prefix = "" if tls else "# "
    pair = Pair("tls/node.pem", "tls/node.key") if external is None else external.on(node)
    text = f"""\
# One node of a ticketing cluster. This file holds secrets: keep it at mode 0600.
# Paths are relative to this file. Validate it with `ticketing config check`.
# docs/reference/configuration.md lists every key.

[node]
# This node's name in [[cluster.nodes]].
{_keys(place=node.name)}
# The state directory must survive restarts. Never share it or copy it between hosts.
{_keys(state=_FILE.node.state)}
# If a restarted node cannot resume, rejoin the cluster automatically. With false, that needs an operator.
{_defaults(_FILE.node, "rejoin")}

# How long a stopping node waits for the leader's approval. Give the supervisor a longer timeout (60 s).
{_defaults(_FILE.node, "stop_wait_s")}

# After a clean stop, the node can resume its saved state within this time. Leases keep running. 0 turns that off.
{_defaults(_FILE.node, "resume_within_s")}

# Close sessions that use the legacy acquire frame: the unsafe npm client 0.1.0, but also 0.3.0 clients.
{_defaults(_FILE.node, "refuse_legacy_clients")}
{_INSECURE if insecure else ""}
# This section must be identical on all nodes.
[cluster]
# Decides which features the nodes use. `ticketing finish-upgrade` raises this number.
{_keys(cluster_version=cluster_version)}{_id_paragraph(cluster_id, "It must never change.")}
# A label that `ticketing status`, `ticketing top` and every confirmation show.
{"" if name else "# "}{_keys(name=name or "production")}
# The leader grants locks only while a majority of wall clocks are within half of this value of its own.
# A large value hides broken time synchronisation. A small value stops grants on a slow network.
{_defaults(_FILE.cluster, "delta_ms")}

# The lowest fencing token of a new domain (one cluster lifetime). Set it only if a database already holds
# tokens above Unix seconds x 2^20. Clients refuse a value that is more than 60 days ahead.
{"" if first_token else "# "}{_keys(first_token=first_token)}
# After a power cut or another loss of the majority, form a new domain without an operator, provided that every
# node is back with its own state directory. The locks are lost all the same.
{"auto_recover = true" if auto_recover else _defaults(_FILE.cluster, "auto_recover")}
{_WITH_MAJORITY if recover_with == "majority" else ""}
# `ticketing node replace` and `ticketing resize` maintain the node list and each `generation`.
{entries}
# Listen addresses, if they differ from this node's addresses above. Wildcards are allowed only here.
[listen]
{_keys(**wildcard_listeners(node))}
# Change these with `ticketing token rotate`. To keep them in separate files, use client_tokens_file,
# peer_secrets_file and admin_token_file.
[secrets]
# Each of these has full rights to all keys. An empty list disables client authentication.
{_keys(client_tokens=[client_token] if client_token else [])}
# Nodes authenticate to each other with the first secret and accept either of two.
{_keys(peer_secrets=[peer_secret] if node.peer else [])}
# Grants full access to the admin API, including replacing nodes and revoking locks.
{_keys(admin_token=admin_token)}
# One certificate serves clients, peers and the admin API. TLS is required on addresses other than loopback.
{tls_prefix}[tls]
{tls_prefix}ca = "tls/ca.pem"
{tls_prefix}{_keys(certificate=pair.certificate)}{tls_prefix}{_keys(key=pair.key)}
[admin]
# Serve /metrics without the admin token. Metrics contain no lock keys or client names.
{_defaults(_FILE.admin, "metrics_open")}

[clock]
# Set to "chronyc" to consult chrony. A leader whose chrony is unsynchronised or silent transfers leadership.
# If that applies to all nodes, no lock is granted.
{_defaults(_FILE.clock, "chronyc")}

# Also require that chrony's sources use NTS or a key.
{_defaults(_FILE.clock, "require_authenticated")}

[log]
# "text", "json" or "auto" (text on a terminal, JSON lines otherwise).
{_defaults(_FILE.log, "format", "level")}

# An acquire beyond these limits fails as busy. Each waiter and each held key takes up to 1 KiB.
[limits]
{_defaults(_FILE.limits, "waiters_per_session", "waiters_per_key", "waiters")}
{_defaults(_FILE.limits, "keys", "sessions", "refuse_in_rush")}

# The defaults suit nodes in one region. Shorter timeouts replace a dead leader sooner, but cause more
# needless elections on busy hosts.
[raft]
{_defaults(_FILE.raft, "heartbeat_ms", "leader_lease_ms")}
{_defaults(_FILE.raft, "election_timeout_min_ms", "election_timeout_max_ms", "quorum_check_ms")}
"""
    return text if external is None else as_external(text, external)


def client_toml(nodes: Sequence[NodeSpec], *, token: str, tls: bool, cluster_id: str = "") -> str:
    """Render `client.toml`."""
    return f"""\
# Connection settings for applications and `ticketing acquire`. Copy this file, and the CA file that `tls`
# names, to the application hosts. It holds a secret: keep it at mode 0600.

# Client addresses in any order. The client finds the leader.
{tomli_w.dumps({"addrs": [node.client for node in nodes]})}
# One of the nodes' client_tokens. To keep it in a separate file, use token_file.
{_keys(token=token)}
# "off", "system-roots", a CA file relative to this file, or (for tests only) "insecure-skip-verify".
{_keys(tls="ca/ca.pem" if tls else "off")}{_id_paragraph(cluster_id, "The libraries of 2.0 reject this key.")}"""


def admin_toml(
    nodes: Sequence[NodeSpec], *, token: str, tls: bool, ssh_user: str = "", cluster_id: str = ""
) -> str:
    """Render `admin.toml`."""
    prefix = "" if ssh_user else "# "
    entries = "\n".join(
        f"[[nodes]]\n{_keys(name=node.name, admin=node.admin)}{prefix}"
        + _keys(ssh=f"{ssh_user or 'root'}@{parse_address(node.admin).host}")
        for node in nodes
    )
    return f"""\
# Connection settings for operator commands such as `ticketing status`. The admin token grants full control:
# keep this file at mode 0600 and off the application hosts.

# The nodes' admin_token. To keep it in a separate file, use token_file.
{_keys(token=token)}
# Takes the same values as in client.toml.
{_keys(tls="ca/ca.pem" if tls else "off")}{_id_paragraph(cluster_id, "It equals the one in node.toml.")}
# `ticketing config push` copies the files of each node that has `ssh` set to {REMOTE_FOLDER}/NAME on its
# host. Set `directory` next to `ssh` for another path.
{entries}
{prefix}[push]
# The user who owns a newly created node directory.
{_defaults(PushTable(), "owner")}

# Use `sudo -n` on the hosts. This is needed unless you log in as root or as the owner.
{prefix}{_keys(sudo=ssh_user not in ("", "root", PushTable().owner))}"""


def _id_paragraph(cluster_id: str, remark: str) -> str:
    return cluster_id and f"\n# Tells this cluster from any other. {remark}\n{_keys(cluster_id=cluster_id)}"


def _defaults(table: object, *keys: str) -> str:
    """Show keys with their defaults, as comments."""
    return "\n".join(f"# {_keys(**{key: getattr(table, key)}).rstrip()}" for key in keys)


def _keys(**values: object) -> str:
    """Serialize values. A list with one item stays on one line, so that grep and sed can find it."""
    return tomli_w.dumps(values, indent=0).replace("[\n", "[").replace(",\n]", "]")


_INSECURE = """
# Set by `init --no-tls`. Anyone on the network can read traffic and take over sessions.
insecure = true
"""
