"""Plan changes to the nodes' named tokens. Nothing here writes a file."""

import re
import tomllib
from collections.abc import Sequence
from typing import Any

import msgspec
lazy import tomlkit

from ticketing.common.advice import cmd
from ticketing.common.inputs.files import read_text
from ticketing.common.inputs.problems import config_error
from ticketing.common.inputs.values import parse_token
from ticketing.common.paths import exists
from ticketing.operate.config.credentials.secret_files import KINDS, secrets_of
from ticketing.operate.config.directory.cluster import ClusterDirectory
from ticketing.operate.config.directory.journal import Changes
from ticketing.operate.config.directory.records import ROTATION_PREFIX
from ticketing.operate.config.load import LoadedNode
from ticketing.operate.config.models import CLIENT, NamedToken
from ticketing.operate.config.named_tokens import TOKENS_MAX, tokens_path

HEADER = """\
# Named tokens. Change them with `ticketing token`, and keep them equal on all nodes.
# This file holds secrets: keep it at mode 0600. Never copy one into node.toml, where it would get full rights.
"""
_ENTRY_START = re.compile(r"(?m)((?:^[ \t]*#.*\n)*+^[ \t]*\[\[[ \t]*tokens[ \t]*\]\])")
"""A table header together with the comment lines directly above it."""


def token_names(nodes: Sequence[LoadedNode]) -> list[str]:
    """Return the names of the tokens that any of the nodes has."""
    return sorted({token.name for node in nodes for token in node.named_tokens})


def find_named(nodes: Sequence[LoadedNode], name: str) -> NamedToken | None:
    """Return the token with this name. Raise `ConfigError` if the nodes define it differently."""
    found = {token: node for node in nodes for token in node.named_tokens if token.name == name}
    if len(found) > 1:
        files = " and ".join(str(tokens_path(node.file)) for node in found.values())
        raise config_error(f"the token {name} differs in {files}", hint="copy the right file to every node")
    return next(iter(found), None)


def name_of_secret(nodes: Sequence[LoadedNode], secret: str) -> str | None:
    """Return the name of the token that has this secret, if it is a named token."""
    tokens = (token for node in nodes for token in node.named_tokens)
    return next((t.name for t in tokens if parse_token(secret) in map(parse_token, t.secrets)), None)


def secret_in_use(cluster: ClusterDirectory, token: NamedToken) -> str:
    """Return the secret to hand out. During a rotation, that is the old one until every node has the new one."""
    rotation = cluster.operations.rotations.get(ROTATION_PREFIX + token.name)
    return token.secrets[0 if rotation and not rotation.announced else -1]


def put_named(nodes: Sequence[LoadedNode], token: NamedToken) -> Changes:
    """Add a token to every node, or replace the one with its name."""
    changes: Changes = {}
    for node in nodes:
        others = [other for other in node.named_tokens if other.name != token.name]
        taken = [secret for other in others for secret in other.secrets]
        taken += [secret for kind in KINDS for secret in secrets_of(node, kind)]
        if set(map(parse_token, token.secrets)) & set(map(parse_token, taken)):
            raise config_error("another token has that secret", hint="omit --from to generate a new one")
        if len(others) >= TOKENS_MAX:
            raise config_error(f"the limit of {TOKENS_MAX} named tokens is reached", hint="remove one first")
        if token.kind == CLIENT and not secrets_of(node, "client"):
            hint = (
                "turn authentication on with " + cmd.TOKEN_ADD + "; clients without a token then lose access"
            )
            raise config_error("admits any client, so limits would have no effect", file=node.file, hint=hint)
        changes |= _set_entry(node, token.name, token)
    return changes


def remove_named(nodes: Sequence[LoadedNode], name: str) -> Changes:
    """Remove a token from every node that has it."""
    return {path: content for node in nodes for path, content in _set_entry(node, name, None).items()}


def _set_entry(node: LoadedNode, name: str, token: NamedToken | None) -> Changes:
    """Rewrite one table. The text is split by hand, because tomlkit ties a comment to the table above it."""
    current = {own.name: own for own in node.named_tokens}
    if current.get(name) == token:
        return {}
    path = tokens_path(node.file)
    text = read_text(path).removeprefix("\ufeff") if exists(path) else HEADER
    header, *parts = _ENTRY_START.split(text)
    if len(parts) != 2 * len(current) or tomllib.loads(header):
        raise config_error("cannot be edited automatically; use one [[tokens]] table per token", file=path)
    entries = {own: start + rest for own, start, rest in zip(current, parts[::2], parts[1::2], strict=True)}
    if token is None:
        del entries[name]
    else:
        document: Any = tomlkit.parse(entries.get(name, "[[tokens]]").rstrip() + "\n")
        table = document["tokens"][0]
        for key, value in msgspec.structs.asdict(token).items():
            value = list(value) if isinstance(value, tuple) else value
            if value is None or (key == "prefixes" and token.kind != CLIENT):
                table.pop(key, None)
            elif table.get(key) != value:
                table[key] = value
        entries[name] = tomlkit.dumps(document)
    return {path: "\n".join(f"{part.rstrip()}\n" for part in (header, *entries.values()) if part).encode()}
