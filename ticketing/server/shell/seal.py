"""Tell a `chown` or an SELinux relabel of `state/` from a restore or a move, although all of them set change times.

Before each write of `leases.json`, the node creates the empty file `seal` again, and `leases.json` names its birth
time. Linux lets no program set a birth time, so a copy or an older `leases.json` names another one.

A directory that was moved aside and back keeps its birth times. The node therefore also writes a *claim* beside
`state/`, which names the directory that was last used under that path.
"""

import contextlib
import ctypes
import os
import struct
from itertools import zip_longest
from pathlib import Path
from typing import NamedTuple

from ticketing.common.durable import write_atomically
from ticketing.common.units import MS
from ticketing.server.node.state_files import RECORD

SEAL = "seal"
_RENAME_NS = 10 * MS
"""The times that one rename sets are at most one tick of the kernel's clock apart."""

# See statx(2). Python has no binding for it.
_AT_FDCWD = -100
_STATX_BTIME = 0x800
_STATX_BYTES = 256
_MASK_AND_BIRTH = struct.Struct("=I76xqI")
_statx = getattr(ctypes.CDLL(None), "statx", None)


class Seal(NamedTuple):
    """The identity of a state directory at one write of `leases.json`."""

    births: str
    """The inodes and birth times of the directory, `record.json` and `seal`."""
    parent_modified_ns: int


def renew(folder: Path) -> Seal | None:
    """Void all earlier seals and return a new one, or None if the file system cannot provide it.

    Raises `OSError` if the earlier seal stays.
    """
    new = folder / f".{SEAL}.new"
    try:
        # A crash must not leave the directory without a seal.
        new.unlink(missing_ok=True)
        new.touch(mode=0o600, exist_ok=False)
        new.replace(folder / SEAL)
    except OSError:
        (folder / SEAL).unlink(missing_ok=True)
        with contextlib.suppress(OSError):  # A full disk may have a free inode now.
            (folder / SEAL).touch(mode=0o600, exist_ok=False)
    with contextlib.suppress(OSError):  # The parent may be read-only.
        if (birth := _birth(folder)) and _claim(folder) != birth:
            write_atomically(_claim_path(folder), birth.encode())
    return current(folder)


def is_intact(folder: Path, seal: Seal | None, seal_changed_ns: int, *, new_record: bool) -> bool:
    """Return whether the directory has been neither copied, restored nor swapped since `renew` returned `seal`.

    `seal_changed_ns` is what `changed_ns` returned then. With `new_record`, `record.json` may be another file.
    """
    now = current(folder)
    if now is None or seal is None:
        return False
    births = zip_longest((folder.name, RECORD, SEAL), now.births.split(), seal.births.split())
    if any(found != sealed and not (new_record and name == RECORD) for name, found, sealed in births):
        return False
    # A rename sets the directory's change time and modifies the parent.
    status = folder.stat()
    if status.st_ctime_ns == status.st_mtime_ns or now.parent_modified_ns == seal.parent_modified_ns:
        return True
    # So does `chown` together with an edit of node.toml, and then the claim decides. Older files have no claim,
    # so an evident rename stays doubtful: it sets both times at once, and leaves the files inside alone.
    at_once = abs(status.st_ctime_ns - now.parent_modified_ns) <= _RENAME_NS
    return is_claimed(folder) and not (at_once and changed_ns(folder) == seal_changed_ns)


def is_same_folder(folder: Path, seal: Seal | None) -> bool:
    """Return whether `seal` was made in this very directory, or neither has a birth time."""
    return _birth(folder) == ("" if seal is None else seal.births.partition(" ")[0])


def is_claimed(folder: Path) -> bool:
    """Return whether the claim names this directory."""
    return bool(claim := _claim(folder)) and claim == _birth(folder)


def is_displaced(folder: Path) -> bool:
    """Return whether the claim names another directory, which a node has used in this one's place."""
    # The parent of a mount point does not travel with the volume.
    return _claim(folder) not in ("", _birth(folder)) and not folder.is_mount()


def _claim_path(folder: Path) -> Path:
    return folder.parent / f".{folder.name}.claim"


def _claim(folder: Path) -> str:
    with contextlib.suppress(OSError), _claim_path(folder).open(errors="replace") as file:
        return file.read(100)
    return ""


def changed_ns(folder: Path) -> int:
    """Return the seal's change time, or 0 if there is no seal. No program can set it back."""
    try:
        return (folder / SEAL).stat().st_ctime_ns
    except OSError:
        return 0


def born_after(folder: Path, time_ns: int) -> bool:
    """Return whether the seal was created after this Unix time. False if that is unknown."""
    return _birth_ns(folder / SEAL) > time_ns


def current(folder: Path) -> Seal | None:
    """Return the directory's seal, or None if a file is missing or has no birth time."""
    try:
        births = [_birth(path) for path in (folder, folder / RECORD, folder / SEAL)]
        return Seal(" ".join(births), (folder / "..").stat().st_mtime_ns) if all(births) else None
    except OSError:
        return None


def _birth(path: Path) -> str:
    """Return a file's inode and birth time, or "". The inode alone is not enough, because ext4 reuses it at once."""
    seconds, nanoseconds = divmod(_birth_ns(path), 10**9)
    return f"{path.stat().st_ino}:{seconds}.{nanoseconds:09}" if seconds else ""


def _birth_ns(path: Path) -> int:
    buffer = ctypes.create_string_buffer(_STATX_BYTES)
    if _statx is None or _statx(_AT_FDCWD, os.fsencode(path), 0, _STATX_BTIME, buffer):
        return 0
    mask, seconds, nanoseconds = _MASK_AND_BIRTH.unpack_from(buffer)
    return int(seconds * 10**9 + nanoseconds) if mask & _STATX_BTIME else 0
