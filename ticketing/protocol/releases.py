"""Which releases may run beside this one. design/compatibility.md has the rules."""

import re

_OLDEST = (2, 0)
OLDEST = ".".join(map(str, _OLDEST))

UNFINISHED = 1
"""The cluster version of a `node.toml` without the key."""
WEIGHTS = 2
"""The cluster version that allows weights. It is the highest one that 2.0 supports."""
FINISHED = 3
"""The highest cluster version that this release supports. `init` and `finish-upgrade` set it."""


def is_too_old(version: str) -> bool:
    """Return whether a version precedes `OLDEST`. No format number tells, because earlier releases have the same."""
    found = re.match(r"(\d{1,9})\.(\d{1,9})", version)
    return found is not None and (int(found[1]), int(found[2])) < _OLDEST
