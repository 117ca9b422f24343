"""Look after `state/history/`: create it, keep it within its bounds, and survive its faults. Every method blocks."""

from __future__ import annotations

import contextlib
import shutil
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from ticketing.node.admin.history import Search, Stored
from ticketing.node.admin.recorder import Batch
from ticketing.raft.types import MIB
from ticketing.server.settings import HistorySettings

if TYPE_CHECKING:
    from ticketing.server.history.database import HistoryDatabase

FOLDER = "history"
"""A subdirectory, because files that come and go in `state/` itself would change the times that the seal checks."""
FILE = "grants-1.sqlite3"
"""The number is the format, so a rollback never misreads a newer file."""
FREE_BYTES = 128 * MIB
"""The history shrinks to leave this much of the disk free, and stops writing at half of it."""
SIZE_MIN = MIB
TRIM_MS = 10_000

_DAMAGE = ("SQLITE_CORRUPT", "SQLITE_NOTADB")


class HistoryError(Exception):
    """The history cannot be read or written. The text says why."""


class HistoryStore:
    """Opens the database on demand, and again after each failure."""

    def __init__(self, state_dir: Path, settings: HistorySettings) -> None:
        self._state_dir = state_dir
        self.path = state_dir / FOLDER / FILE
        self._settings = settings
        self._database: HistoryDatabase | None = None
        self._trimmed_ms = 0
        self.fault: str | None = None
        """Why the last write failed."""

    def write(self, batches: Sequence[Batch], now_ms: int) -> None:
        """Add batches and enforce the bounds. A failure drops the batches, which the next write records as a gap."""
        try:
            with self._guarded():
                # Only a member has batches, and it has already written to `state/`. Creating the subdirectory
                # any earlier would hide from the next process that `state/` was moved.
                if batches or self.path.exists():
                    self._write(batches, now_ms)
        except HistoryError as error:
            self.fault = str(error)
        else:
            self.fault = None

    def _write(self, batches: Sequence[Batch], now_ms: int) -> None:
        free, settings = shutil.disk_usage(self._state_dir).free, self._settings
        writable = free >= FREE_BYTES // 2
        if writable or self.path.exists():
            database = self._open()
            for batch in batches if writable else ():
                database.write(batch)
            size, max_bytes = database.size, settings.max_bytes
            if writable:
                max_bytes = min(max_bytes, max(SIZE_MIN, size + free - FREE_BYTES))
            if size > max_bytes or abs(now_ms - self._trimmed_ms) >= TRIM_MS:
                self._trimmed_ms = now_ms
                database.trim(now_ms, settings.max_age_ms, max_bytes)
        if not writable:
            raise OSError(f"the disk has less than {FREE_BYTES // 2 // MIB} MiB free")

    def search(self, search: Search, now_ms: int) -> Stored:
        """Run a search. Raises `HistoryError`."""
        with self._guarded():
            if not self.path.exists():
                return Stored([], None, (), self.fault)
            return self._open().search(search, now_ms if self.fault else 0)._replace(fault=self.fault)

    def close(self) -> None:
        """Close the database."""
        database, self._database = self._database, None
        if database is not None:
            database.close()

    def erase(self) -> None:
        """Delete the history. Raises `OSError`."""
        self.close()
        for suffix in ("-wal", "-journal", ""):
            self.path.with_name(FILE + suffix).unlink(missing_ok=True)

    def make_room(self, needed_bytes: int) -> bool:
        """Delete the history if the disk has less than `needed_bytes` free. Return whether it did."""
        with contextlib.suppress(OSError):
            if self.path.exists() and shutil.disk_usage(self._state_dir).free < needed_bytes:
                self.erase()
                return True
        return False

    def _open(self) -> HistoryDatabase:
        # A Python that was built without SQLite must still run the node.
        from ticketing.server.history.database import HistoryDatabase

        if not self.path.exists():
            self.erase()  # An operator may have deleted the open file, or left its log behind.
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
                    self.erase()
                    reason += "; the node deleted the damaged file and begins a new one"
            raise HistoryError(reason) from None
