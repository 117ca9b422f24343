"""The token revision: a number in `node.toml` that rises with each change of the tokens, peer secrets or CAs.

Nodes compare revisions to learn that they have missed a change. The number is in a comment, because released
versions reject unknown keys, and in `node.toml`, so that every copy of a node's files has it.
"""

import re

_LINE = re.compile(r"(?<![^\r\n\ufeff])# Token revision: ([0-9]{1,18}) ([0-9a-f]+)\b[^\r\n]*")
"""It follows any kind of line end, or a byte order mark."""


def read_revision(text: str) -> tuple[int, str]:
    """Return the revision in a `node.toml` and the digest of the credentials that it was given to, or 0 and ""."""
    return max(((int(number), digest) for number, digest in _LINE.findall(text)), default=(0, ""))


def with_revision(text: str, revision: int, digest: str) -> str:
    """Return a `node.toml` with this revision."""
    line = f"# Token revision: {revision} {digest} (set by `ticketing`; keep this line)"
    if _LINE.search(text):
        return _LINE.sub(line, text)
    return line + ("\r\n" if "\r\n" in text else "\n") + text.removeprefix("\ufeff")
