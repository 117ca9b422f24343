"""Offline checks for `config check` and `config show`."""

from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

from ticketing.common.certificates import CertificateCheck, NodeCertificate
from ticketing.common.inputs.client_file import read_admin_file, read_client_file
from ticketing.common.inputs.client_models import AdminFile, ClientFile
from ticketing.common.inputs.contexts import ContextsFile, context_warnings
from ticketing.common.inputs.layout import ADMIN_FILE, CLIENT_FILE, CONTEXTS_FILE, NODE_FILE
from ticketing.common.inputs.problems import ConfigError, Problem, config_error
from ticketing.common.inputs.reader import TomlFile, field_names, is_secret, read_toml
from ticketing.common.inputs.values import parse_token
from ticketing.common.paths import exists, is_dir, is_file
from ticketing.operate.config.directory.find import node_files
from ticketing.operate.config.identity import by_id, id_in
from ticketing.operate.config.load import LoadedNode, load_node
from ticketing.operate.config.models import NodeFile, TokensFile
from ticketing.operate.config.named_tokens import node_path, tokens_path
from ticketing.operate.config.topology import checked_hosts

_MODELS: dict[str, type] = {
    "node": NodeFile,
    "client": ClientFile,
    "admin": AdminFile,
    "contexts": ContextsFile,
}
_KINDS = {NODE_FILE: "node", CLIENT_FILE: "client", ADMIN_FILE: "admin", CONTEXTS_FILE: "contexts"}


class Checked(NamedTuple):
    """The errors and warnings of one file."""

    file: Path
    kind: str
    """`node`, `client`, `admin` or `contexts`."""
    problems: tuple[Problem, ...] = ()
    warnings: tuple[Problem, ...] = ()


class Value(NamedTuple):
    """One effective value. Secrets are masked."""

    key: str
    value: str
    source: str
    """`line N` of the file, or `default`."""


def check_path(path: Path) -> list[Checked]:
    """Check a file, or all files of a node or cluster directory and their consistency."""
    if not is_dir(path):
        return [_check_file(node_path(path))[0]]
    files = [path / name for name in _KINDS if is_file(path / name)]
    files += node_files(path).values()
    if not files:
        raise config_error(
            f"holds none of {NODE_FILE}, {CLIENT_FILE}, {ADMIN_FILE} and no node directory", file=path
        )
    found = [_check_file(file) for file in files]
    nodes = [loaded for _, loaded in found if loaded is not None]
    foreign = {problem.file: problem for problem in different_ids([*(node.file for node in nodes), *files])}
    checks = (_check_agreement(checked, loaded, nodes) if nodes else checked for checked, loaded in found)
    # The other differences of another cluster's file follow from that one cause.
    return [
        each._replace(problems=(foreign[each.file],)) if each.file in foreign else each for each in checks
    ]


def different_ids(files: Iterable[Path]) -> list[Problem]:
    """Report each of a directory's files whose cluster ID is not the one that most of them have."""
    groups = by_id({file: id_in(file) for file in dict.fromkeys(files)})
    if len(groups) < 2:
        return []
    (usual, (example, *_)), *others = groups.items()
    hint = (
        "if the file belongs to another cluster, restore this cluster's file; if only its cluster_id is wrong,"
        f" set that to {usual}"
    )
    return [
        Problem(
            file,
            key := "cluster.cluster_id" if file.name == NODE_FILE else "cluster_id",
            f"is {cluster_id}, but {example} has {usual}, so the two files name different clusters",
            read_toml(file).line(key),
            hint,
        )
        for cluster_id, group in others
        for file in group
    ]


def file_kind(path: Path) -> str:
    """Classify a file as `node`, `client`, `admin` or `contexts` by its name, or else by its content."""
    if path.name in _KINDS:
        return _KINDS[path.name]
    data = read_toml(path).data
    if "contexts" in data:
        return "contexts"
    return "client" if "addrs" in data else "admin" if "nodes" in data else "node"


def effective_values(path: Path) -> list[Value]:
    """List every value of a file, including defaults, or raise `ConfigError`.

    A node directory stands for its `node.toml`, and a cluster directory for its `client.toml`.
    """
    if is_dir(path):
        path /= NODE_FILE if exists(path / NODE_FILE) else CLIENT_FILE
    path = node_path(path)
    checked, node = _check_file(path)
    if checked.problems:
        raise ConfigError(checked.problems)
    file = read_toml(path, allow_empty=checked.kind == "contexts")
    values = list(_values(file.read(_MODELS[checked.kind]), file, ""))
    if node is not None and node.named_tokens:
        named = _values(TokensFile(tokens=node.named_tokens), read_toml(tokens_path(path)), "")
        values += [
            row._replace(source=row.source.replace("line", f"{tokens_path(path).name} line")) for row in named
        ]
    return values


def _check_file(path: Path) -> tuple[Checked, LoadedNode | None]:
    kind = "node"
    try:
        kind = file_kind(path)
        if kind == "node":
            loaded = load_node(path)
            return Checked(path, kind, (), loaded.warnings), loaded
        if kind == "contexts":
            return Checked(path, kind, (), context_warnings(path)), None
        read = read_client_file if kind == "client" else read_admin_file
        return Checked(path, kind, (), read(path).warnings), None
    except ConfigError as error:
        return Checked(path, kind, error.problems), None


def promoted_tokens(node: LoadedNode, nodes: Iterable[LoadedNode]) -> tuple[Problem, ...]:
    """Report each token that has full rights on `node` although another node limits it."""
    full = set(map(parse_token, (*node.settings.node.client_tokens, *node.settings.admin_tokens)))
    tokens = {token for other in nodes for token in other.named_tokens}
    return tuple(
        Problem(node.file, "secrets", f"gives full rights to the secret of the token {name}; remove it here")
        for name in sorted({token.name for token in tokens if full & set(map(parse_token, token.secrets))})
    )


def _check_agreement(checked: Checked, node: LoadedNode | None, nodes: list[LoadedNode]) -> Checked:
    first = nodes[0]
    if node is not None and node.settings.node.cluster != first.settings.node.cluster:
        message = f"differs from that of {first.file}: these nodes would not form a domain together"
        return checked._replace(problems=(Problem(checked.file, "cluster", message),))
    if node is not None and (differing := {*node.named_tokens} ^ {*first.named_tokens}):
        names = ", ".join(sorted({token.name for token in differing}))
        message = f"differs from {tokens_path(first.file)} in {names}; copy the right file to every node"
        checked = checked._replace(warnings=(*checked.warnings, Problem(tokens_path(node.file), "", message)))
    if (
        node is not None
        and not node.model.cluster.auto_recover
        and any(other.model.cluster.auto_recover for other in nodes)
    ):
        message = "is set for other nodes but not here, so the cluster would not recover by itself; set it"
        checked = checked._replace(
            warnings=(*checked.warnings, Problem(checked.file, "cluster.auto_recover", message))
        )
    if node is not None and node.model.cluster.recover_with != first.model.cluster.recover_with:
        message = f"differs from that of {first.file}, so recovery would need all nodes; use one value"
        checked = checked._replace(
            warnings=(*checked.warnings, Problem(checked.file, "cluster.recover_with", message))
        )
    if node is not None:
        return checked._replace(problems=promoted_tokens(node, nodes))
    if checked.kind == "admin" and not checked.problems:
        listed, size = len(read_admin_file(checked.file).nodes), len(first.settings.node.places)
        if listed != size:
            page = "docs/operations/resize.md"
            message = f"lists {listed} nodes, but {first.file} lists {size}; see {page}"
            return checked._replace(problems=(Problem(checked.file, "nodes", message),))
    return checked


def _values(value: Any, file: TomlFile, key: str) -> Iterator[Value]:
    if names := field_names(value):
        for name in names:
            yield from _values(getattr(value, name), file, f"{key}.{name}" if key else name)
    elif isinstance(value, tuple) and value and field_names(value[0]):
        for number, item in enumerate(value, start=1):
            yield from _values(item, file, f"{key}[{number}]")
    else:
        line = file.line(key)
        yield Value(key, display_value(key, value), f"line {line}" if line else "default")


def display_value(key: str, value: Any) -> str:
    """Format a value for `config show`, masking secrets."""
    if is_secret(key):
        count = len(value) if isinstance(value, tuple) else int(bool(value))
        return f"({count} not shown)" if count else "(none)"
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, tuple):
        value = ", ".join(value)
    return str(value) if value not in ("", None) else "-"


def check_certificate(node: LoadedNode) -> CertificateCheck:
    """Check a node's TLS files as the node itself does."""
    return NodeCertificate(node.tls.ca, node.tls.certificate, node.tls.key).check(checked_hosts(node.spec))
