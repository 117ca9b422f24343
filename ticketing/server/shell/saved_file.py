"""Read, write and void `state/saved`, the state of a member that stopped cleanly. See design/resuming.md.

Invariant: a file is used at most once. It is valid only beside the very `leases.json` that the same stop wrote, so it
has that file's protection against copies and restores, and the next write of `leases.json` voids it for good.

The file is a series of parts, each preceded by its length and CRC-32. The first part is a `_Stop`.
"""

import contextlib
import os
import struct
import zlib
from collections.abc import Generator, Iterable, Iterator
from itertools import chain
from pathlib import Path

import msgspec

from ticketing.common.durable import sync_file, sync_folder
from ticketing.common.paths import lexists
from ticketing.server.node.settings import NodeSettings
from ticketing.server.node.shell import Shell
from ticketing.server.node.snapshots import saved_state
from ticketing.server.node.snapshots.saved_state import CannotResumeError, Resumed
from ticketing.server.node.state_files import LEASES, SAVED
from ticketing.server.shell import state_dir
from ticketing.server.shell.state_dir import LeaseFile

_PART = struct.Struct(">II")
_DAMAGED = "it is damaged or incomplete"


class _Stop(msgspec.Struct):
    leases: str
    """The `CleanStop.identity` of `leases.json`."""
    until_ms: int
    """When the state expires, by the writer's settings. Only reports use it."""


class SavedFile:
    """The file of one state directory, whose lock the caller holds. All methods block on the disk."""

    def __init__(self, folder: Path, leases: LeaseFile) -> None:
        self._folder = folder
        self._leases = leases
        self.path = folder / SAVED

    def write(self, parts: Iterable[bytes], until_ms: int) -> None:
        """Save a state, after the final write of `leases.json`. Raises `OSError` and leaves no file on failure."""
        stop = self._leases.clean_stop()
        if stop is None:
            raise OSError(f"{LEASES} does not record this stop")
        try:
            with os.fdopen(os.open(self.path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
                for part in chain([msgspec.json.encode(_Stop(stop.identity, until_ms))], parts):
                    file.write(_PART.pack(len(part), zlib.crc32(part)))
                    file.write(part)
                file.flush()
                sync_file(file.fileno())
            sync_folder(self._folder)
        except OSError:
            with contextlib.suppress(OSError):
                self.path.unlink()  # It may have filled the disk.
            raise

    def load(self, settings: NodeSettings, shell: Shell) -> Resumed | None:
        """Return the saved state, or None if there is none. Changes nothing, and raises `CannotResumeError`."""
        try:
            with contextlib.closing(_parts(self.path)) as parts:
                written_for, stop = _first(parts), self._leases.clean_stop()
                if stop is None or stop.identity != written_for.leases:
                    raise CannotResumeError(
                        "it was used before, or the state directory was copied, restored, moved or used by another"
                        " process since the stop"
                    )
                if stop.shared_elsewhere:
                    raise CannotResumeError("another host wrote it, and may share this network file system")
                return saved_state.load(parts, settings, shell, same_boot=stop.same_boot)
        except FileNotFoundError:
            return None
        except OSError as error:
            raise CannotResumeError(f"it cannot be read ({error.strerror or error})") from None

    def void(self, now_ns: int, *, resuming: bool) -> None:
        """Make sure that no later process uses the file. Call this before the first message. Raises `OSError`."""
        if not lexists(self.path):
            return
        bound = self._leases.read(now_ns)
        if resuming:
            if bound is None:
                raise OSError(f"{LEASES} changed while the node was starting")
            self._leases.write(msgspec.structs.replace(bound, exact_index=0), now_ns, final=False)
        elif bound is None:
            # Deleting a file hides that the directory was moved, which would make this bound look valid again.
            state_dir.remove(self._folder, LEASES)
        state_dir.remove(self._folder, SAVED)


def saved_until_ms(folder: Path) -> int | None:
    """Return when the state in a stopped node's directory expires, in Unix milliseconds, or None if it has none."""
    with contextlib.suppress(OSError, CannotResumeError), contextlib.closing(_parts(folder / SAVED)) as parts:
        return _first(parts).until_ms
    return None


def is_void(folder: Path) -> bool:
    """Return whether a stopped node's state is missing, or was copied, restored or used since its stop."""
    with contextlib.suppress(OSError, CannotResumeError), contextlib.closing(_parts(folder / SAVED)) as parts:
        stop = LeaseFile(folder).clean_stop()
        return stop is None or stop.identity != _first(parts).leases
    return True


def _first(parts: Iterator[bytes]) -> _Stop:
    try:
        return msgspec.json.decode(next(parts, b""), type=_Stop)
    except msgspec.DecodeError:
        raise CannotResumeError(_DAMAGED) from None


def _parts(path: Path) -> Generator[bytes]:
    with path.open("rb") as file:
        size = os.fstat(file.fileno()).st_size
        while head := file.read(_PART.size):
            length, crc = _PART.unpack(head.ljust(_PART.size, b"\xff"))
            part = file.read(min(length, size))
            if len(part) != length or zlib.crc32(part) != crc:
                raise CannotResumeError(_DAMAGED)
            yield part
