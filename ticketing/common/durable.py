"""Write files so that they survive a crash or a power cut."""

import errno
import fcntl
import os
import tempfile
from pathlib import Path

_CANNOT_FLUSH = (errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOTTY, errno.EINVAL)
"""How a file system says that it does not implement F_FULLFSYNC."""


def write_atomically(
    path: Path, content: bytes, *, mode: int = 0o600, owner: tuple[int, int] | None = None
) -> None:
    """Replace a file durably. After a crash it has either the old or the new content.

    `owner` is a (uid, gid) pair. Blocks on the disk, and raises `OSError` on failure.
    """
    descriptor, name = tempfile.mkstemp(dir=path.parent, prefix=f".{path.name}.")
    temporary = Path(name)
    try:
        with os.fdopen(descriptor, "wb") as file:
            if owner is not None:
                os.fchown(descriptor, *owner)
            os.fchmod(descriptor, mode)
            file.write(content)
            file.flush()
            sync_file(descriptor)
        temporary.replace(path)
    finally:
        temporary.unlink(missing_ok=True)
    sync_folder(path.parent)


def sync_folder(folder: Path) -> None:
    """Make the creation and deletion of files durable. Blocks on the disk."""
    descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        sync_file(descriptor)
    finally:
        os.close(descriptor)


def sync_file(descriptor: int) -> None:
    """Make an open file's content durable. Blocks on the disk, and raises `OSError` on failure."""
    os.fsync(descriptor)
    # On macOS, fsync(2) leaves the data in the drive's cache.
    if (flush_drive := getattr(fcntl, "F_FULLFSYNC", None)) is not None:
        try:
            fcntl.fcntl(descriptor, flush_drive)
        except OSError as error:
            if error.errno not in _CANNOT_FLUSH:
                raise
