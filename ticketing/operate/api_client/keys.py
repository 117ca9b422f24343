"""Display lock keys so that different Unicode spellings of one text can be told apart."""

import unicodedata

from ticketing.protocol.fields import escaped


def display_key(key: str) -> str:
    """Return a key as printable text.

    Keys are compared as bytes, so the NFC and NFD forms of a text are two locks that look the same. The NFD form gets
    a suffix, which is unambiguous because a key contains no space. Any other form is shown with escapes.
    """
    composed = unicodedata.normalize("NFC", key)
    if key != composed and unicodedata.is_normalized("NFD", key):
        return f"{display_key(composed)} (NFD)"
    shown = escaped(key.encode("utf-8", "surrogateescape"))
    return shown if key == composed else shown.encode("ascii", "backslashreplace").decode()


def with_token_name(client: str, token_name: str | None) -> str:
    """Put a token's name before a client's name, where a narrow column does not cut it off.

    Clients choose their own names, so one that imitates this form is quoted.
    """
    client = f'"{client}"' if client.lstrip().startswith("[") else client
    return f"[{display_key(token_name)}] {client}" if token_name else client
