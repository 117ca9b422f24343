"""The suites of `make release-check`, in the order in which they run."""

from __future__ import annotations

import re
from pathlib import Path
from typing import NamedTuple


class Suite(NamedTuple):
    """One command whose result is recorded."""

    name: str
    minutes: float
    """An estimate for two slow cores. A run with a time limit starts only the suites that fit."""
    inputs: str
    """The git pathspecs of the files that can change the result."""
    command: str
    needs: str = ""
    """The programs that the command does not install itself, and `root` if it needs that."""


# Most inputs list what does not matter, so that a new file counts until somebody says otherwise.
_ALL = ". :!CHANGELOG.md"
_CODE = ". :(glob,exclude)*.md :!docs/guides :!design :!benchmarks :!examples"
_NODE = f"{_CODE} :!clients :!ticketing/fencing :!tests/fencing :!tests/libraries"
_LAB = (
    "ticketing :!ticketing/fencing *_ticketing/* pyproject.toml setup.py Makefile .ci Dockerfile .dockerignore"
    " constraints.txt docs/operations docs/guides/jobs.md docs/reference/kubernetes.md"
    " tests/conftest.py tests/support tests/deploy tests/processes/workload tests/sim"
)
_SPIN = "tests/sim/spin tests/support Makefile"

_TOOLCHAINS = "root micromamba cc cargo npm go mvn"
_EXHAUSTIVE = ".ci/install-packages && make test-exhaustive TESTS="
_UPGRADE = "tests/deploy/lab/test_compose_upgrade.py"
_WORKERS = "tests/deploy/lab/kubernetes/test_workers.py"


def _lab(name: str, minutes: int, make: str) -> Suite:
    return Suite(name, minutes, _LAB, f"make {make}", "root micromamba")


def _released(part: str, minutes: int, needs: str = "root micromamba cc") -> Suite:
    """Return a suite of the last release's own tests, which bring their own pages and examples."""
    inputs = ". :!*.md :!docs :!design :!benchmarks :!examples"
    run = f".venv/bin/python -m tests.project.compatibility.last_release {part}"
    command = f".ci/install-packages && make .venv/.installed VENV=.venv && {run}"
    return Suite(f"released-{part}", minutes, inputs, command, needs)


def _exhaustive(stage: str, minutes: int, options: str = "") -> Suite:
    """Each stage runs alone, so that no other cluster delays the tests with real deadlines."""
    command = f"make build-libraries && {_EXHAUSTIVE}'--stage={stage} {options}'"
    return Suite(f"exhaustive-{stage}", minutes, _ALL, command, _TOOLCHAINS)


def _runtimes() -> list[Suite]:
    """Return a suite for each runtime that the manual calls tested."""
    (matrix,) = re.findall(r"(?m)^MATRIX := (.*)", (Path(__file__).parents[1] / "Makefile").read_text())
    return [
        Suite(name, 10, _ALL, f".ci/install-packages && make test-on-{name}", "root micromamba cc mvn")
        for name in matrix.split()
    ]


SUITES = [
    # These come first, because undoing a break makes the other suites run again.
    _released("commands", 15),
    _released("interfaces", 8),
    _released("python", 8),
    _released("fencing", 12),
    _released("rust", 6, "root cc cargo"),
    _released("typescript", 10, "root micromamba npm"),
    _released("go", 8, "root micromamba cc go"),
    _released("jvm", 12, "root micromamba mvn"),
    _released("conformance", 15, _TOOLCHAINS),
    Suite("ci", 55, ".", ".ci/run", _TOOLCHAINS),
    Suite("compiled", 30, _NODE, ".ci/install-packages && make test-compiled", "root cc"),
    Suite("simulator", 15, _NODE, f"{_EXHAUSTIVE}'tests/sim --ignore=tests/sim/spin'", "root"),
    Suite("models", 6, _SPIN, f"{_EXHAUSTIVE}tests/sim/spin", "root"),
    Suite("mutants-match", 1, _CODE, "make check-mutants"),
    Suite("scale", 15, _CODE.replace(":!benchmarks", ":!benchmarks/tables"), "make test-scale", "npm go mvn"),
    _exhaustive("virtual", 10, "--ignore=tests/sim"),
    _exhaustive("deadlines", 15, "--numprocesses=1"),
    _exhaustive("rest", 35),
    _lab("systemd-and-compose", 25, f"test-deploy TESTS='tests/deploy/lab --ignore={_UPGRADE}'"),
    _lab("compose-upgrade", 20, f"test-deploy TESTS={_UPGRADE}"),
    _lab("kubernetes", 40, f"test-kubernetes TESTS='tests/deploy/lab/kubernetes --ignore={_WORKERS}'"),
    _lab("kubernetes-workers", 30, f"test-kubernetes TESTS={_WORKERS}"),
    _lab("machines", 15, "test-machines"),
    Suite("imitated-mac", 2, _ALL, "make test-macos", "root ip cc"),
    Suite("wine", 5, _ALL, ".ci/install-packages wine && make test-windows", "root micromamba"),
    Suite("oldest-dependencies", 4, _ALL, ".ci/install-packages && make test-bounds", "root"),
    *_runtimes(),
]
