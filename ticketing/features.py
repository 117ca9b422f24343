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


def new_incarnation(random_bytes: bytes) -> int:
    """Turn 8 random bytes into a 63-bit incarnation of the current level."""
    return (int.from_bytes(random_bytes) >> (CURRENT + 1) | 1) << CURRENT


def level_of(incarnation: int) -> int:
    """Return the highest level that both this version and the given process have."""
    return max(level for level in range(CURRENT + 1) if supports(incarnation, level))


def supports(incarnation: int, level: int) -> bool:
    """Return whether a process has at least this feature level."""
    return incarnation % (1 << level) == 0
