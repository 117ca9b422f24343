"""Validate the number, names and addresses of the nodes, and derive values from them."""

import re

from ticketing.common.inputs.addresses import (
    ADMIN_OFFSET,
    CLIENT_PORT,
    PEER_OFFSET,
    PORT_MAX,
    Address,
    address_key,
    canonical_host,
    is_loopback,
    is_name,
    is_wildcard,
    parse_address,
    parse_destination,
)
from ticketing.common.inputs.reader import TomlFile
from ticketing.common.inputs.values import trim
from ticketing.operate.config.models import ClusterTable, NodeEntry, NodeFile
from ticketing.server.node.settings import NodeSpec

NODE_COUNTS = (1, 3, 5)

_NAME = re.compile(r"[a-z0-9](?:[a-z0-9-]{0,38}[a-z0-9])?")


def size_error(count: int) -> str:
    """Explain why a cluster cannot have `count` nodes. Return an empty string if it can."""
    if count in NODE_COUNTS:
        return ""
    why = {
        0: "there is nothing to run",
        2: "either failure loses the majority, so two nodes are less available than one",
        4: "four nodes tolerate only one failure, the same as three",
    }.get(count, "more than five nodes slow down every lock for little gain")
    return f"{count} nodes: {why}; use 3 or 5, or 1 for a standalone node"


def check_nodes(file: TomlFile, cluster: ClusterTable) -> tuple[NodeSpec, ...]:
    """Return the nodes with canonical addresses. Record errors in `file` and omit invalid nodes."""
    if error := size_error(len(cluster.nodes)):
        file.problem("cluster.nodes", error)
    standalone = len(cluster.nodes) == 1
    seen_names: dict[str, str] = {}
    seen: dict[tuple[str, int], str] = {}
    nodes = []
    hosts: list[tuple[str, str]] = []
    for number, table in enumerate(cluster.nodes, start=1):
        key = f"cluster.nodes[{number}]"
        _check_name(file, key, table.name, seen_names)
        found = _addresses(file, key, table, standalone=standalone)
        complete = True
        for role, address in found.items():
            if address is None:
                complete = False
                continue
            where = f"{key}.{role}"
            if earlier := seen.get(address_key(address)):
                file.problem(where, f"{address} is also {earlier}; every address needs its own host and port")
            seen.setdefault(address_key(address), where)
            hosts.append((where, address.host))
        if complete:
            text = {role: str(address) for role, address in found.items()}
            nodes.append(
                NodeSpec(table.name, text["client"], text.get("peer", ""), text["admin"], table.generation)
            )
    _check_mixed(file, hosts)
    return tuple(nodes)


def listen_addresses(file: TomlFile, model: NodeFile, nodes: tuple[NodeSpec, ...]) -> tuple[str, str, str]:
    """Return the client, peer and admin listen addresses. A standalone node has an empty peer address."""
    own = next((node for node in nodes if node.name == model.node.place), None)
    standalone = len(model.cluster.nodes) == 1
    chosen = []
    seen: dict[tuple[str, int], str] = {}
    for role in ("client", "peer", "admin"):
        text: str = getattr(model.listen, role)
        key = f"listen.{role}"
        if role == "peer" and standalone:
            if text:
                file.problem(key, "a standalone node has no peers; remove it")
            chosen.append("")
            continue
        address = None
        try:
            advertised = getattr(own, role) if own else ""
            address = (
                parse_address(text or advertised, default_port=_port_of(advertised)) if text or own else None
            )
        except ValueError as error:
            file.problem(key, str(error))
        if address is None:
            chosen.append("")
            continue
        if (earlier := seen.get(address_key(address))) and text:
            file.problem(key, f"{address} is also {earlier}; each listener needs its own port")
        seen.setdefault(address_key(address), key)
        chosen.append(str(address))
    return chosen[0], chosen[1], chosen[2]


def _port_of(address: str) -> int:
    return int(address.rpartition(":")[2]) if address else 0


def _check_name(file: TomlFile, key: str, name: str, seen: dict[str, str]) -> None:
    if not _NAME.fullmatch(name):
        file.problem(
            f"{key}.name",
            f"{name!r} is not a valid node name; use up to 40 of a-z, 0-9 and hyphens, for example node-1",
        )
    elif name in seen:
        file.problem(f"{key}.name", f"{name!r} is also the name of {seen[name]}")
    seen.setdefault(name, key)


def _addresses(file: TomlFile, key: str, table: NodeEntry, *, standalone: bool) -> dict[str, Address | None]:
    found: dict[str, Address | None] = {"client": _address(file, f"{key}.client", table.client)}
    if standalone:
        if table.peer:
            file.problem(f"{key}.peer", "a standalone node has no peers; remove it, or list 3 or 5 nodes")
    else:
        found["peer"] = _address_or_default(file, f"{key}.peer", table.peer, found["client"], PEER_OFFSET)
    found["admin"] = _address_or_default(file, f"{key}.admin", table.admin, found["client"], ADMIN_OFFSET)
    return found


def _address_or_default(
    file: TomlFile, key: str, text: str, client: Address | None, offset: int
) -> Address | None:
    if text:
        port = (client.port if client else CLIENT_PORT) + offset
        return _address(file, key, text, port if port <= PORT_MAX else 0)
    if client is None:
        return None
    if client.port + offset > PORT_MAX:
        file.problem(
            key,
            f"is not given, and the client port {client.port} + {offset} is above {PORT_MAX}; set it explicitly",
        )
        return None
    return Address(client.host, client.port + offset)


def _address(file: TomlFile, key: str, text: str, default_port: int = CLIENT_PORT) -> Address | None:
    try:
        return parse_destination(text, default_port=default_port)
    except ValueError as error:
        file.problem(key, str(error))
        return None


def _check_mixed(file: TomlFile, hosts: list[tuple[str, str]]) -> None:
    """Reject a mix of loopback and other addresses."""
    loopback = [key for key, host in hosts if is_loopback(host)]
    if loopback and len(loopback) < len(hosts):
        for key in loopback:
            file.problem(key, "is on loopback, where the other nodes' machines cannot reach it")


def node_addresses(node: NodeSpec) -> dict[str, str]:
    """Map `client`, `peer` and `admin` to the node's addresses. A standalone node has no `peer`."""
    return {role: address for role in ("client", "peer", "admin") if (address := getattr(node, role))}


def wildcard_listeners(node: NodeSpec) -> dict[str, str]:
    """Return the `[listen]` values for a named host, whose name may resolve differently inside a container."""
    host = parse_address(node.client).host
    if is_loopback(host) or not is_name(host):
        return {}
    return {role: f"[::]:{parse_address(address).port}" for role, address in node_addresses(node).items()}


def checked_hosts(node: NodeSpec) -> tuple[str, ...]:
    """Return the hosts for which a node's certificate must be valid. The one that peers dial comes first."""
    return tuple(
        dict.fromkeys(parse_address(text).host for text in (node.peer, node.client, node.admin) if text)
    )


def certificate_hosts(node: NodeSpec) -> tuple[str, ...]:
    """Return the hosts that a node's certificate lists, including every spelling of loopback."""
    hosts = [parse_address(address).host for address in node_addresses(node).values()]
    if any(is_loopback(host) for host in hosts):
        hosts += ["localhost", "127.0.0.1", "::1"]
    return tuple(dict.fromkeys(hosts))


def parse_host(text: str) -> str:
    """Parse the value of `--host`, or raise `ValueError`."""
    host = canonical_host(trim(text).removeprefix("tcp://"))
    if is_wildcard(host):
        raise ValueError(f"{text!r} is a wildcard address; give an address that other hosts can connect to")
    return host
