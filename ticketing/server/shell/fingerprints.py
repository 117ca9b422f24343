"""Identifies the credentials that a node has loaded, and detects changes to their files.

Nodes and operator commands compute the same fingerprints. A successful reload alone does not show which files a
node read, so commands compare fingerprints instead.
"""

import re
import ssl
from collections.abc import Iterable
from pathlib import Path

from ticketing.protocol.reports.models import NAMED_CREDENTIALS
from ticketing.protocol.reports.revocations import fingerprint as fingerprint
from ticketing.protocol.rights import Rights
from ticketing.server.shell.settings import ServerSettings, Signatures, TlsFiles

TRUST_KINDS = ("authorities", "peer_secrets")
"""The credentials that authenticate a peer link."""
_PEM_CERTIFICATE = re.compile(f"{ssl.PEM_HEADER}[^-]*{ssl.PEM_FOOTER}")
_SECRET_NOUNS = {
    "client_tokens": "client token",
    "peer_secrets": "peer secret",
    "admin_tokens": "admin token",
    "named_tokens": "token",
    "read_only_tokens": "read-only token",
    "authorities": "CA",
}

Loaded = dict[str, list[str]]
"""Fingerprints by kind of credential."""


def loaded_secrets(settings: ServerSettings) -> Loaded:
    """Return the fingerprints of the configured tokens and peer secrets, in configured order."""
    node = settings.node
    return {
        "client_tokens": [fingerprint(token) for token in node.client_tokens],
        "peer_secrets": [fingerprint(secret) for secret in node.peer_secrets],
        "admin_tokens": [fingerprint(token) for token in settings.admin_tokens],
        "named_tokens": [_named_fingerprint(*token) for token in node.named_tokens],
        "read_only_tokens": [_named_fingerprint(*token) for token in settings.read_only_tokens],
    }


def _named_fingerprint(secret: str, rights: Rights) -> str:
    """Return `name:secret:limits`, so that nodes with equal secrets but other limits differ."""
    limits = (f"{rights.max_held} {rights.max_waiting}".encode(), *sorted(rights.prefixes))
    return ":".join((rights.name, fingerprint(secret), fingerprint(b" ".join(limits))))


def changed_names(before: Loaded, after: Loaded) -> list[str]:
    """Return the named tokens that were added, changed or removed."""
    changed = (entry for kind in NAMED_CREDENTIALS for entry in {*before[kind]} ^ {*after[kind]})
    return sorted({entry.partition(":")[0] for entry in changed})


def changed_limits(one: Loaded, other: Loaded) -> list[str]:
    """Return the named tokens that have the same secret in both, but other limits."""
    limits = dict(entry.rsplit(":", 1) for entry in one.get("named_tokens", ()))
    entries = (entry.rsplit(":", 1) for entry in other.get("named_tokens", ()))
    return [secret.partition(":")[0] for secret, own in entries if limits.get(secret, own) != own]


def extra_secrets(loaded: Loaded, wanted: Loaded) -> list[str]:
    """Describe each secret or CA that only `loaded` has, such as `admin token 470f94fe8fd5`. Limits do not count."""

    def described(secrets: Loaded) -> set[str]:
        return {
            " ".join((noun, *entry.split(":")[:2]))
            for kind, noun in _SECRET_NOUNS.items()
            for entry in secrets.get(kind, ())
        }

    return sorted(described(loaded) - described(wanted))


def partition_loaded(loaded: Loaded, revoked: set[str]) -> tuple[Loaded, Loaded]:
    """Split credentials into those that work, and those whose fingerprint is in `revoked`."""

    def part(*, is_revoked: bool) -> Loaded:
        return {
            kind: [each for each in entries if (each.split(":")[:2][-1] in revoked) == is_revoked]
            for kind, entries in loaded.items()
        }

    return part(is_revoked=False), part(is_revoked=True)


def loaded_certificates(files: TlsFiles | None) -> Loaded:
    """Return the fingerprints of the node's certificate and its trusted CAs.

    Raises:
        OSError: A file cannot be read.
        ValueError: The certificate file contains no certificate.

    """
    if files is None:
        return {"certificate": [], "authorities": []}
    chain = _certificates(files.certificate)
    if not chain:
        raise ValueError(f"{files.certificate}: contains no PEM certificate")
    return {"certificate": chain[:1]} | loaded_authorities(files)


def loaded_authorities(files: TlsFiles) -> Loaded:
    """Like `loaded_certificates`, for the trusted CAs alone."""
    return {"authorities": sorted(_certificates(files.ca))}


def _certificates(path: Path) -> list[str]:
    text = path.read_text(encoding="ascii", errors="replace")
    return [fingerprint(ssl.PEM_cert_to_DER_cert(pem)) for pem in _PEM_CERTIFICATE.findall(text)]


def signatures(paths: Iterable[Path]) -> Signatures:
    """Return each file's signature. Call this before reading the files, so that no change is missed."""
    return {path: _signature(path) for path in paths}


def _signature(path: Path) -> tuple[int, ...] | None:
    try:
        stat = path.stat()
    except OSError:
        return None
    # Another mode or owner can make the file unreadable, which must be known before the next start.
    return stat.st_ino, stat.st_size, stat.st_mtime_ns, stat.st_mode, stat.st_uid, stat.st_gid
