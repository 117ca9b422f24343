"""Look after `state/history/`: create it, keep it within its bounds, and survive its faults. Every method blocks."""

from __future__ import annotations

import contextlib
import os
import shutil
from collections import deque
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

import msgspec

from ticketing.node.admin.history import Search, Stored, StoredEvents
from ticketing.node.admin.recorder import Batch
from ticketing.paths import exists
from ticketing.raft.types import MIB
from ticketing.reports.models import Coverage, GrantPage
from ticketing.server.settings import HistorySettings

if TYPE_CHECKING:
    from ticketing.server.history.database import HistoryDatabase

FOLDER = "history"
"""A subdirectory, because files that come and go in `state/` itself would change the times that the seal checks."""
FILE = "grants-1.sqlite3"
"""The number is the format, so a rollback never misreads a newer file."""
DAMAGED_FILE = "damaged.sqlite3"
FREE_BYTES = 128 * MIB
"""The history shrinks to leave this much of the disk free, and stops writing at half of it."""
SIZE_MIN = MIB
TRIM_MS = 10_000

_SUFFIXES = ("-wal", "-journal", "")
_DAMAGE = ("SQLITE_CORRUPT", "SQLITE_NOTADB")


class HistoryError(Exception):
    """The history cannot be read or written. The text says why."""


class Loss(NamedTuple):
    """A log line about a file that the store has given up."""

    event: str
    message: str


class HistoryStore:
    """Opens the database on demand, and again after each failure."""

    def __init__(self, state_dir: Path, settings: HistorySettings) -> None:
        self._state_dir = state_dir
        self.path = state_dir / FOLDER / FILE
        self._damaged = self.path.with_name(DAMAGED_FILE)
        self._settings = settings
        self._database: HistoryDatabase | None = None
        self._trimmed_ms = 0
        self._upgrade_tried = False
        self.fault: str | None = None
        """Why the last write failed."""
        self.losses: deque[Loss] = deque(maxlen=8)
        """The event loop takes and logs these."""
        self.last_event = 0
        """The number of the last event that was written."""

    def write(self, batches: Sequence[Batch], now_ms: int, events: Sequence[dict[str, Any]] = ()) -> None:
        """Write, and enforce the bounds. A failure drops the batches, which the next write records as a gap."""
        try:
            with self._guarded():
                # Only a member has batches, and it has already written to `state/`. Creating the subdirectory
                # any earlier would hide from the next process that `state/` was moved.
                if batches or exists(self.path):
                    self._write(batches, events, now_ms)
        except HistoryError as error:
            self.fault = str(error)
        else:
            self.fault = None

    def _write(self, batches: Sequence[Batch], events: Sequence[dict[str, Any]], now_ms: int) -> None:
        free = shutil.disk_usage(self._state_dir).free
        if free < FREE_BYTES // 2:
            if exists(self.path):
                self._trim(now_ms, self._settings.max_bytes)
            raise OSError(f"the disk has less than {FREE_BYTES // 2 // MIB} MiB free")
        database = self._open()
        if not self._upgrade_tried and free > database.size // 2:
            self._upgrade_tried = True  # After a failure the file still works, though more slowly.
            database.upgrade()
        for batch in batches:
            database.write(batch)
        if events:
            database.add_events(events)
            self.last_event = events[-1]["number"]
        used = database.size + (self._damaged.stat().st_size if exists(self._damaged) else 0)
        self._trim(now_ms, min(self._settings.max_bytes, max(SIZE_MIN, used + free - FREE_BYTES)))

    def _trim(self, now_ms: int, max_bytes: int) -> None:
        database, max_age_ms = self._open(), self._settings.max_age_ms
        if database.size > max_bytes or abs(now_ms - self._trimmed_ms) >= TRIM_MS:
            self._trimmed_ms = now_ms
            database.trim(now_ms, max_age_ms, max_bytes)
        if exists(self._damaged):
            found, room = self._damaged.stat(), max_bytes - database.size
            if room <= 0 or now_ms - found.st_mtime * 1000 > max_age_ms:
                _delete(self._damaged)
            elif found.st_size > room:
                # A full history would otherwise be lost at once. SQLite can recover rows from the remaining pages.
                os.truncate(self._damaged, room)
                os.utime(self._damaged, (found.st_atime, found.st_mtime))

    def search(self, search: Search, now_ms: int) -> Stored:
        """Run a search. Raises `HistoryError`."""
        with self._guarded():
            if not exists(self.path):
                return Stored([], Coverage(fault=self.fault))
            database = self._open()
            return Stored(database.search(search), database.coverage(search, now_ms, self.fault))

    def grants(self, search: Search, after: int, now_ms: int) -> dict[str, Any]:
        """Return the fields of the `GrantPage` that follows a fencing token. Raises `HistoryError`."""
        with self._guarded():
            if not exists(self.path):
                return msgspec.structs.asdict(GrantPage(fault=self.fault))
            database = self._open()
            coverage = database.coverage(search, now_ms, self.fault)
            return database.grants(search, after) | msgspec.structs.asdict(coverage)

    def events(self, before: int) -> StoredEvents:
        """Return the newest page of the events that precede a position. Raises `HistoryError`."""
        with self._guarded():
            return self._open().events(before) if exists(self.path) else StoredEvents([])

    def close(self) -> None:
        """Close the database."""
        database, self._database = self._database, None
        if database is not None:
            database.close()

    def erase(self) -> None:
        """Delete the history. Raises `OSError`."""
        self.close()
        _delete(self.path)
        _delete(self._damaged)

    def make_room(self, needed_bytes: int) -> None:
        """Delete a damaged file, and then the history, while the disk has less than `needed_bytes` free."""
        for path in (self._damaged, self.path):
            with contextlib.suppress(OSError):
                if exists(path) and shutil.disk_usage(self._state_dir).free < needed_bytes:
                    self.close()
                    _delete(path)
                    message = (
                        f"Deleted {path}, because the disk had no room for a state file. Free some space."
                    )
                    self.losses.append(Loss("history deleted", message))

    def _set_aside(self, reason: str) -> None:
        _delete(self._damaged)
        for suffix in _SUFFIXES:
            with contextlib.suppress(FileNotFoundError):
                Path(f"{self.path}{suffix}").rename(f"{self._damaged}{suffix}")
        message = (
            f"The history is damaged ({reason}). The node moved it to {self._damaged} and begins a new one."
            " Copy that file if you need it, and check the disk."
        )
        self.losses.append(Loss("history damaged", message))

    def _open(self) -> HistoryDatabase:
        # A Python that was built without SQLite must still run the node.
        from ticketing.server.history.database import HistoryDatabase

        if not exists(self.path):
            # An operator may have deleted the open file, or left its log behind.
            self.close()
            _delete(self.path)
            self.path.parent.mkdir(mode=0o700, exist_ok=True)
            self.path.touch(mode=0o600)
        self._database = self._database or HistoryDatabase(self.path)
        return self._database

    @contextlib.contextmanager
    def _guarded(self) -> Iterator[None]:
        try:
            yield
        except Exception as error:  # A damaged file can yield any value, and none may stop the node.
            code = getattr(error, "sqlite_errorname", "")
            if code == "SQLITE_INTERRUPT":
                raise HistoryError("the search took too long; give a key") from None
            self.close()
            reason = f"{self.path}: {getattr(error, 'strerror', None) or error}"
            if code.startswith(_DAMAGE):
                with contextlib.suppress(OSError):
                    self._set_aside(reason)
                    reason += f"; the node moved the file to {DAMAGED_FILE} and begins a new one"
            raise HistoryError(reason) from None


def _delete(database: Path) -> None:
    for suffix in _SUFFIXES:
        Path(f"{database}{suffix}").unlink(missing_ok=True)
