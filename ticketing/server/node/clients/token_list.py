"""The description of its tokens that a node sends to its peers. It contains no secret."""

from hashlib import blake2b

import msgspec

RightsFields = tuple[str, tuple[bytes, ...], int | None, int | None]
"""The fields of `Rights`. msgspec cannot decode that class once mypyc has compiled it."""


class TokenList(msgspec.Struct, frozen=True, array_like=True):
    """The client and admin tokens in one node's files. Secrets appear as their `secret_id`."""

    revision: int
    client: dict[bytes, RightsFields]
    """Without authentication, this has the empty secret."""
    admin: tuple[bytes, ...]
    """Sorted, so that equal sets compare equal."""

    def same_tokens(self, other: TokenList) -> bool:
        """Return whether two lists differ at most in their revisions."""
        return self.client == other.client and self.admin == other.admin


class TokenReport(msgspec.Struct, frozen=True, array_like=True):
    """A peer message. A node sends it first on each new link, and again after each reload."""

    tokens: TokenList
    new_link: bool
    """The sender had these tokens before the link came up, so the receiver may have missed their arrival."""


def secret_id(secret: str) -> bytes:
    """Return the one-way hash that stands for a trimmed secret between nodes."""
    return blake2b(secret.encode(), digest_size=16).digest()


def encode_report(report: TokenReport) -> bytes:
    """Encode a report as the payload of a peer frame."""
    return msgspec.msgpack.encode(report)


def decode_report(payload: bytes) -> TokenReport:
    """Decode a report, or raise `msgspec.DecodeError`."""
    return msgspec.msgpack.decode(payload, type=TokenReport)
