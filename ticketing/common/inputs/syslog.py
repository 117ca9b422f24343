"""Marks the lines on standard error with their priority when systemd's journal reads them. See sd-daemon(3)."""

import os
from typing import TextIO

_PRIORITIES = {"error": 3, "warning": 4, "audit": 5, "info": 6, "debug": 7}


def is_journal(stream: TextIO) -> bool:
    """Return whether a stream leads to the journal. A child with a redirected stream inherits the variable too."""
    try:
        found = os.fstat(stream.fileno())
    except OSError, ValueError, AttributeError:
        return False
    return os.environ.get("JOURNAL_STREAM") == f"{found.st_dev}:{found.st_ino}"


def with_priority(level: str, text: str) -> str:
    """Prefix each line with the priority of a log level. The journal removes the prefix."""
    return "\n".join(f"<{_PRIORITIES[level]}>{line}" for line in text.split("\n"))
