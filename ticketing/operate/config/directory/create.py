"""Create a cluster directory atomically."""

import contextlib
import datetime
import json
import os
import secrets
import shutil
import tempfile
from collections.abc import Sequence
from pathlib import Path

import msgspec

from ticketing.common.advice import Prose, cmd
from ticketing.common.durable import sync_file
from ticketing.common.inputs.addresses import (
    ADMIN_OFFSET,
    CLIENT_PORT,
    PEER_OFFSET,
    PORT_MAX,
    Address,
    is_loopback,
    parse_address,
    split_list,
)
from ticketing.common.inputs.files import reason
from ticketing.common.inputs.layout import (
    ADMIN_FILE,
    CA_FOLDER,
    CLIENT_FILE,
    NODE_FILE,
    STATE_FOLDER,
    TLS_FOLDER,
)
from ticketing.common.inputs.problems import ConfigError, Problem, config_error
from ticketing.common.paths import exists, is_dir, is_symlink
from ticketing.operate.config.directory import gitignore
from ticketing.operate.config.directory.find import is_running, node_files
from ticketing.operate.config.directory.templates import admin_toml, client_toml, node_toml
from ticketing.operate.config.external import Pair
from ticketing.operate.config.identity import new_cluster_id
from ticketing.operate.config.models import RECOVER_WITH_DEFAULT
from ticketing.operate.config.topology import certificate_hosts, parse_host, size_error
from ticketing.protocol.releases import FINISHED
from ticketing.server.node.settings import NodeSpec
from ticketing.server.node.state.initial import FIRST_TOKEN_MAX
from ticketing.server.node.state_files import PERMIT
lazy from ticketing.operate.config.issuing import make_ca, make_node_certificate


class Cluster(msgspec.Struct, frozen=True, kw_only=True):
    """The nodes, options and secrets of a new cluster."""

    places: tuple[NodeSpec, ...]
    tls: bool
    first_token: int = 0
    permit: str = ""
    """Random id of the one-time bootstrap permit. If empty, the operator must run `ticketing form`."""
    permit_made_ms: int = 0
    client_token: str
    peer_secret: str
    admin_token: str
    auto_recover: bool = False
    recover_with: str = RECOVER_WITH_DEFAULT
    name: str = ""
    ssh_user: str = ""
    """If set, `admin.toml` gets an SSH target for each node."""
    external: Pair | None = None
    """Where the hosts keep certificates from an external CA. With None, the cluster gets a CA of its own."""
    roots: bytes = b""
    """The certificates of that external CA."""
    certificate_names: tuple[str, ...] = ()
    """Further DNS names and IP addresses for every node's certificate."""
    cluster_version: int = FINISHED
    cluster_id: str = ""
    """Empty for a throwaway cluster, so that a running program accepts the next one on the same ports."""
    client_id: bool = True
    """Whether `client.toml` gets the ID too."""


def plan_cluster(
    *,
    nodes: int,
    hosts: Sequence[str] = (),
    client_port: int = CLIENT_PORT,
    tls: bool | None = None,
    first_token: int = 0,
    permit: bool = True,
    auth: bool = True,
    client_id: bool = True,
    now_ms: int,
) -> Cluster:
    """Choose an ID, addresses and secrets for a new cluster, or raise `ConfigError` with every invalid option.

    With `hosts`, all nodes use the same ports. Otherwise they use consecutive ports on loopback. TLS defaults
    to on unless the nodes are on loopback. Without `client_id`, `client.toml` omits the ID, which the libraries of
    2.0 reject.
    """
    problems: list[Problem] = []
    if error := size_error(nodes):
        raise config_error(error, key="--nodes")
    names = _hosts(hosts, nodes, problems)
    ports = [client_port] * nodes if hosts else [client_port + n for n in range(nodes)]
    if client_port < 1 or ports[-1] + ADMIN_OFFSET > PORT_MAX:
        highest = PORT_MAX - ADMIN_OFFSET - (ports[-1] - client_port)
        problems.append(
            Problem(
                None,
                "--client-port",
                f"must be from 1 to {highest}: the admin port is {ADMIN_OFFSET} higher",
            )
        )
    if not 0 <= first_token <= FIRST_TOKEN_MAX:
        problems.append(Problem(None, "--first-token", "must be from 0 to 2^61"))
    if not auth and not all(map(is_loopback, names)):
        message = (
            "works only on loopback, because anyone who reaches a node could take locks; omit it or --host"
        )
        problems.append(Problem(None, "--no-auth", message))
    if problems:
        raise ConfigError(problems)
    places = tuple(
        _node_spec(f"node-{n}", host, port, standalone=nodes == 1)
        for n, (host, port) in enumerate(zip(names, ports, strict=True), start=1)
    )
    cluster = make_cluster(
        places,
        tls=any(not is_loopback(host) for host in names) if tls is None else tls,
        first_token=first_token,
        permit=permit,
        auth=auth,
        now_ms=now_ms,
    )
    return msgspec.structs.replace(cluster, cluster_id=new_cluster_id(), client_id=client_id)


def make_cluster(
    places: Sequence[NodeSpec],
    *,
    tls: bool,
    first_token: int = 0,
    permit: bool = True,
    auth: bool = True,
    now_ms: int,
) -> Cluster:
    """Generate the secrets for a cluster of the given nodes, but no ID. Without `auth`, clients need no token."""
    return Cluster(
        places=tuple(places),
        tls=tls,
        first_token=first_token,
        permit=secrets.token_hex(16) if permit else "",
        permit_made_ms=now_ms if permit else 0,
        client_token=secrets.token_urlsafe(32) if auth else "",
        peer_secret=secrets.token_urlsafe(32),
        admin_token=secrets.token_urlsafe(32),
    )


def write_cluster(cluster: Cluster, folder: Path) -> None:
    """Write the cluster to a new or empty directory, or raise `ConfigError`.

    Files are staged in a sibling directory, so an interrupted `init` leaves no partial cluster. Files are
    created with mode 0600 and directories with mode 0700.
    """
    folder = folder.absolute()
    if problem := _occupied(folder):
        raise config_error(problem, file=folder, hint=_way_to_start_over(folder))
    try:
        folder.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        draft = Path(tempfile.mkdtemp(prefix=f".{folder.name}.", dir=folder.parent))
        try:
            _write_all(cluster, draft)
            _move(draft, folder)
        finally:
            shutil.rmtree(draft, ignore_errors=True)
    except OSError as error:
        raise config_error(f"cannot write: {reason(error)}", file=Path(error.filename or folder)) from None


def _way_to_start_over(folder: Path) -> Prose:
    """Nodes outlive their directory, and would adopt the tokens of the next cluster at that path."""
    with contextlib.suppress(ConfigError, OSError):
        if any(map(is_running, node_files(folder).values())):
            stop = cmd.NODE_STOP(all=True, config=os.path.relpath(folder))
            return (
                "its nodes are running. A second cluster needs another --dir and --client-port."
                " To start over, stop the nodes before you move or delete the directory: " + stop.unquoted
            )
    return "choose another directory with --dir, or move this one"


def _occupied(folder: Path) -> str:
    if is_symlink(folder) and not exists(folder):
        return "is a broken symbolic link"
    if not exists(folder):
        return ""
    if not is_dir(folder):
        return "already exists and is not a directory"
    if any(folder.iterdir()):
        return "already exists; nothing in it was touched"
    return ""


def _write_all(cluster: Cluster, folder: Path) -> None:
    write_secret(folder / gitignore.FILE, gitignore.EVERYTHING)
    write_secret(
        folder / CLIENT_FILE,
        client_toml(
            cluster.places,
            token=cluster.client_token,
            tls=cluster.tls,
            cluster_id=cluster.cluster_id if cluster.client_id else "",
        ).encode(),
    )
    write_secret(
        folder / ADMIN_FILE,
        admin_toml(
            cluster.places,
            token=cluster.admin_token,
            tls=cluster.tls,
            ssh_user=cluster.ssh_user,
            cluster_id=cluster.cluster_id,
        ).encode(),
    )
    for node in cluster.places:
        home = folder / node.name
        make_folder(home)
        make_folder(home / STATE_FOLDER)
        write_secret(home / NODE_FILE, _node_file(cluster, node).encode())
        if cluster.permit:
            permit = {"permit": cluster.permit, "made_ms": cluster.permit_made_ms}
            write_secret(home / STATE_FOLDER / PERMIT, json.dumps(permit).encode() + b"\n")
    if cluster.external:
        for home in (folder / CA_FOLDER, *(folder / node.name / TLS_FOLDER for node in cluster.places)):
            make_folder(home)
            write_secret(home / "ca.pem", cluster.roots)
    elif cluster.tls:
        _write_certificates(cluster, folder)


def _write_certificates(cluster: Cluster, folder: Path) -> None:
    now = datetime.datetime.now(datetime.UTC)
    ca = make_ca(f"ticketing cluster of {cluster.places[0].client}"[:64], now)
    make_folder(folder / CA_FOLDER)
    write_secret(folder / CA_FOLDER / "ca.pem", ca.certificate)
    write_secret(folder / CA_FOLDER / "ca.key", ca.key)
    for node in cluster.places:
        names = dict.fromkeys((*certificate_hosts(node), *cluster.certificate_names))
        pair = make_node_certificate(ca, node.name, list(names), now)
        home = folder / node.name / TLS_FOLDER
        make_folder(home)
        write_secret(home / "ca.pem", ca.certificate)
        write_secret(home / "node.pem", pair.certificate)
        write_secret(home / "node.key", pair.key)


def write_secret(path: Path, content: bytes) -> None:
    """Create a file with mode 0600. Fail if it exists."""
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    with os.fdopen(descriptor, "wb") as file:
        file.write(content)
        file.flush()
        sync_file(descriptor)


def make_folder(path: Path) -> None:
    """Create a directory with mode 0700."""
    path.mkdir(mode=0o700)


def _move(draft: Path, folder: Path) -> None:
    if not exists(folder):
        draft.rename(folder)
        return
    # Fill the empty directory instead of replacing it: it may be the user's working directory.
    folder.chmod(0o700)
    for child in sorted(draft.iterdir()):
        child.rename(folder / child.name)


def _node_file(cluster: Cluster, node: NodeSpec) -> str:
    exposed = not is_loopback(parse_address(node.client).host)
    return node_toml(
        node,
        cluster.places,
        client_token=cluster.client_token,
        peer_secret=cluster.peer_secret,
        admin_token=cluster.admin_token,
        first_token=cluster.first_token,
        auto_recover=cluster.auto_recover,
        recover_with=cluster.recover_with,
        name=cluster.name,
        tls=cluster.tls,
        insecure=exposed and not cluster.tls,
        cluster_version=cluster.cluster_version,
        cluster_id=cluster.cluster_id,
        external=cluster.external,
    )


def _hosts(hosts: Sequence[str], nodes: int, problems: list[Problem]) -> list[str]:
    if not hosts:
        return ["127.0.0.1"] * nodes
    found, errors = [], []
    hosts = split_list(hosts)
    if len(hosts) != nodes:
        errors.append(f"given {len(hosts)} times for {nodes} nodes; give one host per node, in order")
    for text in hosts:
        try:
            found.append(host := parse_host(text))
            if found.count(host) == 2:
                errors.append(f"{host} is given twice; omit --host to run all nodes on this machine")
        except ValueError as error:
            errors.append(str(error))
    if len(set(map(is_loopback, found))) > 1:
        errors.append("some are on loopback, where the other hosts cannot reach them")
    problems += [Problem(None, "--host", error) for error in errors]
    return found


def _node_spec(name: str, host: str, port: int, *, standalone: bool) -> NodeSpec:
    return NodeSpec(
        name=name,
        client=str(Address(host, port)),
        peer="" if standalone else str(Address(host, port + PEER_OFFSET)),
        admin=str(Address(host, port + ADMIN_OFFSET)),
    )
