"""The token revision: a number in `node.toml` that rises with each change of the tokens, peer secrets or CAs.

Nodes compare revisions to learn that they have missed a change. The number is in `node.toml`, so that every copy of a
node's files has it. Below cluster version 3 it is in a comment; see `stored_form.py`.
"""

import re

from ticketing.operate.config.stored_form import comment_line, table_in, takes_keys
lazy from ticketing.operate.config.edit import edited_text

_COMMENT = comment_line(r"# Token revision: ([0-9]{1,18}) ([0-9a-f]+)\b")
_KEYS = re.compile(r"(?m)^revision(?:_digest)? = .*\n")
"""The lines as `with_revision` writes them."""


def read_revision(text: str) -> tuple[int, str]:
    """Return the revision in a `node.toml` and the digest of the credentials that it was given to, or 0 and ""."""
    found = [(int(number), digest) for number, digest in _COMMENT.findall(text)]
    table = table_in(text, "secrets")
    number, digest = table.get("revision", 0), table.get("revision_digest", "")
    if isinstance(number, int) and isinstance(digest, str):
        found.append((number, digest))
    return max(found, default=(0, ""))


def with_revision(text: str, revision: int, digest: str) -> str:
    """Return a `node.toml` with this revision, in the form that its cluster version allows."""
    values = {"secrets.revision": revision, "secrets.revision_digest": digest}
    text = _COMMENT.sub("", text).removeprefix("\ufeff")
    if takes_keys(text):
        return edited_text(text, values)
    if table_in(text, "secrets").keys() & {"revision", "revision_digest"}:
        text = edited_text(text, dict.fromkeys(values))
    line = f"# Token revision: {revision} {digest} (set by `ticketing`; keep this line)"
    return line + ("\r\n" if "\r\n" in text else "\n") + text


def without_revision(content: bytes) -> bytes:
    """Return a `node.toml` as it was before `with_revision` gave it its first revision."""
    return _KEYS.sub("", _COMMENT.sub("", content.decode(errors="replace"))).encode()
