"""Load and validate a node's named tokens.

They have their own file beside `node.toml`, which does not refer to it.
"""

import re
from collections.abc import Iterable
from pathlib import Path

from ticketing.common.inputs.files import read_bytes
from ticketing.common.inputs.layout import TOKENS_SUFFIX
from ticketing.common.inputs.problems import ConfigError
from ticketing.common.inputs.reader import TomlFile, read_toml
from ticketing.common.inputs.values import parse_token
from ticketing.common.paths import exists, lexists
from ticketing.operate.config.models import CLIENT, READ_ONLY, SECRET_CHARS_MIN, NamedToken, TokensFile
from ticketing.protocol.fields import key_problem
from ticketing.protocol.rights import Rights

TOKENS_MAX = 100
"""Bounds the work of a handshake and the number of metric series."""
PREFIXES_MAX = 32
SECRETS_MAX = 2


def tokens_path(node_file: Path) -> Path:
    """Return the file of named tokens that belongs to a node's configuration file."""
    return node_file.with_suffix(TOKENS_SUFFIX)


def node_path(file: Path) -> Path:
    """Reverse `tokens_path`, because named tokens are valid only together with their node. Other paths stay."""
    is_tokens = file.name.endswith(TOKENS_SUFFIX) and exists(file)
    return file.with_name(f"{file.name.removesuffix(TOKENS_SUFFIX)}.toml") if is_tokens else file


def tokens_content(node_file: Path) -> bytes | None:
    """Return the content of a node's file of named tokens, or None if it has none."""
    path = tokens_path(node_file)
    return read_bytes(path) if exists(path) else None


def name_problem(name: str) -> str | None:
    """Return why a token cannot have this name. The name is not quoted, in case it is a pasted secret."""
    if re.fullmatch(r"[a-z0-9][a-z0-9_-]{0,31}", name):
        return None
    return "must be 1 to 32 of a-z, 0-9, hyphen and underscore, starting with a letter or digit"


def prefix_problem(prefix: str) -> str | None:
    """Return why a text cannot be a key prefix."""
    if not prefix:
        return "is empty, which would allow every key"
    if not prefix.isprintable():
        return f"{prefix[:60]!r} contains an invisible character; retype it"
    problem = key_problem(prefix.encode())
    return problem and f"no key can start with {prefix[:60]!r}: {problem}"


def rights_by_secret(tokens: Iterable[NamedToken], kind: str) -> tuple[tuple[str, Rights], ...]:
    """Pair each secret of one kind with its rights."""
    return tuple(
        (
            secret,
            Rights(token.name, tuple(map(str.encode, token.prefixes)), token.max_held, token.max_waiting),
        )
        for token in tokens
        if token.kind == kind
        for secret in token.secrets
    )


def load_named_tokens(node: TomlFile, full_secrets: Iterable[str]) -> tuple[NamedToken, ...]:
    """Read the named tokens that belong to `node`, and record errors and warnings there."""
    path = tokens_path(node.path)
    if not lexists(path):
        return ()
    try:
        file = read_toml(path, allow_empty=True)
        tokens = (file.read(TokensFile) or TokensFile()).tokens
        _check_tokens(file, tokens, set(map(parse_token, full_secrets)))
        file.raise_if_invalid()
    except ConfigError as error:
        node.problems += error.problems
        return ()
    file.check_mode(path)
    node.warnings += file.warnings
    return tokens


def _check_tokens(file: TomlFile, tokens: tuple[NamedToken, ...], used_secrets: set[str]) -> None:
    if len(tokens) > TOKENS_MAX:
        file.problem("tokens", f"has {len(tokens)} entries; the limit is {TOKENS_MAX}")
        return
    for index, token in enumerate(tokens):
        key = f"tokens[{index + 1}]"
        if problem := name_problem(token.name):
            file.problem(f"{key}.name", problem)
        elif any(other.name == token.name for other in tokens[:index]):
            file.problem(f"{key}.name", f"{token.name} is used twice; rename or remove one entry")
        if not 1 <= len(token.secrets) <= SECRETS_MAX:
            file.problem(f"{key}.secrets", "must list one secret, or two during a rotation")
        for secret in map(parse_token, token.secrets):
            if len(secret) < SECRET_CHARS_MIN:
                file.problem(f"{key}.secrets", f"has a secret shorter than {SECRET_CHARS_MIN} characters")
            elif secret in used_secrets:
                file.problem(f"{key}.secrets", "repeats the secret of another token; give each token its own")
            used_secrets.add(secret)
        _check_limits(file, key, token, written=set(file.data["tokens"][index]))


def _check_limits(file: TomlFile, key: str, token: NamedToken, written: set[str]) -> None:
    if token.kind == READ_ONLY:
        for name in sorted(written & {"prefixes", "max_held", "max_waiting"}):
            file.problem(
                f"{key}.{name}", "does not apply to a read-only token, which sees all keys; remove it"
            )
    elif token.kind != CLIENT:
        file.problem(f"{key}.kind", f'must be "{CLIENT}" or "{READ_ONLY}"')
    elif "prefixes" not in written:  # A lost line must not widen the scope.
        file.problem(f"{key}.prefixes", "is missing; list the allowed key prefixes, or write [] for all keys")
    if len(token.prefixes) > PREFIXES_MAX:
        file.problem(f"{key}.prefixes", f"has {len(token.prefixes)} entries; the limit is {PREFIXES_MAX}")
    for problem in filter(None, map(prefix_problem, token.prefixes)):
        file.problem(f"{key}.prefixes", problem)
