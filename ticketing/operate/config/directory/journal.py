"""Change several files of a cluster directory as one unit.

A change is written to a journal before any file is touched. If the command dies, the next command that locks the
directory completes the change. It is never rolled back, because running nodes may already have loaded part of it.
"""

import contextlib
import fcntl
import hashlib
import os
from collections.abc import Iterator
from pathlib import Path

import msgspec

from ticketing.common.advice import Prose, cmd
from ticketing.common.durable import write_atomically
from ticketing.common.inputs.files import read_bytes, reason
from ticketing.common.inputs.layout import JOURNAL_FILE
from ticketing.common.inputs.problems import ConfigError, Problem, config_error
from ticketing.common.paths import exists
from ticketing.operate.config.edit import replace_file
from ticketing.operate.config.ownership import permissions_for, user_name

Changes = dict[Path, bytes | None]
"""The new content of each file. None deletes the file."""


class DirectoryBusy(ConfigError):  # noqa: N818
    """Another command holds the lock of the cluster directory."""


class _Entry(msgspec.Struct):
    path: str
    """Relative to the journal, so that a copy of the directory never changes the original."""
    digest_before: str
    content: bytes | None
    optional: bool = False
    """Whether the change is complete without this file."""


def digest(content: bytes | None) -> str:
    """Return the SHA-256 of a file's content in hex, or `absent` for a missing file."""
    return "absent" if content is None else hashlib.sha256(content).hexdigest()


@contextlib.contextmanager
def lock_directory(root: Path) -> Iterator[None]:
    """Exclude other commands from the directory, and complete an interrupted change."""
    descriptor = os.open(root, os.O_RDONLY | os.O_DIRECTORY)
    try:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            problem = Problem(root, "", "is being changed by another command")
            raise DirectoryBusy([problem], "retry when it has finished") from None
        if exists(root / JOURNAL_FILE):
            _apply(root, _read_journal(root / JOURNAL_FILE))
        yield
    finally:
        os.close(descriptor)


def commit(root: Path, changes: Changes, optional: Changes | None = None) -> list[ConfigError]:
    """Apply `changes`. The caller holds the lock. If any file is not writable, nothing is changed.

    The `optional` files belong to the same unit, but cannot stop it. Return why any of them was not written.
    """
    entries = _entries(root, changes)
    skipped = []
    try:
        entries += _entries(root, optional or {}, optional=True)
    except ConfigError as error:
        skipped.append(error)
    if len(entries) > 1:
        write_atomically(root / JOURNAL_FILE, msgspec.json.encode(entries))
    return skipped + _apply(root, entries)


def _entries(root: Path, changes: Changes, *, optional: bool = False) -> list[_Entry]:
    entries = []
    for path, content in {path.resolve(): content for path, content in changes.items()}.items():
        if (before := _current_digest(path)) != digest(content):
            permissions_for(path)
            entries.append(_Entry(os.path.relpath(path, root.resolve()), before, content, optional))
    return entries


def _read_journal(path: Path) -> list[_Entry]:
    # A journal can name any path, so replaying another user's would lend that user our privileges.
    if (owner := path.lstat().st_uid) != os.geteuid():
        hint: Prose = f"run the command again as {user_name(owner)}"
        raise config_error("records an interrupted change by another user", file=path, hint=hint)
    hint = f"restore that file, or delete {path} and check the result with " + cmd.DOCTOR
    try:
        entries = msgspec.json.decode(path.read_bytes(), type=list[_Entry])
    except msgspec.DecodeError as error:
        raise config_error(f"is damaged: {error}", file=path, hint=hint) from None
    pending = []
    for entry in entries:
        file = path.parent / entry.path
        try:
            if _current_digest(file) not in (entry.digest_before, digest(entry.content)):
                raise config_error("was edited after a change to it was interrupted", file=file, hint=hint)
        except ConfigError:
            if not entry.optional:
                raise
        else:
            pending.append(entry)
    return pending


def _apply(root: Path, entries: list[_Entry]) -> list[ConfigError]:
    skipped = []
    for entry in entries:
        try:
            _write(root / entry.path, entry.content)
        except ConfigError as error:
            if not entry.optional:
                hint = "fix this and run the command again to complete the change"
                raise ConfigError(error.problems, hint) from None
            skipped.append(error)
    (root / JOURNAL_FILE).unlink(missing_ok=True)
    return skipped


def _write(path: Path, content: bytes | None) -> None:
    if content is not None:
        replace_file(path, content)
        return
    try:
        path.unlink(missing_ok=True)
    except OSError as error:
        raise config_error(f"cannot delete: {reason(error)}", file=path) from None


def _current_digest(path: Path) -> str:
    return digest(read_bytes(path) if exists(path) else None)
