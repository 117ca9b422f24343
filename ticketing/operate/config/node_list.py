"""Plan changes to the node list in the files of a cluster directory. Nothing here writes a file."""

import itertools
import re
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path, PurePosixPath

from ticketing.common.inputs.addresses import PORT_MAX, Address, is_loopback, parse_address
from ticketing.common.inputs.client_file import read_admin_file, read_client_file
from ticketing.common.inputs.client_models import AdminNodeEntry
from ticketing.common.inputs.files import read_bytes
from ticketing.common.inputs.layout import ADMIN_FILE, CLIENT_FILE, REPLACEMENTS_FOLDER
from ticketing.common.inputs.problems import config_error
from ticketing.common.inputs.reader import read_toml
from ticketing.common.paths import is_file
from ticketing.operate.config.directory.cluster import ClusterDirectory
from ticketing.operate.config.directory.journal import Changes
from ticketing.operate.config.edit import edited
from ticketing.operate.config.load import LoadedNode
from ticketing.operate.config.topology import node_addresses, parse_host, wildcard_listeners
from ticketing.protocol.reports.platforms import directory_hint
from ticketing.server.node.settings import NodeList, NodeSpec


def newest(lists: Iterable[NodeList]) -> NodeList:
    """Return the first settled list of the highest generation.

    A node that has yet to join reports the list with itself in it, so on a tie the older installations count.
    """
    return max(
        lists,
        key=lambda nodes: (nodes.settled, nodes.generation, -sum(spec.generation for spec in nodes.nodes)),
    )


def local_list(cluster: ClusterDirectory) -> NodeList:
    """Return the newest list in the node directories."""
    if not (nodes := cluster.all_nodes()):
        hint = (
            "run this in the cluster directory; if that is lost, see"
            " docs/operations/cluster-directory.md#if-the-cluster-directory-is-lost"
        )
        raise config_error("holds no node directory", file=cluster.root, hint=directory_hint(hint))
    return newest(node.settings.node.node_list for node in nodes)


def with_node(nodes: NodeList, spec: NodeSpec) -> NodeList:
    """Return the list with `spec` in place of the node of that name."""
    return NodeList(nodes.generation, tuple(spec if own.name == spec.name else own for own in nodes.nodes))


def on_host(spec: NodeSpec, host: str | None, port_offset: int = 0) -> NodeSpec:
    """Return `spec` on the host that `--host` names, if any, and with its ports shifted."""
    try:
        host = None if host is None else parse_host(host)
    except ValueError as error:
        raise config_error(str(error), key="--host") from None

    def move(text: str) -> str:
        address = parse_address(text)
        return str(Address(host or address.host, address.port + port_offset))

    return spec._replace(client=move(spec.client), peer=spec.peer and move(spec.peer), admin=move(spec.admin))


def placement_problem(spec: NodeSpec, nodes: NodeList) -> str:
    """Return why a node cannot have these addresses beside the other nodes of a list, or ""."""
    host = parse_address(spec.client).host
    for other in nodes.nodes:
        if other.name != spec.name and set(_addresses(spec)) & set(_addresses(other)):
            return f"{other.name} already uses these ports on {host}"
        if is_loopback(host) != is_loopback(parse_address(other.client).host):
            return f"{host} and {other.name} must both be on loopback, or neither"
    return ""


def plan_new_nodes(
    nodes: NodeList, count: int, hosts: Sequence[str], is_free: Callable[[Address], bool]
) -> list[NodeSpec]:
    """Choose names and addresses: the first node's ports on each host, or else the next free ports on loopback."""
    first, planned = nodes.nodes[0], list(nodes.nodes)
    local = is_loopback(parse_address(first.client).host)
    if len(hosts) != count and (hosts or not local):
        raise config_error(
            f"given {len(hosts)} times; give one host for each of the {count} new nodes", key="--host"
        )
    unused = (name for number in itertools.count(1) if (name := f"node-{number}") not in nodes.names)
    for name, host in zip(unused, hosts or [""] * count, strict=False):
        taken = {address for spec in planned for address in _addresses(spec)}
        offsets = range(1 if host else PORT_MAX - max(address.port for address in _addresses(first)))
        for spec in (on_host(first, host if hosts else None, offset) for offset in offsets):
            if all(address not in taken and (host or is_free(address)) for address in _addresses(spec)):
                break
        else:
            problem = f"{host} already has a node" if host else "is needed, because no higher ports are free"
            raise config_error(problem, key="--host", hint="give each new node a host of its own")
        planned.append(spec._replace(name=name, generation=nodes.generation + 1))
        if problem := placement_problem(planned[-1], nodes):
            raise config_error(problem, key="--host")
    return planned[len(nodes.nodes) :]


def node_edits(source: LoadedNode, nodes: NodeList, name: str) -> dict[str, object]:
    """Return the edits that turn `source` into the file of the node `name` in `nodes`."""
    edits: dict[str, object] = {}
    if nodes != source.settings.node.node_list:
        edits["cluster.generation"] = nodes.generation or None
        edits["cluster.nodes"] = [
            {
                "name": spec.name,
                **node_addresses(spec),
                **({"generation": spec.generation} if spec.generation else {}),
            }
            for spec in nodes.nodes
        ]
    own = nodes.find(name)
    if own is not None and node_addresses(own) != node_addresses(source.spec):
        edits["node.place"] = name
        edits |= {f"listen.{role}": wildcard_listeners(own).get(role) for role in node_addresses(own)}
        if source.external_certificate:
            edits |= source.pair_patterns().on(own).edits()
    return edits


def list_changes(cluster: ClusterDirectory, nodes: NodeList, joined: Sequence[LoadedNode]) -> Changes:
    """Plan writing `nodes` into all files of the cluster directory, and of the prepared nodes that have `joined`.

    The directory of a removed or replaced node keeps its list, so that it cannot pass for a current one.
    """
    changes: Changes = {}
    successors = {node.name: node for node in joined}
    for node in (*cluster.all_nodes(), *joined):
        successor = successors.get(node.name, node)
        # With `--dir`, the old directory stays the source of later pushes to the new host.
        stands_in = not is_adoptable(cluster.root, successor.file.parent)
        if successor.spec not in nodes.nodes or not (successor is node or stands_in):
            continue
        if edits := node_edits(node, nodes, node.name):
            changes[node.file] = edited(node.file, edits)
        if successor is not node and node.settings.tls is not None and not node.external_certificate:
            changes[node.tls.certificate] = read_bytes(successor.tls.certificate)
            changes[node.tls.key] = read_bytes(successor.tls.key)
    old = local_list(cluster)
    for name, plan in ((CLIENT_FILE, _client_changes), (ADMIN_FILE, _admin_changes)):
        if is_file(cluster.root / name):
            changes |= plan(cluster.root / name, old, nodes)
    return changes


def is_adoptable(root: Path, prepared: Path) -> bool:
    """Return whether a prepared directory becomes the node's directory, which one from `--dir` does not."""
    return prepared.absolute().parent.resolve() == (root / REPLACEMENTS_FOLDER).resolve()


def admin_entry(entries: Sequence[AdminNodeEntry], spec: NodeSpec) -> AdminNodeEntry:
    """Return the `admin.toml` entry of a node at a new address. A new node gets the SSH settings of another."""
    like = min(entries, key=lambda entry: (entry.name != spec.name, not entry.ssh))
    directory = PurePosixPath(like.directory)
    prefix = directory.name.removesuffix(
        like.name
    )  # A second cluster on the hosts has one, such as `staging-`.
    return AdminNodeEntry(
        spec.name,
        spec.admin,
        like.ssh and moved_ssh_destination(like.ssh, parse_address(spec.admin).host),
        str(directory.with_name(prefix + spec.name)) if prefix != directory.name else like.directory,
    )


def moved_ssh_destination(destination: str, host: str) -> str:
    """Replace the host in `[user@]host` or `ssh://[user@]host[:port]`."""
    if url := re.fullmatch(r"(ssh://(?:.*@)?).*?(:\d+)?", destination):
        return url[1] + (f"[{host}]" if ":" in host else host) + (url[2] or "")
    return "".join(destination.rpartition("@")[:2]) + host


def _client_changes(file: Path, old: NodeList, new: NodeList) -> Changes:
    before = read_client_file(file).addrs
    known = {spec.client for spec in old.nodes}
    # Addresses that belong to no node, such as a proxy's, stay.
    addrs = [address for address in before if address not in known]
    addrs += [spec.client for spec in new.nodes if spec.client not in known or spec.client in before]
    return {} if set(addrs) == set(before) else {file: edited(file, {"addrs": list(dict.fromkeys(addrs))})}


def _admin_changes(file: Path, old: NodeList, new: NodeList) -> Changes:
    entries, before = read_admin_file(file).entries, read_toml(file).data["nodes"]
    unmoved = {(spec.name, spec.admin) for spec in old.nodes}
    kept = {row["name"]: row for row in before}
    rows = [
        kept[spec.name]
        if spec.name in kept and (spec.name, spec.admin) in unmoved
        else {key: value for key, value in admin_entry(entries, spec)._asdict().items() if value}
        for spec in new.nodes
    ]
    return {} if rows == before else {file: edited(file, {"nodes": rows})}


def _addresses(spec: NodeSpec) -> list[Address]:
    return [parse_address(text) for text in node_addresses(spec).values()]
