"""The layout of an incarnation. Saved states contain it, and peers read it, so it cannot change.

A new one ends in the bits `10000`. One that names its directory ends in `100000`. A member that has resumed the state
of 1.1 ends in `1000`, and names none.
"""

CURRENT = 4
"""The trailing zeros of a new incarnation. The status shows this number as `feature_level`."""
COVERS = 5
_DIRECTORY_SHIFT = 37
"""Leaves 26 random bits to tell a node's directories apart, and 31 for the processes of one directory."""


def new_incarnation(random_bytes: bytes) -> int:
    """Turn 8 random bytes into a 63-bit incarnation."""
    return (int.from_bytes(random_bytes) >> (CURRENT + 1) | 1) << CURRENT


def in_directory(incarnation: int, directory: int) -> int:
    """Make a new incarnation name this directory, or a random one for 0."""
    directory = directory or incarnation >> _DIRECTORY_SHIFT or 1
    return directory << _DIRECTORY_SHIFT | (incarnation % (1 << _DIRECTORY_SHIFT) >> COVERS | 1) << COVERS


def directory_of(incarnation: int) -> int:
    """Return the id of a process's directory, or 0 if the process keeps no covers."""
    return 0 if incarnation % (1 << COVERS) else incarnation >> _DIRECTORY_SHIFT
