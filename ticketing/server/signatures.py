"""Moved to `fingerprints`."""

from ticketing.server.fingerprints import signatures
from ticketing.server.settings import Signatures

__all__ = ["Signatures", "signatures"]
