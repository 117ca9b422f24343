"""The list of revoked secrets in `node.toml`. See design/revocation.md. Nothing here writes a file."""

from collections.abc import Collection, Iterable, Iterator, Sequence
from pathlib import Path

from ticketing.common.advice import cmd
from ticketing.common.inputs.files import read_bytes
from ticketing.common.inputs.problems import config_error
from ticketing.common.inputs.values import parse_token, token_spellings
from ticketing.operate.config.credentials.secret_files import by_fingerprint
from ticketing.operate.config.directory.journal import Changes
from ticketing.operate.config.directory.records import Removal
from ticketing.operate.config.edit import edited_text
from ticketing.operate.config.load import LoadedNode
from ticketing.operate.config.named_tokens import tokens_path
from ticketing.operate.config.stored_form import table_in, takes_keys
from ticketing.protocol.reports.revocations import fingerprint, is_fingerprint

LISTED_MAX = 10_000
"""The files of five nodes then still fit into one Kubernetes Secret."""
_MAKE_ROOM = "to make room, see docs/operations/credentials/clear-the-revocations.md"


def listed_by(nodes: Iterable[LoadedNode]) -> set[str]:
    """Return the fingerprints that any of these nodes' files lists as revoked."""
    return {each for node in nodes for each in node.settings.node.listed_revoked}


def listed_in(content: bytes) -> list[str]:
    """Return the fingerprints that a `node.toml` lists as revoked, oldest first. The file may be damaged."""
    found = table_in(content.decode(errors="replace"), "secrets").get("revoked")
    return [each for each in found if is_fingerprint(each)] if isinstance(found, list) else []


def with_revoked(
    content: bytes, fingerprints: Iterable[str], path: Path, *, first: Sequence[str] = ()
) -> bytes:
    """Return a `node.toml` that also lists as many of these as fit. A file that 2.0 must still read stays as it is.

    If not all fit, those in `first` push out the others. The caller then reports the `overflow`.
    """
    text, present = content.decode("utf-8-sig"), listed_in(content)
    wanted = [*present, *sorted({*fingerprints, *first} - set(present))]
    if len(wanted) > LISTED_MAX:
        wanted = list(dict.fromkeys([*first, *wanted]))[: max(LISTED_MAX, len(present))]
    if set(wanted) == set(present) or not takes_keys(text):
        return content
    return edited_text(text, {"secrets.revoked": wanted}, path).encode()


def keeping(
    nodes: Sequence[LoadedNode], fingerprints: Collection[str], changes: Changes | None = None
) -> Changes:
    """Return `changes`, extended so that every `node.toml` lists as many of these earlier revocations as fit."""
    changes = dict(changes or {})
    for node in nodes:
        if not listed_by([node]).issuperset(fingerprints):
            before = changes.get(node.file) or read_bytes(node.file)
            if (after := with_revoked(before, fingerprints, node.file)) != before:
                changes[node.file] = after
    return changes


def revoking(
    nodes: Sequence[LoadedNode], fingerprints: Collection[str], changes: Changes | None = None
) -> Changes:
    """Like `keeping`, for a revocation that reaches the nodes only through the files.

    Raises:
        ConfigError: A file has no room, so nothing would keep the secret from coming back.

    """
    for node in nodes:
        listed = listed_by([node])
        if (new := set(fingerprints) - listed) and len(listed) + len(new) > LISTED_MAX:
            raise config_error(
                f"lists {len(listed):,} revoked secrets and has no room for {', '.join(sorted(new))}, so that secret"
                " was not removed from the files",
                file=node.file,
                hint="running nodes hold more, so pass the secret's fingerprint to "
                + cmd.TOKEN_REMOVE
                + f", without --files-only; {_MAKE_ROOM}",
            )
    return keeping(nodes, fingerprints, changes)


def overflow(fingerprints: Collection[str]) -> str:
    """Return a warning if `node.toml` cannot list all of these, and otherwise an empty string."""
    if len(fingerprints) <= LISTED_MAX:
        return ""
    return (
        f"{len(fingerprints):,} secrets are revoked, but node.toml lists at most {LISTED_MAX:,}, so old files can"
        f" bring back each of the others unless a node has it in state/; {_MAKE_ROOM}"
    )


def is_among(secret: str, fingerprints: Collection[str]) -> bool:
    """Return whether a secret has one of these fingerprints, with or without its padding."""
    return any(fingerprint(spelling) in fingerprints for spelling in token_spellings(secret))


def revocable(nodes: Sequence[LoadedNode], kind: str, fingerprints: Iterable[str]) -> set[str]:
    """Return those of these fingerprints of unnamed secrets that their removal revokes.

    One secret can be both a client token and an admin token. A revocation would end both, so only the removal of the
    second one revokes that secret. Peer secrets are never revoked.
    """
    if kind == "peer":
        return set()
    others = by_fingerprint(nodes, "admin" if kind == "client" else "client")
    staying = set(map(parse_token, others.values()))
    shared = [
        each for each in (by_fingerprint(nodes, kind) | others).values() if parse_token(each) in staying
    ]
    return set(fingerprints) - {
        fingerprint(spelling) for each in shared for spelling in token_spellings(each)
    }


def leftovers(node: LoadedNode, revoked: Collection[str]) -> Iterator[tuple[Path, Removal]]:
    """Yield each revoked token that a node's files still have, as its file and the removal that it needs."""
    table = node.model.secrets
    for kind, secrets, name in (
        ("client", node.settings.node.client_tokens, table.client_tokens_file),
        ("admin", node.settings.admin_tokens, table.admin_token_file),
    ):
        if found := [fingerprint(secret) for secret in secrets if is_among(secret, revoked)]:
            yield node.file.parent / name if name else node.file, Removal(kind, found)
    for token in node.named_tokens:
        if found := [fingerprint(secret) for secret in token.secrets if is_among(secret, revoked)]:
            whole = len(found) == len(token.secrets)
            yield tokens_path(node.file), Removal(token.kind, found, [], token.name, whole)
