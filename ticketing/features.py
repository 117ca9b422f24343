"""Which log entries and messages a process understands.

A process encodes its feature level in its incarnation, as the number of trailing zero bits. Raft's configuration
therefore gives every leader the level of every member, even an unreachable one. Versions without feature levels draw
odd incarnations, which is level 0.
"""

from __future__ import annotations

GROUPS = 1
"""Key sets and semaphores."""
PROMISE_WITH_BOUND = 1
"""Bootstrap promises that carry a lease bound."""
RESIZE = 2
"""Versioned node lists, and changes between three and five voters."""
READERS = 2
"""Shared locks, and semaphores whose holders have different limits."""
TOKEN_MARK = 2
"""Bootstrap promises that carry a fencing token mark, and proposals to recover automatically."""
RESUME = 3
"""Members that return after their process has exited, and proposals to discard a live domain."""
RAISE_TOKENS = 4
"""The log command that raises the fencing tokens after a resume."""
CURRENT = 4
COVERS = 5
"""The incarnation names its directory, and the process keeps covers unless that id is 0.

Only `recover_with = "majority"` uses this level, because version 1.2 cannot resume a member that has it.
"""
_DIRECTORY_SHIFT = 37
"""Leaves 26 random bits to tell a node's directories apart, and 31 for the processes of one directory."""


def new_incarnation(random_bytes: bytes) -> int:
    """Turn 8 random bytes into a 63-bit incarnation of the current level."""
    return (int.from_bytes(random_bytes) >> (CURRENT + 1) | 1) << CURRENT


def in_directory(incarnation: int, directory: int) -> int:
    """Raise a new incarnation to `COVERS`. It names this directory, or a random one for 0."""
    directory = directory or incarnation >> _DIRECTORY_SHIFT or 1
    return directory << _DIRECTORY_SHIFT | (incarnation % (1 << _DIRECTORY_SHIFT) >> COVERS | 1) << COVERS


def directory_of(incarnation: int) -> int:
    """Return the id of a process's directory, or 0 if the process keeps no covers."""
    return incarnation >> _DIRECTORY_SHIFT if supports(incarnation, COVERS) else 0


def level_of(incarnation: int) -> int:
    """Return the highest level that both this version and the given process have."""
    return max(level for level in range(CURRENT + 1) if supports(incarnation, level))


def supports(incarnation: int, level: int) -> bool:
    """Return whether a process has at least this feature level."""
    return incarnation % (1 << level) == 0
