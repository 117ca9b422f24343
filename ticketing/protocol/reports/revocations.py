"""What nodes and commands exchange about revoked secrets. See design/revocation.md."""

import hashlib
import hmac
from typing import Annotated

import msgspec

from ticketing.protocol.reports.models import Count, Model

FINGERPRINT_CHARS = 12
Fingerprint = Annotated[str, msgspec.Meta(pattern=rf"\A[0-9a-f]{{{FINGERPRINT_CHARS}}}\Z")]

ALL_REVOKED = "all_revoked"
"""The `reason` of a refusal for an admin token, if it and every other one in the node's files is revoked."""


def fingerprint(secret: str | bytes) -> str:
    """Return a hex prefix of the SHA-256 of a secret or a DER certificate."""
    content = secret.encode() if isinstance(secret, str) else secret
    return hashlib.sha256(content).hexdigest()[:FINGERPRINT_CHARS]


def is_fingerprint(value: object) -> bool:
    """Return whether a value has the form of a fingerprint."""
    return isinstance(value, str) and len(value) == FINGERPRINT_CHARS and not value.strip("0123456789abcdef")


def proof(key: bytes, revoked: str) -> str:
    """Return the proof that whoever revokes a fingerprint has `key`: a peer secret, or the secret itself."""
    return hmac.new(key, f"revoke {revoked}".encode(), "sha256").hexdigest()


class Revoked(Model, frozen=True):
    """The response of `GET /v1/revocations`."""

    fingerprints: tuple[str, ...] = ()


class Stored(Model, frozen=True):
    """The response of `POST /v1/revocations`."""

    stored_on: tuple[str, ...] = ()
    """The nodes that have all the fingerprints on their disks."""
    nodes: tuple[str, ...] = ()
    generation: Count = 0
    """The generation of the list in `nodes`."""

    @property
    def missing(self) -> list[str]:
        """The nodes that have not confirmed."""
        return [name for name in self.nodes if name not in self.stored_on]

    def confirms(self, *, everywhere: bool) -> bool:
        """Return whether a majority has stored the fingerprints, or with `everywhere` each node."""
        missing = len(self.missing)
        return bool(self.nodes) and (not missing if everywhere else 2 * missing < len(self.nodes))
