"""Plan changes to client tokens, peer secrets and admin tokens. Nothing here writes a file.

A `kind` is `client`, `peer` or `admin`. Each node lists its secrets oldest first, except during the last phase
of a peer secret rotation.
"""

from collections.abc import Sequence
from pathlib import Path

from ticketing.common.advice import cmd
from ticketing.common.inputs.client_file import read_admin_file, read_client_file
from ticketing.common.inputs.files import is_secret_line, read_text
from ticketing.common.inputs.layout import ADMIN_FILE, CLIENT_FILE
from ticketing.common.inputs.problems import config_error
from ticketing.common.inputs.reader import read_toml
from ticketing.common.inputs.values import parse_token
from ticketing.common.paths import is_file
from ticketing.operate.config.directory.journal import Changes
from ticketing.operate.config.edit import edited
from ticketing.operate.config.load import PEER_SECRETS_MAX, LoadedNode
from ticketing.protocol.releases import FINISHED
from ticketing.server.shell.fingerprints import fingerprint

KINDS = {"client": "client_tokens", "peer": "peer_secrets", "admin": "admin_token"}
"""The key of each kind under `[secrets]`."""
USER_FILES = {"client": CLIENT_FILE, "admin": ADMIN_FILE}
"""The file through which applications or operators use each kind. Only nodes use peer secrets."""


def secrets_of(node: LoadedNode, kind: str) -> tuple[str, ...]:
    """Return the secrets that a node's files accept."""
    if kind == "peer":
        return tuple(secret.decode() for secret in node.settings.node.peer_secrets)
    return node.settings.node.client_tokens if kind == "client" else node.settings.admin_tokens


def by_fingerprint(nodes: Sequence[LoadedNode], kind: str) -> dict[str, str]:
    """Return every secret that any of the nodes accepts, keyed by fingerprint."""
    return {fingerprint(secret): secret for node in nodes for secret in secrets_of(node, kind)}


def partly_added(nodes: Sequence[LoadedNode], kind: str) -> str | None:
    """Return a secret that was appended to the list of some nodes but not of all."""
    lists = [secrets_of(node, kind) for node in nodes]
    return next((values[-1] for values in lists if values and values[:-1] in lists), None)


def user_file(root: Path, kind: str) -> Path | None:
    """Return the `client.toml` or `admin.toml` that uses this kind, if there is one."""
    return root / USER_FILES[kind] if kind in USER_FILES and is_file(root / USER_FILES[kind]) else None


def token_in_use(file: Path, nodes: Sequence[LoadedNode], kind: str) -> str:
    """Return the token of `client.toml` or `admin.toml`, spelled as the nodes spell it."""
    token = read_client_file(file).token if kind == "client" else read_admin_file(file).token
    known = by_fingerprint(nodes, kind).values()
    return next((secret for secret in known if parse_token(secret) == parse_token(token)), token)


def use_token(file: Path, token: str) -> Changes:
    """Switch `client.toml` or `admin.toml`, or its token file, to `token`."""
    if name := read_toml(file).data.get("token_file"):
        return secret_file(file.parent / name, [token])
    return {file: edited(file, {"token": token})}


def secret_file(path: Path, values: Sequence[str], *, keep_comments: bool = True) -> Changes:
    """Give a file of secrets exactly these, in this order. Raise `ConfigError` if one would read as a comment."""
    if not all(map(is_secret_line, values)):
        raise config_error(
            "cannot hold a secret that begins with #, because that starts a comment",
            file=path,
            hint="replace that secret with " + cmd.TOKEN_ROTATE,
        )
    old = read_text(path).rstrip("\n").split("\n") if keep_comments and is_file(path) else []
    kept = [line for line in old if not is_secret_line(line) or line.strip() in values]
    unwritten = iter(values)
    lines = [next(unwritten, "") if is_secret_line(line) else line for line in kept]
    return {path: "".join(f"{line}\n" for line in (*lines, *unwritten)).lstrip("\n").encode()}


def add_secret(nodes: Sequence[LoadedNode], kind: str, secret: str) -> Changes:
    """Append a secret wherever it is missing. Peers keep presenting their first secret."""
    changes: Changes = {}
    for node in nodes:
        if secret not in (values := secrets_of(node, kind)):
            if kind == "peer" and len(values) >= PEER_SECRETS_MAX:
                hint = "finish that rotation first: " + cmd.TOKEN_REMOVE(kind="peer", old=True)
                raise config_error("already has two peer secrets", file=node.file, hint=hint)
            changes |= set_secrets(node, kind, (*values, secret))
    return changes


def present_peer_secret(nodes: Sequence[LoadedNode], secret: str) -> Changes:
    """Move a peer secret to the front, so that nodes present it while they still accept the other."""
    changes: Changes = {}
    for node in nodes:
        changes |= set_secrets(node, "peer", sorted(secrets_of(node, "peer"), key=lambda own: own != secret))
    return changes


def remove_secrets(
    nodes: Sequence[LoadedNode], kind: str, removed: Sequence[str], keep: str | None
) -> Changes:
    """Remove secrets. Raise `ConfigError` if a node would be left with none, or does not have `keep`."""
    changes: Changes = {}
    hint = "add the new one to every node first: " + cmd.TOKEN_ADD(kind=kind)
    for node in nodes:
        values = secrets_of(node, kind)
        remaining = [value for value in values if value not in removed]
        if values and not remaining:
            raise config_error(f"would be left without any {kind} token", file=node.file, hint=hint)
        if values and keep and keep not in remaining:
            raise config_error(
                f"lacks {fingerprint(keep)}, which would stay in use", file=node.file, hint=hint
            )
        changes |= set_secrets(node, kind, remaining)
    return changes


def set_secrets(node: LoadedNode, kind: str, values: Sequence[str]) -> Changes:
    """Set a node's secrets in `node.toml` or in the file that it names."""
    if tuple(values) == secrets_of(node, kind):
        return {}
    if name := getattr(node.model.secrets, f"{KINDS[kind]}_file"):
        # A node of 2.0 would take each comment for a secret.
        finished = node.model.cluster.cluster_version >= FINISHED
        return secret_file(node.file.parent / name, values, keep_comments=finished)
    edits: dict[str, object] = {f"secrets.{KINDS[kind]}": list(values)}
    if kind == "admin":
        edits = {"secrets.admin_token": values[0] if values else "", "secrets.admin_tokens": list(values[1:])}
    return {node.file: edited(node.file, edits)}
