"""Checks of a path that take it for absent only if it is. All but `is_missing` raise `OSError` if they cannot tell.

The methods of `pathlib.Path` also answer False for a path that the user may not read. A command would then skip
an unreadable configuration and use another cluster's, and a node would miss its stored state.
"""

import errno
import stat
from pathlib import Path

_ABSENT = (errno.ENOENT, errno.ENOTDIR, errno.EBADF, errno.ELOOP)
_ABSENT_ON_WINDOWS = (21, 123, 1921)
"""A drive without a medium, an invalid name, and a loop of links."""


def _file_type(path: Path, *, follow_symlinks: bool = True) -> int | None:
    try:
        return stat.S_IFMT(path.stat(follow_symlinks=follow_symlinks).st_mode)
    except ValueError:  # No file can have this name.
        return None
    except OSError as error:
        if error.errno in _ABSENT or getattr(error, "winerror", None) in _ABSENT_ON_WINDOWS:
            return None
        raise


def exists(path: Path) -> bool:
    """Return whether `path` leads to anything. A dangling link does not."""
    return _file_type(path) is not None


def is_file(path: Path) -> bool:
    """Return whether `path` leads to a regular file."""
    return _file_type(path) == stat.S_IFREG


def is_dir(path: Path) -> bool:
    """Return whether `path` leads to a directory."""
    return _file_type(path) == stat.S_IFDIR


def is_symlink(path: Path) -> bool:
    """Return whether `path` itself is a symbolic link."""
    return _file_type(path, follow_symlinks=False) == stat.S_IFLNK


def lexists(path: Path) -> bool:
    """Return whether `path` names anything, even a dangling link."""
    return _file_type(path, follow_symlinks=False) is not None


def is_missing(path: Path) -> bool:
    """Whether a file is known not to exist. One in a forbidden directory does not count."""
    try:
        path.stat()
    except OSError as error:
        return isinstance(error, FileNotFoundError)
    return False
