"""The results file, which records the machine and every measurement. Tables and plots are derived from it."""

from __future__ import annotations

import contextlib
import json
import os
import platform
import re
import statistics
import subprocess
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, cast

from benchmarks.figure import Figure
from benchmarks.load.outage import Outage
from benchmarks.load.stats import RunStats
from benchmarks.plan import Subject
from benchmarks.systems.processes import PROJECT

FOLDER = PROJECT / "docs" / "performance"
FILE = FOLDER / "results.json"


class Results:
    """Runs and trials, each a flat record."""

    def __init__(self, facts: dict[str, Any] | None = None) -> None:
        self.facts = facts or {"run": machine()}
        self.facts.setdefault("runs", [])
        self.facts.setdefault("failovers", [])
        self.facts.setdefault("figures", [])
        self.facts.setdefault("finished", {})

    @classmethod
    def read(cls, path: Path) -> Results:
        return cls(json.loads(path.read_text()))

    @classmethod
    @contextlib.contextmanager
    def extend(cls, path: Path) -> Iterator[Results]:
        """Yield the file's results, or empty ones, and write them back even after an error."""
        results = cls.read(path) if path.exists() else cls()
        try:
            yield results
        finally:
            results.write(path)

    def write(self, path: Path) -> None:
        path.parent.mkdir(parents=True, exist_ok=True)
        lines = [f'"{name}": {_rows(content)}' for name, content in self.facts.items()]
        path.write_text("{\n" + ",\n".join(lines) + "\n}\n")

    def forget(self, part: str) -> None:
        """Drop the results of a suite or another part before repeating it."""
        self.facts["runs"] = [one for one in self.facts["runs"] if one["suite"] != part]
        self.facts["figures"] = [one for one in self.facts["figures"] if one["part"] != part]
        self.facts["finished"].pop(part, None)
        if part == "failover":
            self.facts["failovers"] = []

    def finish(self, part: str) -> None:
        """Record that a part is complete, and at which commit."""
        self.facts["finished"][part] = _commit()

    def add_figure(self, part: str, figure: Figure) -> None:
        self.facts["figures"].append({"part": part, **figure._asdict()})

    def figures(self, part: str) -> list[Figure]:
        return [Figure(*map(one.get, Figure._fields)) for one in self.facts["figures"] if one["part"] == part]

    def version(self, system: str) -> str:
        """Return a third-party system's server and client versions, or an empty string."""
        return str(self.facts["run"].get("versions", {}).get(system, ""))

    def note(self, suite: str, versions: dict[str, str], idle_share: float) -> None:
        """Record the versions and the idle CPU share of a suite's systems."""
        known = {name: version for name, version in versions.items() if version}
        self.facts["run"] |= {
            "versions": self.facts["run"].get("versions", {}) | known,
            "idle": self.facts["run"].get("idle", {}) | {suite: round(idle_share, 4)},
        }

    def add_run(
        self,
        suite: str,
        workload: str,
        system: str,
        client: str,
        number: int,
        stats: RunStats,
        arrivals: float | None = None,
    ) -> None:
        """Record one run. `number` is the round, and `arrivals` the rate of an open loop."""
        record = {"suite": suite, "workload": workload, "system": system, "client": client, "round": number}
        if arrivals is not None:
            record["arrivals"] = round(arrivals, 1)
        self.facts["runs"].append(record | stats)

    def add_failovers(self, system: str, client: str, kind: str, outages: Sequence[Outage]) -> None:
        """Replaces the trials of that kind, if there are any."""
        key = (system, client, kind)
        kept = [one for one in self.facts["failovers"] if (one["system"], one["client"], one["kind"]) != key]
        self.facts["failovers"] = kept + [
            {"system": system, "client": client, "kind": kind, **outage} for outage in outages
        ]

    def runs(self, suite: str, workload: str, subject: Subject) -> dict[int, RunStats]:
        """Return the matching runs by round."""
        return {
            one["round"]: cast("RunStats", one)
            for one in self.facts["runs"]
            if (one["suite"], one["workload"], one["system"], one["client"]) == (suite, workload, *subject)
        }

    def median_of(self, suites: Sequence[str], workload: str, subject: Subject, figure: str) -> float | None:
        """Return the median over the rounds of the first suite that has the subject, or None."""
        for suite in suites:
            runs = self.runs(suite, workload, subject)
            if runs:
                return statistics.median(_figure(run, figure) for run in runs.values())
        return None

    def ratio(self, suite: str, workload: str, one: Subject, other: Subject, figure: str) -> float | None:
        """The median over the rounds of the ratio within a round; None where there is no round with both."""
        ours, theirs = self.runs(suite, workload, one), self.runs(suite, workload, other)
        ratios = [_figure(ours[n], figure) / _figure(theirs[n], figure) for n in ours if n in theirs]
        return statistics.median(ratios) if ratios else None

    def gaps_s(self, system: str, client: str, kind: str) -> list[float]:
        """The outages of all trials."""
        return [
            one["gap_s"]
            for one in self.facts["failovers"]
            if (one["system"], one["client"], one["kind"]) == (system, client, kind)
        ]

    def lost(self, system: str, client: str, kind: str) -> int:
        """Answered grants that were lost, in all trials."""
        return sum(
            one["lost"]
            for one in self.facts["failovers"]
            if (one["system"], one["client"], one["kind"]) == (system, client, kind)
        )


def _figure(run: RunStats, name: str) -> float:
    return float(cast("dict[str, float]", run)[name])


def _rows(content: Any) -> str:
    """Serialize a list with one element per line, for readable diffs."""
    if not isinstance(content, list):
        return json.dumps(content)
    return "[\n" + ",\n".join(json.dumps(one) for one in content) + "\n]"


def machine() -> dict[str, Any]:
    """Describe this machine and commit."""
    model = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    return {
        "date": time.strftime("%Y-%m-%d", time.gmtime()),
        "commit": _commit(),
        "cores": os.cpu_count(),
        "cpu": model[1] if model else platform.machine(),
        "kernel": platform.release(),
        "python": platform.python_version(),
    }


def _commit() -> str:
    command = ["git", "-C", str(PROJECT), "rev-parse", "--short", "HEAD"]
    with contextlib.suppress(OSError, subprocess.CalledProcessError):
        return subprocess.run(command, capture_output=True, text=True, check=True).stdout.strip()
    return ""
