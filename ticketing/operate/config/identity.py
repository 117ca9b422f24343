"""The cluster ID in the files of a cluster directory. design/identity.md has the rules. Nothing here writes a file."""

import hashlib
import secrets
from collections.abc import Iterable, Mapping
from pathlib import Path

from ticketing.common.inputs.problems import ConfigError
from ticketing.common.inputs.reader import read_toml
from ticketing.common.inputs.values import CLUSTER_ID_DIGITS, cluster_id_problem
from ticketing.operate.config.edit import edited
from ticketing.operate.config.load import LoadedNode


def new_cluster_id() -> str:
    """Draw the ID of a new cluster."""
    return secrets.token_hex(CLUSTER_ID_DIGITS // 2)


def derived_cluster_id(node: LoadedNode, addresses: Iterable[str]) -> str:
    """Return the ID for an existing cluster whose nodes have these client addresses.

    Every copy of the cluster's files gives the same ID, so never change this formula: two releases may each finish the
    upgrade in one copy. The ID is public, and scrypt makes it slow to test a guess of the secret against it.
    """
    settings = node.settings
    known = (*settings.node.peer_secrets, *(token.encode() for token in settings.admin_tokens))
    if not known:  # Only a standalone node can have neither, and it has no peer to agree with.
        return new_cluster_id()
    salt = " ".join(("ticketing cluster ID", *sorted(addresses))).encode()
    return hashlib.scrypt(known[0], salt=salt, n=2**14, r=8, p=1, dklen=CLUSTER_ID_DIGITS // 2).hex()


def id_in(file: Path) -> str:
    """Return the ID in a `node.toml`, `admin.toml` or `client.toml`, or "" if it has none, is missing or is damaged."""
    try:
        data = read_toml(file).data
    except ConfigError:
        return ""
    table = data.get("cluster")
    value = (table if isinstance(table, dict) else data).get("cluster_id")
    return value if isinstance(value, str) and not cluster_id_problem(value) else ""


def id_of(nodes: Iterable[LoadedNode]) -> str:
    """Return the ID in these nodes' files, or "" if none has one."""
    return next(filter(None, (node.settings.node.cluster_id for node in nodes)), "")


def with_id(file: Path, cluster_id: str) -> dict[Path, bytes | None]:
    """Plan giving `admin.toml` or `client.toml` this ID. An empty one removes the key."""
    if read_toml(file).data.get("cluster_id") == (cluster_id or None):
        return {}
    return {file: edited(file, {"cluster_id": cluster_id or None})}


def by_id[Owner](ids: Mapping[Owner, str]) -> dict[str, list[Owner]]:
    """Group the files or nodes that have an ID. The most common ID comes first, and on a tie the earliest."""
    groups: dict[str, list[Owner]] = {}
    for owner, cluster_id in ids.items():
        if cluster_id:
            groups.setdefault(cluster_id, []).append(owner)
    return dict(sorted(groups.items(), key=lambda group: -len(group[1])))
