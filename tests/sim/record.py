"""A JSON file of campaign results, replaced atomically.

A seed gives a different run after any source change, so each version of the sources has its own entry.
"""

from __future__ import annotations

import hashlib
import subprocess
from collections.abc import Iterable, Iterator
from pathlib import Path

import msgspec

from tests.sim.run import Result
from tests.sim.world import S

ROOT = Path(__file__).parents[2]
SOURCES = ("ticketing", "tests/sim")
"""The directories that determine a run."""


class Violated(msgspec.Struct):
    """A failed seed."""

    seed: int
    failure: str


class Entry(msgspec.Struct):
    """The totals for one version of the sources."""

    sources: str
    """The digest of the sources."""
    commit: str = ""
    """For display only."""
    seeds: list[tuple[int, int]] = []
    """Sorted, merged, inclusive ranges."""
    count: int = 0
    events: int = 0
    virtual_s: float = 0.0
    cpu_s: float = 0.0
    real_s: float = 0.0
    grants: int = 0
    elections: int = 0
    conflicts: int = 0
    changes: int = 0
    snapshots: int = 0
    violated: list[Violated] = []

    def add(self, result: Result) -> None:
        self.seeds = merged([*self.seeds, (result.seed, result.seed)])
        self.count += 1
        self.events += result.events
        self.virtual_s += result.virtual_ns / S
        self.cpu_s += result.cpu_s
        self.grants += result.grants
        self.elections += result.elections
        self.conflicts += result.conflicts
        self.changes += result.changes
        self.snapshots += result.snapshots
        if result.failure:
            self.violated.append(Violated(result.seed, result.failure))

    def __str__(self) -> str:
        events_s = self.events / max(self.cpu_s, 1e-9)
        ratio = self.virtual_s / max(self.cpu_s, 1e-9)
        return (
            f"{self.count} seeds, {len(self.violated)} violated; {self.events} events; virtual {self.virtual_s:.0f} s"
            f" in {self.cpu_s:.0f} s of CPU time ({events_s:.0f} events/s, virtual:CPU {ratio:.0f})"
            f" and {self.real_s:.0f} s (virtual:real {self.virtual_s / max(self.real_s, 1e-9):.0f});"
            f" {self.grants} grants, {self.elections} elections, {self.conflicts} log conflicts,"
            f" {self.changes} membership changes, {self.snapshots} snapshots"
        )


class Record(msgspec.Struct):
    entries: list[Entry] = []

    @classmethod
    def load(cls, path: Path) -> Record:
        """Load a record, or return an empty one if the file does not exist."""
        return msgspec.json.decode(path.read_bytes(), type=cls) if path.exists() else cls()

    def save(self, path: Path) -> None:
        """Replace the file, creating its directory if needed."""
        path.parent.mkdir(parents=True, exist_ok=True)
        written = path.with_name(path.name + ".new")
        written.write_bytes(msgspec.json.format(msgspec.json.encode(self), indent=1) + b"\n")
        written.replace(path)

    def entry(self, sources: str, commit: str = "") -> Entry:
        """Find or create the entry for these sources."""
        for entry in self.entries:
            if entry.sources == sources:
                return entry
        self.entries.append(Entry(sources, commit))
        return self.entries[-1]

    def total(self) -> Entry:
        """Return the sum of all entries."""
        total = Entry("all")
        for entry in self.entries:
            total.seeds = merged([*total.seeds, *entry.seeds])
            total.count += entry.count
            total.events += entry.events
            total.virtual_s += entry.virtual_s
            total.cpu_s += entry.cpu_s
            total.real_s += entry.real_s
            total.grants += entry.grants
            total.elections += entry.elections
            total.conflicts += entry.conflicts
            total.changes += entry.changes
            total.snapshots += entry.snapshots
            total.violated += entry.violated
        return total


def merged(ranges: Iterable[tuple[int, int]]) -> list[tuple[int, int]]:
    """Merge overlapping and adjacent ranges."""
    result: list[tuple[int, int]] = []
    for low, high in sorted(ranges):
        if result and low <= result[-1][1] + 1:
            result[-1] = result[-1][0], max(result[-1][1], high)
        else:
            result.append((low, high))
    return result


def missing(ranges: Iterable[tuple[int, int]], first: int, last: int) -> Iterator[int]:
    """The seeds first..last that are in none of the ranges."""
    seed = first
    for low, high in merged(ranges):
        yield from range(seed, min(low, last + 1))
        seed = max(seed, high + 1)
    yield from range(seed, last + 1)


def present_sources() -> str:
    """Return the digest of the current sources."""
    summed = hashlib.sha256()
    for folder in SOURCES:
        for path in sorted((ROOT / folder).rglob("*.py")):
            summed.update(f"{path.relative_to(ROOT)}\n".encode())
            summed.update(path.read_bytes())
    return summed.hexdigest()[:12]


def present_commit() -> str:
    """Return the checked-out commit, or "unknown"."""
    command = ["git", "rev-parse", "--short=10", "HEAD"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    return done.stdout.strip() or "unknown"
