"""Load `node.toml` into `ServerSettings`, reporting all errors at once."""

import shutil
from pathlib import Path

import msgspec

from ticketing import __version__
from ticketing.common.advice import Prose
from ticketing.common.inputs.addresses import is_loopback, parse_address, parse_destination
from ticketing.common.inputs.client_file import checked_cluster_id
from ticketing.common.inputs.files import is_comment, parse_toml, read_bytes, read_text, reason, secret_lines
from ticketing.common.inputs.layout import NODE_FILE
from ticketing.common.inputs.problems import ConfigError, Problem
from ticketing.common.inputs.reader import TomlFile, read_toml
from ticketing.common.inputs.values import parse_cluster_name
from ticketing.common.paths import is_dir, is_file, is_missing
from ticketing.common.units import MS, SECOND
from ticketing.operate.config.external import Pair, is_external, mark_for, restore_hint
from ticketing.operate.config.models import (
    CLIENT,
    HOUR_MS,
    READ_ONLY,
    RECOVER_WITH,
    SECRET_CHARS_MIN,
    NamedToken,
    NodeFile,
)
from ticketing.operate.config.named_tokens import load_named_tokens, rights_by_secret, tokens_path
from ticketing.operate.config.revision import read_revision
from ticketing.operate.config.topology import check_nodes, listen_addresses
from ticketing.protocol.releases import FINISHED
from ticketing.protocol.reports.platforms import Platform
from ticketing.protocol.reports.revocations import FINGERPRINT_CHARS, is_fingerprint
from ticketing.server.node.settings import NodeLimits, NodeSettings, NodeSpec, cluster_digest
from ticketing.server.raft.types import MIB, RaftSettings
from ticketing.server.shell.fingerprints import signatures
from ticketing.server.shell.settings import HistorySettings, ServerSettings, ShellLimits, TlsFiles

PEER_SECRETS_MAX = 2

_RELOADED = (
    "secrets.",
    "tls.",
    "cluster.name",
    "cluster.nodes",
    "cluster.generation",
    "cluster.cluster_version",
    "cluster.cluster_id",
    "node.refuse_legacy_clients",
    "node.legacy_resend",  # It has no effect, so its removal needs no restart.
)
"""The keys that `Service.reload` applies."""
_LEVELS = ("debug", "info", "warning", "error")
_FORMATS = ("auto", "text", "json")


class LoadedNode(msgspec.Struct, frozen=True):
    """A valid `node.toml` and its warnings."""

    file: Path
    settings: ServerSettings
    model: NodeFile
    warnings: tuple[Problem, ...] = ()
    named_tokens: tuple[NamedToken, ...] = ()

    @property
    def name(self) -> str:
        """The node's name."""
        return self.settings.node.place

    @property
    def spec(self) -> NodeSpec:
        """The node's entry in `[[cluster.nodes]]`."""
        return next(spec for spec in self.settings.node.places if spec.name == self.name)

    @property
    def tls(self) -> TlsFiles:
        """The TLS files of a node that is known to use TLS."""
        assert self.settings.tls is not None, f"{self.name} does not use TLS"
        return self.settings.tls

    @property
    def external_certificate(self) -> bool:
        """Whether only the node's host has its certificate and key, so that no command may issue or copy them."""
        return self.settings.tls is not None and self.settings.tls.external

    @property
    def pair(self) -> Pair:
        """The paths of the certificate and the key of a node that is known to use TLS."""
        assert self.model.tls is not None, f"{self.name} does not use TLS"
        return Pair(self.model.tls.certificate, self.model.tls.key)

    def pair_patterns(self) -> Pair:
        """Return `pair` in the form that also fits another host."""
        return self.pair.as_patterns(read_text(self.file), self.spec)

    @property
    def managed_files(self) -> list[str]:
        """The files that the cluster directory holds for this node, apart from its named tokens."""
        theirs = self.pair.edits() if self.external_certificate else ()
        return [*(name for key, name in files_by_key(self.model).items() if key not in theirs), NODE_FILE]


def load_node(
    path: Path,
    *,
    rejoin: bool | None = None,
    text: str | None = None,
    on_host: bool = False,
    external: bool = False,
) -> LoadedNode:
    """Load a node's configuration. This does not read `state/`.

    Args:
        path: The file, or the directory that contains `node.toml`.
        rejoin: Overrides `node.rejoin` if given.
        text: A draft to check in place of the file's content.
        on_host: The node is to run here, so an external certificate and its key must be readable too.
        external: Load the node as it will be after a switch to external certificates.

    Raises:
        ConfigError: Lists every error in the file.

    """
    if is_dir(path):
        path = path / NODE_FILE
    own = signatures([path.absolute(), tokens_path(path).absolute()])
    stored = read_text(path)  # Read first, so that old tokens never get a newer revision.
    file = read_toml(path) if text is None else TomlFile(path, parse_toml(path, text), text)
    model = file.read(NodeFile)
    if model is None:
        _check_incomplete_file(file)
        raise file.error()
    seen = signatures(file.beside(name).absolute() for name in files_by_key(model).values()) | own
    nodes = check_nodes(file, model.cluster)
    _check_choices(file, model)
    listen = listen_addresses(file, model, nodes)
    tokens, secrets, admin_tokens = _secrets(file, model, standalone=len(nodes) == 1)
    named = load_named_tokens(file, (*tokens, *admin_tokens, *(secret.decode() for secret in secrets)))
    if not tokens and any(token.kind == CLIENT for token in named):
        file.problem(
            "secrets.client_tokens",
            f"is empty, so the node would admit any client once {tokens_path(path).name} has no client token;"
            " list one token with full rights",
        )
    tls = _tls(file, model, nodes, external=external or is_external(text or stored), on_host=on_host)
    _check_exposure(file, model, nodes, listen, tls=tls is not None, tokens=bool(tokens))
    _check_timing(file, model)
    _check_clock(file, model)
    if model.cluster.recover_with == "majority" and not model.cluster.auto_recover:
        file.problem("cluster.recover_with", "needs automatic recovery; also set auto_recover = true")
    cluster_id = checked_cluster_id(file, "cluster.cluster_id", model.cluster.cluster_id)
    file.raise_if_invalid()
    raft = model.raft
    node = NodeSettings(
        place=model.node.place,
        places=nodes,
        generation=model.cluster.generation,
        standalone=len(nodes) == 1,
        client_tokens=tokens,
        named_tokens=rights_by_secret(named, CLIENT),
        peer_secrets=secrets,
        cluster=cluster_digest(nodes, delta_ms=model.cluster.delta_ms, first_token=model.cluster.first_token),
        first_token_floor=model.cluster.first_token,
        auto_recover=model.cluster.auto_recover,
        recover_with_majority=model.cluster.recover_with == "majority" and len(nodes) > 1,
        rejoin=model.node.rejoin if rejoin is None else rejoin,
        refuse_legacy_clients=model.node.refuse_legacy_clients,
        delta_ns=model.cluster.delta_ms * MS,
        stop_wait_ns=model.node.stop_wait_s * SECOND,
        resume_ns=model.node.resume_within_s * SECOND,
        raft=_raft(model),
        limits=NodeLimits(**{name: getattr(model.limits, name) for name in NodeLimits.__struct_fields__}),
        snapshot_bytes_per_s=raft.snapshot_bytes_per_s,
        version=__version__,
        cluster_version=model.cluster.cluster_version,
        cluster_id=cluster_id,
        admin_secrets=(*admin_tokens, *(secret for secret, _ in rights_by_secret(named, READ_ONLY))),
        listed_revoked=model.secrets.revoked,
        token_revision=read_revision(stored)[0],
    )
    settings = ServerSettings(
        node=node,
        cluster_name=model.cluster.name,
        listen_client=listen[0],
        listen_peer=listen[1],
        listen_admin=listen[2],
        state_dir=file.beside(model.node.state).absolute(),
        tls=tls,
        admin_tokens=admin_tokens,
        read_only_tokens=rights_by_secret(named, READ_ONLY),
        metrics_open=model.admin.metrics_open,
        chronyc=model.clock.chronyc,
        clock_require_authenticated=model.clock.require_authenticated,
        log_format=model.log.format,
        log_level=model.log.level,
        insecure=model.node.insecure,
        limits=ShellLimits(
            unauthenticated=model.limits.unauthenticated,
            unauthenticated_per_source=model.limits.unauthenticated_per_source,
        ),
        history=HistorySettings(
            enabled=model.history.enabled,
            max_age_ms=model.history.max_age_hours * HOUR_MS,
            max_bytes=model.history.max_mib * MIB,
        ),
        fixed=_fixed_values(model, nodes),
        files=seen,
    )
    return LoadedNode(path, settings, model, tuple(file.warnings), named)


def values_by_key(model: NodeFile) -> dict[str, object]:
    """Return every value of a `node.toml`, with defaults, under a key such as `limits.keys`."""
    tables = msgspec.to_builtins(model)
    return {f"{name}.{key}": value for name, table in tables.items() for key, value in (table or {}).items()}


def _fixed_values(model: NodeFile, nodes: tuple[NodeSpec, ...]) -> dict[str, object]:
    # A running node follows a new list, but its own listeners do not move.
    own = next(spec for spec in nodes if spec.name == model.node.place)
    addresses = {"cluster.nodes": f"{own.client} {own.peer} {own.admin}"}
    return {
        key: value for key, value in values_by_key(model).items() if not key.startswith(_RELOADED)
    } | addresses


def _check_incomplete_file(file: TomlFile) -> None:
    """Report invalid addresses even if a required key is missing."""
    cluster = file.data.get("cluster")
    nodes = cluster.get("nodes") if isinstance(cluster, dict) else None
    for number, table in enumerate(nodes if isinstance(nodes, list) else [], start=1):
        for key in ("client", "peer", "admin"):
            text = table.get(key) if isinstance(table, dict) else None
            if isinstance(text, str) and text:
                try:
                    parse_destination(text)
                except ValueError as error:
                    file.problem(f"cluster.nodes[{number}].{key}", str(error))


def _check_choices(file: TomlFile, model: NodeFile) -> None:
    names = [node.name for node in model.cluster.nodes]
    if model.node.place not in names:
        known = ", ".join(names) or "none"
        file.problem("node.place", f"{model.node.place!r} is not among cluster.nodes ({known})")
    if model.node.legacy_resend:
        file.warning(
            "node.legacy_resend",
            "has no effect, because the option could give a key two holders; remove this key, and upgrade any 0.3.0"
            " client, which may wait for its own lease to end after it loses a reply",
        )
    try:
        parse_cluster_name(model.cluster.name)
    except ValueError as error:
        file.problem("cluster.name", str(error))
    for key, value, allowed in (
        ("cluster.recover_with", model.cluster.recover_with, RECOVER_WITH),
        ("log.format", model.log.format, _FORMATS),
        ("log.level", model.log.level, _LEVELS),
    ):
        if value not in allowed:
            file.problem(key, f"must be one of {', '.join(allowed)}, not {value!r}")


def _secrets(
    file: TomlFile, model: NodeFile, *, standalone: bool
) -> tuple[tuple[str, ...], tuple[bytes, ...], tuple[str, ...]]:
    """Return the client tokens, peer secrets and admin tokens."""
    table = model.secrets
    tokens = _inline_or_file(file, model, "client_tokens", table.client_tokens)
    peers = _inline_or_file(file, model, "peer_secrets", table.peer_secrets)
    inline = ((table.admin_token,) if table.admin_token else ()) + table.admin_tokens
    admins = _inline_or_file(file, model, "admin_token", inline)
    if any((table.client_tokens, table.peer_secrets, inline)):
        file.check_mode(file.path)
    for number, token in enumerate(tokens, start=1):
        if not token:
            file.problem(
                f"secrets.client_tokens[{number}]",
                "is an empty string, which would admit any client; remove it (an empty list disables authentication)",
            )
    for number, secret in enumerate(peers, start=1):
        if len(secret) < SECRET_CHARS_MIN:
            file.problem(f"secrets.peer_secrets[{number}]", f"is shorter than {SECRET_CHARS_MIN} characters")
    if len(peers) > PEER_SECRETS_MAX:
        file.problem(
            "secrets.peer_secrets", "has more than two entries; keep the current secret and at most one other"
        )
    if not peers and not standalone and not table.peer_secrets_file:
        file.problem("secrets.peer_secrets", "is missing; nodes need it to authenticate to each other")
    if any(len(admin) < SECRET_CHARS_MIN for admin in admins):
        key = "admin_tokens" if len(table.admin_token) >= SECRET_CHARS_MIN else "admin_token"
        file.problem(f"secrets.{key}", f"is shorter than {SECRET_CHARS_MIN} characters")
    for number, entry in enumerate(table.revoked, start=1):
        if not is_fingerprint(entry):
            problem = f"must be a fingerprint of {FINGERPRINT_CHARS} digits, as `token list` shows it"
            file.problem(f"secrets.revoked[{number}]", problem)
    return tokens, tuple(secret.encode() for secret in peers), admins


def _inline_or_file(file: TomlFile, model: NodeFile, key: str, inline: tuple[str, ...]) -> tuple[str, ...]:
    path: str = getattr(model.secrets, f"{key}_file")
    if inline and path:
        file.problem(f"secrets.{key}_file", f"cannot be combined with secrets.{key}; remove one of them")
    if not path:
        return inline
    content = file.secret(f"secrets.{key}_file", path)
    if content is None:
        return ()
    if model.cluster.cluster_version < FINISHED:
        first_is_presented = key == "peer_secrets" and len(model.cluster.nodes) > 1
        _check_comments(file, f"secrets.{key}_file", file.beside(path), content, first_is_presented)
    return tuple(line.strip() for line in secret_lines(content))


def _check_comments(file: TomlFile, key: str, path: Path, content: str, first_is_presented: bool) -> None:
    """Report the comments that a node of 2.0 takes for secrets. The messages quote none, because it may be one.

    Only a disagreement about the presented peer secret is an error. Any other error would fail the reload that
    drops a commented-out token.
    """
    lines = content.split("\n")
    comments = [number for number, line in enumerate(lines, start=1) if is_comment(line)]
    if not comments:
        return
    where = f"line {comments[0]} of {path} begins with #, so this version skips it"
    if first_is_presented and not any(map(str.strip, lines[: comments[0] - 1])):
        file.problem(
            key,
            f"{where}, but a node of 2.0 presents it as the peer secret, and the two could not connect;"
            " on every node, move that line below the other secret",
        )
    else:
        file.warning(
            key,
            f"{where}, but a node of 2.0 takes each such line for a secret with full rights; delete the comments"
            " until the upgrade is finished, and if a line is a secret in use, replace that secret first",
        )


def _tls(
    file: TomlFile, model: NodeFile, nodes: tuple[NodeSpec, ...], *, external: bool, on_host: bool
) -> TlsFiles | None:
    if model.tls is None:
        return None
    if error := unreadable(file.beside(model.tls.ca)):
        file.problem("tls.ca", error)
    if on_host or not external:
        own = next((spec for spec in nodes if spec.name == model.node.place), None)
        pair = Pair(model.tls.certificate, model.tls.key)
        _check_pair(file, pair, own, model.cluster.cluster_version, on_host=on_host)
    file.check_mode(file.beside(model.tls.key), "tls.key")
    return TlsFiles(
        ca=file.beside(model.tls.ca).absolute(),
        certificate=file.beside(model.tls.certificate).absolute(),
        key=file.beside(model.tls.key).absolute(),
        external=external,
    )


def _check_pair(file: TomlFile, pair: Pair, spec: NodeSpec | None, version: int, *, on_host: bool) -> None:
    """Require a readable certificate and key. Away from the host, the cause may be a lost mark."""
    errors = {}
    for key, path in (("tls.certificate", pair.certificate), ("tls.key", pair.key)):
        if error := unreadable(file.beside(path)):
            errors[key] = error
    if not errors:
        return
    hint: Prose = ""
    may_have_agent = pair.is_absolute or is_missing(file.beside(pair.key))
    if may_have_agent and not on_host and spec and Platform.of([spec.client]) is not Platform.KUBERNETES:
        hint = restore_hint(pair, spec)
    if hint and pair.is_absolute and len(errors) == len(pair):
        message = f"lacks {mark_for(version)}, so commands expect the certificate on this machine"
        file.problem("tls.certificate", f"the file {message} ({errors['tls.certificate']})", hint)
        return
    for key, error in errors.items():
        file.problem(key, error, hint)


def unreadable(path: Path) -> str:
    """Explain why the current user cannot read a file. Return an empty string if it is readable."""
    try:
        if not is_file(path):
            return f"there is no file {path}"
        read_bytes(path)
    except ConfigError as error:
        return f"cannot read {error}"
    except OSError as error:
        return f"cannot read {path}: {reason(error)}"
    return ""


def _check_exposure(
    file: TomlFile,
    model: NodeFile,
    nodes: tuple[NodeSpec, ...],
    listen: tuple[str, str, str],
    *,
    tls: bool,
    tokens: bool,
) -> None:
    """Require TLS and a client token on non-loopback addresses, unless `insecure` is set."""
    hosts = [parse_address(node.client).host for node in nodes]
    hosts += [parse_address(text).host for text in listen if text]
    if all(is_loopback(host) for host in hosts):
        return
    note = file.warning if model.node.insecure else file.problem
    advice = "" if model.node.insecure else "; configure it, or set `insecure = true` in [node]"
    if not tls:
        note(
            "tls",
            f"is missing, and this node can be reached from other machines, so sessions can be hijacked{advice}",
        )
    if not tokens:
        note(
            "secrets.client_tokens",
            f"is missing, so anyone who reaches the client port can take locks{advice}",
        )


def _check_clock(file: TomlFile, model: NodeFile) -> None:
    if model.clock.require_authenticated and not model.clock.chronyc:
        file.problem("clock.require_authenticated", 'needs chrony; also set chronyc = "chronyc"')
    if model.clock.chronyc and shutil.which(model.clock.chronyc) is None:
        file.warning(
            "clock.chronyc",
            f"cannot find the program {model.clock.chronyc!r}; this node's clock would count as unsynchronised",
        )


def _check_timing(file: TomlFile, model: NodeFile) -> None:
    raft = model.raft
    if raft.heartbeat_ms * 4 > raft.leader_lease_ms:
        file.problem(
            "raft.heartbeat_ms",
            f"must be at most a quarter of leader_lease_ms ({raft.leader_lease_ms}), not {raft.heartbeat_ms}",
        )
    if raft.election_timeout_min_ms < raft.leader_lease_ms:
        file.problem(
            "raft.election_timeout_min_ms",
            f"must be at least leader_lease_ms ({raft.leader_lease_ms}), not {raft.election_timeout_min_ms}",
        )
    if raft.election_timeout_max_ms < raft.election_timeout_min_ms * 3 // 2:
        file.problem(
            "raft.election_timeout_max_ms",
            "must be at least one and a half times election_timeout_min_ms"
            f" ({raft.election_timeout_min_ms}), not {raft.election_timeout_max_ms}: votes would split",
        )
    if raft.quorum_check_ms < raft.election_timeout_min_ms:
        file.problem(
            "raft.quorum_check_ms",
            f"must be at least election_timeout_min_ms ({raft.election_timeout_min_ms}),"
            f" not {raft.quorum_check_ms}",
        )
    if raft.uncommitted_bytes_reserved * 2 > raft.uncommitted_bytes_max:
        file.problem(
            "raft.uncommitted_bytes_reserved",
            f"must be at most half of uncommitted_bytes_max ({raft.uncommitted_bytes_max})",
        )


def files_by_key(model: NodeFile) -> dict[str, str]:
    """Return the secret and TLS files that `node.toml` names, as they are written there, by their keys."""
    names = {
        "secrets.client_tokens_file": model.secrets.client_tokens_file,
        "secrets.peer_secrets_file": model.secrets.peer_secrets_file,
        "secrets.admin_token_file": model.secrets.admin_token_file,
    }
    if model.tls is not None:
        names |= {"tls.ca": model.tls.ca, "tls.certificate": model.tls.certificate, "tls.key": model.tls.key}
    return {key: name for key, name in names.items() if name}


def _raft(model: NodeFile) -> RaftSettings:
    table = model.raft
    return RaftSettings(
        heartbeat_ns=table.heartbeat_ms * MS,
        election_timeout_min_ns=table.election_timeout_min_ms * MS,
        election_timeout_max_ns=table.election_timeout_max_ms * MS,
        leader_lease_ns=table.leader_lease_ms * MS,
        quorum_check_ns=table.quorum_check_ms * MS,
        uncommitted_bytes_max=table.uncommitted_bytes_max,
        uncommitted_bytes_reserved=table.uncommitted_bytes_reserved,
        inflight_bytes_max=table.inflight_bytes_max,
        log_keep_bytes=table.log_keep_bytes,
        learner_log_bytes_max=table.learner_log_bytes_max,
    )
