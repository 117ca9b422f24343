"""Read, write and lock a node's `state/` directory. See docs/reference/state-files.md."""

import contextlib
import errno
import fcntl
import hashlib
import os
import tempfile
import time
import zlib
from collections.abc import Callable
from pathlib import Path
from typing import Annotated, NamedTuple

import msgspec

from ticketing.common.clock import elapsed_ns
from ticketing.common.durable import sync_file, sync_folder
from ticketing.protocol.fields import TOKEN_LIMIT
from ticketing.server.node.settings import NODES, NodeList, NodeSettings, OperatorCommand
from ticketing.server.node.state_files import (
    CONTROLS,
    FLOOR,
    LEASES,
    LEASES_COPY,
    PERMIT,
    RECORD,
    REPLACE,
    REVOKED,
    ControlsDocument,
    LeaseBound,
    RevokedFile,
    StoredCover,
)
from ticketing.server.shell import seal
from ticketing.server.shell.boot import boot_identity
from ticketing.server.shell.host import HOST_ID, hardware_identity, host_identity, shared_file_system

LOCK = "lock"

COMMAND_ID_CHARS_MAX = 64
FILE_BYTES_MAX = 1 << 20
BLOCK_BYTES_MAX = 4096
SPACE_BYTES = 32 * 1024
"""The free space that a restart needs: several small files, each written beside its predecessor."""
TRIES = 3
TRY_AGAIN_S = 0.02

_PERMANENT = frozenset(
    (
        errno.EACCES,
        errno.EISDIR,
        errno.ELOOP,
        errno.ENAMETOOLONG,
        errno.ENOENT,
        errno.ENOSYS,
        errno.ENOTDIR,
        errno.ENOTSUP,
        errno.EPERM,
        errno.EROFS,
    )
)
"""Errors that need an operator. Others, such as a full disk or slow storage, may clear by themselves."""


class StateError(Exception):
    """The directory is unusable. `configuration` is true if a restart will not help."""

    def __init__(self, message: str, *, configuration: bool) -> None:
        super().__init__(message)
        self.configuration = configuration


def _unusable(path: Path, error: OSError) -> StateError:
    return StateError(f"{path}: {error.strerror}", configuration=error.errno in _PERMANENT)


class StoredState(NamedTuple):
    """What a starting node finds in `state/`. `NodeSettings` documents the fields."""

    permit: str = ""
    permit_made_ms: int = 0
    earlier_first_token: int = 0
    earlier_formed_token: int = 0
    earlier_domain: str = ""
    operator_command: OperatorCommand | None = None
    lease_bound: LeaseBound | None = None
    token_mark: int = 0
    reported_token: int = 0
    stored_nodes: NodeList | None = None
    earlier_formed_ms: int = 0
    state_doubt: str = ""
    stored_cover: StoredCover | None = None
    stored_controls: ControlsDocument | None = None
    stored_revoked: tuple[str, ...] = ()

    def applied_to(self, settings: NodeSettings) -> NodeSettings:
        """Return the settings with these values filled in."""
        return msgspec.structs.replace(settings, **self._asdict())


class _Permit(msgspec.Struct):
    permit: str
    made_ms: int


_FirstToken = Annotated[int, msgspec.Meta(ge=0, le=TOKEN_LIMIT - 1)]


class _Record(msgspec.Struct):
    domain: str
    first_token: _FirstToken
    formed_ms: int = 0


class _RecordWriter(msgspec.Struct):
    domain: str
    incarnation: int
    directory: int = 0


class _Floor(msgspec.Struct):
    first_token: _FirstToken
    formed: _FirstToken | None = None
    """Older files omit it, and then every recorded domain counts as formed."""
    mark: _FirstToken = 0


def read_state(folder: Path, clock: Callable[[], int] = elapsed_ns) -> StoredState:
    """Read the state files. The caller holds the directory's lock, so the previous process has exited.

    An unreadable file raises `StateError`. Treating a damaged record as absent could form a second domain beside a
    live one.
    """
    permit = _read(folder / PERMIT, _Permit)
    record = _read(folder / RECORD, _Record)
    floor = _read(folder / FLOOR, _Floor)
    greatest = max((known.first_token for known in (record, floor) if known is not None), default=0)
    formed = floor.formed if floor is not None else None
    leases = LeaseFile(folder)
    bound, doubt = leases.examine(clock())
    return StoredState(
        permit.permit if permit is not None else "",
        permit.made_ms if permit is not None else 0,
        greatest,
        greatest if formed is None else formed,
        record.domain if record is not None else "",
        _read_command(folder / REPLACE),
        bound,
        floor.mark if floor is not None else 0,
        leases.reported_token(),
        _read(folder / NODES, NodeList),
        record.formed_ms if record is not None else 0,
        doubt if record is not None else "",
        leases.cover(),
        _read(folder / CONTROLS, ControlsDocument),
        (_read(folder / REVOKED, RevokedFile) or RevokedFile(())).fingerprints,
    )


def _read_command(path: Path) -> OperatorCommand | None:
    command = _read(path, OperatorCommand)
    if command is not None and not 0 < len(command.command_id) <= COMMAND_ID_CHARS_MAX:
        raise StateError(
            f"{path}: command_id must have 1 to {COMMAND_ID_CHARS_MAX} characters", configuration=True
        )
    return command


def _read[T](path: Path, model: type[T]) -> T | None:
    try:
        with path.open("rb") as file:
            content = file.read(FILE_BYTES_MAX + 1)
    except FileNotFoundError:
        return None
    except OSError as error:
        raise _unusable(path, error) from None
    if len(content) > FILE_BYTES_MAX:
        raise StateError(f"{path}: larger than {FILE_BYTES_MAX} bytes", configuration=True)
    try:
        # Not strict, because 64-bit numbers are stored as strings.
        return msgspec.json.decode(content, type=model, strict=False)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise StateError(
            f"{path}: {error}; undo any edit, or run `ticketing node replace`", configuration=True
        ) from None


def remove(folder: Path, name: str) -> None:
    """Durably delete a file if it exists. Blocks on the disk."""
    with contextlib.suppress(FileNotFoundError):
        (folder / name).unlink()
    sync_folder(folder)


def space_fault(folder: Path) -> str:
    """Return why no new file fits in `folder`, or "". A write in place succeeds even on a full disk."""
    try:
        with tempfile.TemporaryFile(dir=folder) as file:
            file.write(os.urandom(SPACE_BYTES))  # Random, because a file system may compress.
    except OSError as error:
        return f"cannot create a file in {folder}: {error.strerror or error}"
    return ""


class _StoredBound(msgspec.Struct):
    bound: LeaseBound
    final: bool
    boot: str
    elapsed_ns: int
    record: str
    host: str = ""
    sealed: seal.Seal | None = None
    seal_changed_ns: int = 0
    """The seal's change time, which tells seals apart on a file system without birth times."""
    claimed: bool = False
    """The parent directory named this directory as the one in use."""
    hardware: str | msgspec.UnsetType = msgspec.UNSET
    """Only on macOS. If the reader has one too, it outranks `host`."""
    replaced_seal: tuple[seal.Seal | None, int] | None = None
    """The seal before this write and its change time. A power cut can keep the write but lose the new seal."""

    @property
    def names_its_host(self) -> bool:
        return bool(self.host or self.hardware)


class CleanStop(NamedTuple):
    """What `leases.json` says about a process that stopped cleanly, and was the last to use the directory."""

    identity: str
    """Differs for every write of the file."""
    same_boot: bool
    shared_elsewhere: bool
    """It ran on another host, which may still have the directory mounted."""


class _Leases(msgspec.Struct):
    crc32: int
    content: msgspec.Raw


_FROM_EXIT = " from exit"
"""Follows the record's identity in a running bound, which counts from the process's exit and not from its write."""


class LeaseFile:
    """Reads and writes `leases.json`. See design/recovery.md#doubtful-state.

    Writes are in place, so that a node with a full disk can still grant. A torn file only costs the full wait.
    """

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._path = folder / LEASES
        self._boot, self._host = boot_identity(), host_identity()
        self._hardware = hardware_identity()
        self._shared = shared_file_system(folder)
        self._record_missing = False

    @property
    def recovery_obstacle(self) -> str:
        """Why a process that starts after a reboot could not recover from this directory automatically, or ""."""
        if self._shared:
            return (
                f"its state directory is on a network file system ({self._shared}),"
                " where a file lock does not prove that the old process has exited"
            )
        if not self._host and not self._hardware:
            return f"nothing identifies its host (set {HOST_ID}, or mount the host's /etc/machine-id)"
        return (
            f"its {RECORD} has been deleted (a restart of the node writes it again)"
            if self._record_missing
            else ""
        )

    def read(self, now_ns: int) -> LeaseBound | None:
        """Return the stored bound as it stands now, or None if it may be stale."""
        return self.examine(now_ns)[0]

    def examine(self, now_ns: int) -> tuple[LeaseBound | None, str]:
        """Return what `read` does, and why the directory does not prove that its last process has exited, or ""."""
        stored = self._decode()
        if stored is None or not self._is_original(stored, allow_unfinished=True):
            return None, ""
        # A clean stop proves the exit on any host, unless another host can still write to the directory.
        if not self._same_host(stored) and (self._shared or not stored.final):
            writer = "another host" if stored.names_its_host else "a process that did not identify its host"
            return None, self.recovery_obstacle or (
                f"its state directory was last written by {writer}, and the old process may still be running"
            )
        doubt = self.recovery_obstacle if self._shared else ""
        if stored.record.endswith(_FROM_EXIT):
            return stored.bound.on_another_clock(), doubt
        if self._same_boot(stored) and stored.elapsed_ns <= now_ns:
            return msgspec.structs.replace(stored.bound, stopped_ms=0).after(
                now_ns - stored.elapsed_ns
            ), doubt
        if not self._same_host(stored):
            return stored.bound.on_another_clock().possibly_restored(), doubt
        # The second build of 0.1.0 did not sync its running bounds.
        return stored.bound.on_another_clock() if stored.final else None, doubt

    def cover(self) -> StoredCover | None:
        """Return the stored cover, or None if it may be stale or its writer may still run."""
        whole = self._decode()
        stored = whole or self._decode(LEASES_COPY)
        if stored is None or stored.bound.cover is msgspec.UNSET or self._shared:
            return None
        cover = stored.bound.cover
        # The copy is written first, so it names the present seal if the write after it was torn.
        original = self._is_original(stored, allow_unfinished=whole is not None, directory=cover.directory)
        return cover if original and (stored.final or self._same_host(stored)) else None

    def clean_stop(self) -> CleanStop | None:
        """Describe the stop that wrote the file, or return None if the bound is not final or may be stale."""
        stored = self._decode()
        if stored is None or not stored.final or not self._is_original(stored, allow_unfinished=False):
            return None
        identity = hashlib.sha256(msgspec.json.encode([stored.boot, stored.elapsed_ns, stored.record]))
        elsewhere = bool(self._shared) and not self._same_host(stored)
        return CleanStop(identity.hexdigest(), self._same_boot(stored), elsewhere)

    def may_run_elsewhere(self) -> bool:
        """Return whether the file names another host, whose process has not recorded a clean stop."""
        stored = self._decode()
        return (
            stored is not None and stored.names_its_host and not stored.final and not self._same_host(stored)
        )

    def _same_boot(self, stored: _StoredBound) -> bool:
        return bool(self._boot) and stored.boot == self._boot

    def _same_host(self, stored: _StoredBound) -> bool:
        if self._same_boot(stored):
            return True
        if self._hardware and stored.hardware:
            return stored.hardware == self._hardware
        return bool(self._host) and stored.host == self._host

    def _is_original(self, stored: _StoredBound, *, allow_unfinished: bool, directory: int = 0) -> bool:
        """Return whether the files are the ones that the last process left here.

        `allow_unfinished` accepts a crash that kept only one half of a write: the new seal or the new content.
        With a cover's `directory`, a newer record must name that id.
        """
        try:
            record, statuses = self._record_identity(), (self._path.stat(), self._folder.stat())
            written_for = stored.record.removesuffix(_FROM_EXIT)
            new_record = record.rpartition(":")[2] != written_for.rpartition(":")[2]
            if not record or (new_record and not self._announced_the_record(stored, directory)):
                return False
            if stored.claimed and seal.is_displaced(self._folder):
                return False
            # Without a seal, any change of metadata is doubtful. Only a write sets both times.
            same_files = (
                seal.is_same_folder(self._folder, stored.sealed) if new_record else record == written_for
            )
            untouched = same_files and all(each.st_mtime_ns == each.st_ctime_ns for each in statuses)
            seals = [(stored.sealed, stored.seal_changed_ns)]
            if allow_unfinished and stored.replaced_seal:
                # Every finished write replaces the seal, so none has followed if this one is still there.
                seals.append(stored.replaced_seal)
            if any(seal.is_intact(self._folder, *each, new_record=new_record) for each in seals):
                return True
            # Copying an older file back in place sets its times as a write does, so only the seal shows that.
            # (None, 0) stands for a file that names no seal, as version 0.2 wrote it.
            same_seal = (None, 0) in seals or (None, seal.changed_ns(self._folder)) in seals
            interrupted = allow_unfinished and seal.born_after(self._folder, statuses[0].st_ctime_ns)
        except OSError, StateError:
            return False
        return untouched and (same_seal or interrupted)

    def _announced_the_record(self, stored: _StoredBound, directory: int) -> bool:
        """Return whether the bound's writer went on to rejoin or to recover, and crashed before its next write."""
        writer = _read(self._folder / RECORD, _RecordWriter)
        if writer is None or stored.final:
            return False
        if directory:
            return writer.directory == directory
        return stored.bound.announced(writer.domain, writer.incarnation)

    def reported_token(self) -> int:
        """Return the next fencing token that version 0.1.0 left here, or 0. Even a stale file's was reached."""
        stored = self._decode()
        return 0 if stored is None else stored.bound.next_token

    def _decode(self, name: str = LEASES) -> _StoredBound | None:
        try:
            file = _read(self._folder / name, _Leases)
            if file is None or zlib.crc32(file.content) != file.crc32:
                return None
            return msgspec.json.decode(file.content, type=_StoredBound)
        except StateError, msgspec.DecodeError:
            return None

    def write(
        self, bound: LeaseBound, now_ns: int, *, final: bool, on_copied: Callable[[], None] = lambda: None
    ) -> None:
        """Replace the bound durably. Blocks on the disk, and raises `OSError` on failure.

        A bound with a cover takes two files, and `on_copied` is called after the first.
        """
        record = self._record_identity()
        self._record_missing = not record
        record += "" if final else _FROM_EXIT
        changed_ns = seal.changed_ns(self._folder)
        replaced = (seal.current(self._folder), changed_ns) if changed_ns else None
        sealed = seal.renew(self._folder), seal.changed_ns(self._folder), seal.is_claimed(self._folder)
        hardware = self._hardware or msgspec.UNSET
        stored = _StoredBound(
            bound, final, self._boot, now_ns, record, self._host, *sealed, hardware, replaced
        )
        content = msgspec.json.encode(stored)
        data = msgspec.json.encode(_Leases(zlib.crc32(content), msgspec.Raw(content)))
        seal_synced = False
        if bound.cover is not msgspec.UNSET:
            # All nodes write a cover at once, so one power cut could tear a majority's files. A full disk may
            # refuse the copy, and an old one is void.
            with contextlib.suppress(OSError):
                self._overwrite(LEASES_COPY, data, seal_synced=False)
                seal_synced = True
                on_copied()
        self._overwrite(LEASES, data, seal_synced=seal_synced)

    def _overwrite(self, name: str, data: bytes, *, seal_synced: bool) -> None:
        path = self._folder / name
        if new_file := not os.access(path, os.W_OK):
            path.unlink(missing_ok=True)  # It may belong to root.
        with os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT, 0o600), "wb") as file:
            block = min(os.fstatvfs(file.fileno()).f_frsize, BLOCK_BYTES_MAX)
            # A power cut can keep the new content with the old size, so the file fills its block from the start.
            size = max(os.fstat(file.fileno()).st_size, block)
            # Pad instead of truncating, so that one system call replaces the whole content.
            file.write(data.ljust(size))
            file.flush()
            sync_file(file.fileno())
        if new_file or not seal_synced:
            sync_folder(self._folder)  # The replaced seal must not return once the node relies on this write.

    def _record_identity(self) -> str:
        record = self._folder / RECORD
        try:
            status = record.stat()
            return f"{status.st_ino}:{status.st_ctime_ns}:{zlib.crc32(record.read_bytes())}"
        except FileNotFoundError:
            return ""


class StateLock:
    """One process's exclusive lock on `state/`. The kernel releases it when the process exits."""

    def __init__(self, folder: Path) -> None:
        """Create the directory if needed and lock it. Raises `StateError` if it is in use or not writable."""
        try:
            folder.mkdir(mode=0o700, parents=True, exist_ok=True)
            self._descriptor = os.open(folder / LOCK, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        except OSError as error:
            raise _unusable(error.filename or folder, error) from None
        try:
            self._take()
        except OSError as error:
            pid = _pid_in(self._descriptor)
            os.close(self._descriptor)
            if error.errno in (errno.EAGAIN, errno.EACCES):
                owner = f"process {pid}" if pid else "another process"
                raise StateError(
                    f"{folder}: {owner} is using this directory; stop it first", configuration=False
                ) from None
            raise _unusable(folder / LOCK, error) from None
        try:
            os.ftruncate(self._descriptor, 0)
            os.pwrite(self._descriptor, f"{os.getpid()}\n".encode(), 0)
        except OSError as error:
            self.release()
            raise _unusable(folder / LOCK, error) from None

    def _take(self) -> None:
        for _ in range(TRIES - 1):
            try:
                fcntl.flock(self._descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                time.sleep(TRY_AGAIN_S)  # `running_pid` may be holding the lock for a moment.
            else:
                return
        fcntl.flock(self._descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)

    def release(self) -> None:
        """Release the lock. Later calls do nothing."""
        if self._descriptor >= 0:
            os.close(self._descriptor)
            self._descriptor = -1


def running_pid(folder: Path) -> int | None:
    """Return the pid that holds the lock, 0 if that pid is unreadable, or None if the lock is free."""
    try:
        descriptor = os.open(folder / LOCK, os.O_RDONLY | os.O_CLOEXEC)
    except OSError:
        return None
    try:
        fcntl.flock(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except OSError:
        return _pid_in(descriptor)
    finally:
        os.close(descriptor)
    return None


def _pid_in(descriptor: int) -> int:
    text = os.pread(descriptor, 32, 0).strip()
    return int(text) if text.isdigit() else 0
