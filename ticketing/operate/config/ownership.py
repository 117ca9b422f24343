"""Keep files readable by the node's user when root or another user writes them."""

import errno
import os
import pwd
import stat
from pathlib import Path

from ticketing.common.inputs.layout import ADMIN_FILE, NODE_FILE, TOKEN_CHANGES_FILE, TOKENS_FILE
from ticketing.common.inputs.problems import config_error
from ticketing.common.paths import exists

_CREATED_LIKE = {TOKENS_FILE: NODE_FILE, TOKEN_CHANGES_FILE: ADMIN_FILE}
"""Files that appear later, and the file beside each whose readers must be able to read both."""


def permissions_for(path: Path) -> tuple[int, tuple[int, int] | None]:
    """Return the mode and the (uid, gid) for a file that replaces `path`. None means the current user.

    The mode is 0600, or 0640 if a group already had read access. A new file belongs to its directory's owner.

    Raises:
        ConfigError: The current user cannot write the file without changing who can read it.

    """
    if not os.access(path.parent, os.W_OK | os.X_OK):
        raise config_error("cannot write: its directory is missing or read-only", file=path)
    if path.name in _CREATED_LIKE and not exists(path):
        path = path.with_name(_CREATED_LIKE[path.name])
    found = exists(path)
    old = (path if found else path.parent).stat()
    group_reads = found and old.st_mode & 0o047 == 0o040
    is_root = os.geteuid() == 0
    loses_group = group_reads and old.st_gid not in (os.getegid(), *os.getgroups())
    if found and not is_root and (old.st_uid != os.geteuid() or loses_group):
        message = f"cannot write without changing its owner ({user_name(old.st_uid)}) or group"
        raise config_error(message, file=path, hint="run this command as the owner or as root")
    return 0o640 if group_reads else 0o600, (old.st_uid, old.st_gid) if is_root or group_reads else None


def give_to_owner(created: int, reference: Path) -> None:
    """If root created a file, transfer it to the owner of `reference`.

    `created` is a descriptor, because that user could replace the path with a link.
    """
    owner, own = reference.stat(), os.fstat(created)
    if os.geteuid() == 0 and owner.st_uid != 0 and own.st_uid == 0:
        if not stat.S_ISDIR(own.st_mode) and own.st_nlink > 1:
            raise OSError(errno.EPERM, "refusing to change the owner of a hard link")
        os.fchown(created, owner.st_uid, owner.st_gid)


def give_folder_to_owner(created: Path, reference: Path) -> None:
    """Apply `give_to_owner` to a directory, but not to its content."""
    descriptor = os.open(created, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC)
    try:
        give_to_owner(descriptor, reference)
    finally:
        os.close(descriptor)


def give_all_to_owner(created: Path, reference: Path) -> None:
    """Apply `give_to_owner` to a tree, bottom-up, so that the new owner cannot enter it until the end."""
    for _, folders, files, home in os.fwalk(created, topdown=False):
        if os.fstat(home).st_uid != os.geteuid():
            raise OSError(errno.EPERM, "another user replaced the directory", str(created))
        for name in (*folders, *files):
            kind = os.O_DIRECTORY if name in folders else 0
            descriptor = os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC | kind, dir_fd=home)
            try:
                give_to_owner(descriptor, reference)
            finally:
                os.close(descriptor)
    give_folder_to_owner(created, reference)


def user_name(number: int) -> str:
    """Return the login name for a user id."""
    try:
        return pwd.getpwuid(number).pw_name
    except KeyError:
        return f"user {number}"
