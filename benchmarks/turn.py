"""Measure the node logic of one consensus round, part by part, without sockets.

`--against FOLDER` alternates with another checkout and prints the median ratio of adjacent samples. Call counts do
not depend on machine load, and CPU time depends on it less than wall time. `turn_job.py` describes the workloads.
"""

from __future__ import annotations

import argparse
import json
import os
import statistics
import subprocess
import sys
from pathlib import Path
from types import TracebackType

from benchmarks.figure import markdown

JOB = Path("benchmarks/turn_job.py")
METER = Path(__file__).with_name("turn_meter.py")
OURS = METER.parent.parent
UNITS = {"cpu": "CPU µs", "wall": "µs", "calls": "calls"}
ROUNDS = {"one": 600, "queue": 300, "many": 40}
FOLLOWING = ("append", "flush after append")
"""The parts that run on the two followers. All others run on the leader."""


class Nodes:
    """A context manager for a child process that runs the nodes of one checkout."""

    def __init__(self, folder: Path, nodes: int, measure: str = "cpu") -> None:
        self._divisor = 1 if measure == "calls" else 1000
        environment = {**os.environ, "PYTHONPATH": str(folder)}
        self._process = subprocess.Popen(
            [sys.executable, str(METER), measure, str(folder / JOB), str(nodes)],
            env=environment,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )

    def sample(self, workload: str, rounds: int | None = None) -> dict[str, float]:
        """Return the cost of each part per round. `leader` and `followers` are sums."""
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        self._process.stdin.write(f"{workload} {rounds or ROUNDS[workload]}\n")
        self._process.stdin.flush()
        parts = {
            part: cost / self._divisor for part, cost in json.loads(self._process.stdout.readline()).items()
        }
        followers = sum(parts.get(part, 0.0) for part in FOLLOWING)
        return {"leader": sum(parts.values()) - followers, "followers": followers, **parts}

    def __enter__(self) -> Nodes:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        self._process.stdin.close()
        self._process.stdout.close()
        if self._process.wait(10) and error is None:
            raise RuntimeError(f"{JOB.name} ended with {self._process.returncode}")


def rows_of(workload: str, mine: list[dict[str, float]], theirs: list[dict[str, float]]) -> list[list[str]]:
    rows = []
    for part in mine[0]:
        ours = [sample.get(part, 0.0) for sample in mine]
        row = [workload, part, f"{statistics.median(ours):.1f}"]
        if theirs:
            others = [sample.get(part, 0.0) for sample in theirs]
            ratios = [one / other for one, other in zip(ours, others, strict=True) if other]
            row.append(f"{statistics.median(others):.1f}")
            row.append(f"{statistics.median(ratios):.3f}" if ratios else "")
        if any(ours):
            rows.append(row)
    return rows


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("workloads", nargs="*", choices=[*ROUNDS, []], help="default: all")
    parser.add_argument("--nodes", type=int, choices=(1, 3), default=3)
    parser.add_argument("--samples", "--turns", type=int, default=15, help="per checkout and workload")
    parser.add_argument("--measure", choices=UNITS, default="cpu")
    parser.add_argument("--against", type=Path, help="another checkout to compare with")
    arguments = parser.parse_args()
    if arguments.against is not None and not (arguments.against / JOB).exists():
        parser.error(f"--against needs a checkout of this project: {arguments.against / JOB} does not exist")
    header = ["workload", "part", f"{UNITS[arguments.measure]} per round"]
    rows = []
    with Nodes(OURS, arguments.nodes, arguments.measure) as ours:
        if arguments.against is None:
            for workload in arguments.workloads or ROUNDS:
                rows += rows_of(workload, [ours.sample(workload) for _ in range(arguments.samples)], [])
        else:
            header += ["other", "ratio"]
            with Nodes(arguments.against.resolve(), arguments.nodes, arguments.measure) as other:
                for workload in arguments.workloads or ROUNDS:
                    pairs = [
                        (ours.sample(workload), other.sample(workload)) for _ in range(arguments.samples)
                    ]
                    rows += rows_of(workload, [mine for mine, _ in pairs], [theirs for _, theirs in pairs])
    print(markdown(header, rows))


if __name__ == "__main__":
    main()
