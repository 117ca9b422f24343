"""The results of a run, as JSON and as text."""

import json
import re
from collections.abc import Iterable
from dataclasses import asdict, dataclass, field
from pathlib import Path

LONG_GAP_S = 3.0
"""A gap longer than this is printed with the faults around it."""
CRASH = re.compile(r"Traceback|internal fault")


@dataclass
class LongGap:
    """A time without a grant, though a majority could serve."""

    seconds: float
    from_second: float
    """Seconds since the start of the run."""
    noted: list[str]
    """The run's log lines during and shortly before the gap."""


@dataclass
class Report:
    """The options, statistics and violations of a run."""

    seed: int
    nodes: int
    minutes: float
    version: str
    seconds: float = 0.0
    rounds: int = 0
    faults: dict[str, int] = field(default_factory=dict)
    skipped: dict[str, int] = field(default_factory=dict)
    operations: dict[str, int] = field(default_factory=dict)
    control_changes: int = 0
    fenced_writes: int = 0
    stale_writes_refused: int = 0
    elections: int = 0
    terms: int = 0
    client_starts: int = 0
    node_starts: int = 0
    majority_could_serve_s: float = 0.0
    longest_without_grant_s: float = 0.0
    gaps_over_1_s: int = 0
    gaps_over_3_s: int = 0
    longest_gaps: list[LongGap] = field(default_factory=list)
    longest_recovery_s: float = 0.0
    longest_stall_s: float = 0.0
    """The longest time in which the host did not schedule the run."""
    gate_closings: int = 0
    violations: list[str] = field(default_factory=list)
    kept: str | None = None

    @property
    def noteworthy(self) -> bool:
        """Whether the logs are worth keeping."""
        return bool(self.violations) or self.longest_without_grant_s > LONG_GAP_S

    @property
    def granted(self) -> int:
        return self.operations.get("acquire: granted", 0)

    def write(self, file: Path) -> None:
        file.write_text(json.dumps(asdict(self), indent=2) + "\n")

    def text(self) -> str:
        """Format the report for reading."""
        rows = [
            f"seed {self.seed}, {self.nodes} nodes, {self.seconds:.0f} s, version {self.version}",
            f"{self.rounds} rounds, {sum(self.faults.values())} faults: {_counts(self.faults)}",
            f"skipped: {_counts(self.skipped)}",
            f"operations: {sum(self.operations.values())}: {_counts(self.operations)}",
            f"{self.control_changes} changes of pools and pauses",
            f"{self.fenced_writes} fenced writes, {self.stale_writes_refused} refused as stale",
            f"{self.elections} elections, highest term {self.terms}; the clock gate closed {self.gate_closings} times",
            f"{self.node_starts} node starts, {self.client_starts} client starts",
            f"a majority could serve for {self.majority_could_serve_s:.0f} s",
            f"longest without a grant meanwhile: {self.longest_without_grant_s:.2f} s",
            f"without a grant meanwhile for over 1 s: {self.gaps_over_1_s}, for over 3 s: {self.gaps_over_3_s}",
            *(line for gap in self.longest_gaps if gap.seconds > LONG_GAP_S for line in _describe(gap)),
            f"longest recovery to full membership: {self.longest_recovery_s:.1f} s",
            f"longest host stall: {self.longest_stall_s:.2f} s",
            f"violations: {len(self.violations)}",
            *self.violations,
        ]
        if self.kept is not None:
            rows.append(f"kept: {self.kept}")
        return "\n".join(rows)


def _describe(gap: LongGap) -> list[str]:
    return [
        f"  {gap.seconds:.2f} s from second {gap.from_second:.2f} on:",
        *(f"    {line}" for line in gap.noted),
    ]


def _counts(counts: dict[str, int]) -> str:
    return ", ".join(f"{name} {count}" for name, count in sorted(counts.items())) or "none"


def read_node_logs(logs: Iterable[Path]) -> tuple[set[int], int, list[str]]:
    """Return the terms that had a leader, the number of gate closings, and log lines that show a crash."""
    terms: set[int] = set()
    closings = 0
    bad: list[str] = []
    for log in logs:
        if not log.exists():
            continue
        with log.open(errors="replace") as lines:
            for line in lines:
                if CRASH.search(line):
                    bad.append(f"{log}: {line.strip()[:600]}")
                if not line.startswith("{"):
                    continue
                try:
                    record = json.loads(line)
                except ValueError:
                    continue
                if record.get("event") == "leading":
                    terms.add(int(record["term"]))
                elif record.get("event") == "clock gate" and record.get("gate") == "closed":
                    closings += 1
    return terms, closings, bad
