"""How client token names and notes appear in replicated state. See design/quotas.md."""

from hashlib import blake2b
from typing import Final

SEPARATOR: Final = "\n"
"""Precedes the token name in a holder's label. It ends an `H` frame, so no client can put it in its own name."""
NOTE_SEPARATOR: Final = "\r"
"""Precedes a note, which follows the client's name."""


def holder_label(client_name: str, token_name: str, note: str = "") -> str:
    """Return the text that identifies a holder in commands, records and snapshots."""
    if note:
        client_name += NOTE_SEPARATOR + note
    return client_name + SEPARATOR + token_name if token_name else client_name


def split_label(label: str) -> tuple[str, str, str]:
    """Return the client name, the note and the token name of a `holder_label`."""
    client, _, token_name = label.partition(SEPARATOR)
    name, _, note = client.partition(NOTE_SEPARATOR)
    return name, note, token_name


def owner_id_of(owner: int, token_name: str) -> int:
    """Return the 64-bit id under which an owner is queued and cancelled.

    The hash is one-way, so that a named token cannot choose an owner whose id belongs to another token.
    """
    if not token_name:
        return owner
    return int.from_bytes(blake2b(owner.to_bytes(8) + token_name.encode(), digest_size=8).digest())
