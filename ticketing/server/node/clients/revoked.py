"""The fingerprints of the secrets that a node knows to be revoked. See design/revocation.md#the-set."""

from collections.abc import Iterable

from ticketing.common.inputs.values import parse_token, token_spellings
from ticketing.protocol.reports.revocations import fingerprint

REVOKED_MAX = 50_000
"""So many fit into one state file and into one peer frame."""


def fingerprints_of(secret: str) -> set[str]:
    """Return the fingerprint of each spelling of a secret."""
    return {fingerprint(spelling) for spelling in token_spellings(secret)}


class RevokedSet:
    """Only grows."""

    def __init__(self, stored: Iterable[str]) -> None:
        self.fingerprints = frozenset(stored)

    def has(self, secret: str) -> bool:
        """Return whether a secret is revoked."""
        return bool(self.fingerprints) and not self.fingerprints.isdisjoint(fingerprints_of(secret))

    def add(self, fingerprints: Iterable[str], secrets: Iterable[str]) -> list[str]:
        """Add fingerprints while there is room, and return the new ones.

        A revoked one of `secrets` is also added without its padding, so that other padding does not bring it back.
        """
        wanted = self.fingerprints.union(fingerprints)
        trimmed = {fingerprint(parse_token(each)) for each in secrets if fingerprint(each) in wanted}
        new = sorted((wanted | trimmed) - self.fingerprints)[: max(0, REVOKED_MAX - len(self.fingerprints))]
        if new:
            self.fingerprints = self.fingerprints.union(new)
        return new
