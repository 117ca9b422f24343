"""The suites of `make release-check`, in the order in which they run."""

from __future__ import annotations

from typing import NamedTuple

SEARCHED = "tests/sim/searched.json"
"""The seeds that releases have tried. `new-seeds` starts after them, and adds its own."""


class Suite(NamedTuple):
    """One command whose result is recorded."""

    name: str
    minutes: float
    """An estimate for two slow cores. A run with a time limit starts only the suites that fit."""
    inputs: str
    """The git pathspecs of the files that can change the result, apart from `pages` and `samples`."""
    command: str
    needs: str = ""
    """The programs that the command does not install itself, and `root` if it needs that."""
    pages: str = ""
    """The git pathspecs of the pages that the suite reads. In `inputs`, an exclusion would override them."""
    samples: str = ""
    """Like `pages`, but only their code blocks count. `ci` checks the prose."""


# Most inputs list what does not matter, so that a new file counts until somebody says otherwise.
_ALL = ". :!*.md :!docs :!design :!benchmarks/tables"
_CODE = f"{_ALL} :!benchmarks :!examples"
_NODE = f"{_CODE} :!clients :!ticketing/fencing :!tests/fencing :!tests/libraries"
_LAB = (
    "ticketing :!ticketing/fencing *_ticketing/* pyproject.toml setup.py Makefile .ci Dockerfile .dockerignore"
    " MANIFEST.in constraints.txt tests/conftest.py tests/support tests/deploy tests/processes/workload tests/sim"
    " tests/locks tests/node tests/raft :!*.md"
)
_SPIN = "tests/sim/spin tests/support Makefile"

_EVERY_PAGE = "*.md docs design benchmarks/tables :!docs/images"
_FIRST_STEPS = "README.md docs/getting-started.md"
_RUST_GUIDE = "clients/rust/README.md"  # The crate includes it as its documentation.
# Every stage builds the crate and loads each conftest.py, and TypeScript's reads its guide.
_STAGE_PAGES = f"{_RUST_GUIDE} clients/typescript/README.md"
_COMPOSE_PAGE = "docs/operations/compose.md"
_HOST_PAGES = (
    f"{_COMPOSE_PAGE} docs/guides/jobs.md docs/operations/company-ca.md docs/operations/credentials.md"
    " docs/operations/quorum-loss.md docs/operations/replace-a-node.md docs/operations/restart-and-upgrade.md"
    " docs/operations/runbooks.md docs/operations/troubleshooting.md UPGRADING.md"
)
_KUBERNETES_PAGES = (
    "docs/operations/kubernetes.md docs/reference/kubernetes.md docs/operations/credentials.md"
)

_TOOLCHAINS = "root micromamba cc cargo npm go mvn"
_EXHAUSTIVE = ".ci/install-packages && make test-exhaustive TESTS="
_SEARCH = f"-m tests.sim.search --minutes 60 --ranges {SEARCHED}"
_UPGRADE = "tests/deploy/lab/test_compose_upgrade.py"
_WORKERS = "tests/deploy/lab/kubernetes/test_workers.py"


def _lab(name: str, minutes: int, make: str, pages: str = "") -> Suite:
    """The lab installs the package as set-up.md says, and its operator can close a leak."""
    pages = f"docs/operations/set-up.md docs/operations/close-a-leak.md {pages}"
    return Suite(name, minutes, _LAB, f"make {make}", "root micromamba", pages)


def _released(part: str, minutes: int, needs: str = "root micromamba cc") -> Suite:
    """Return a suite of the last release's own tests, which bring their own pages and examples."""
    run = f".venv/bin/python -m tests.project.compatibility.last_release {part}"
    command = f".ci/install-packages && make .venv/.installed VENV=.venv && {run}"
    return Suite(f"released-{part}", minutes, _CODE, command, needs)


def _exhaustive(stage: str, minutes: int, options: str = "", samples: str = _STAGE_PAGES) -> Suite:
    """Each stage runs alone, so that no other cluster delays the tests with real deadlines."""
    command = f"make build-libraries && {_EXHAUSTIVE}'--stage={stage} {options}'"
    return Suite(f"exhaustive-{stage}", minutes, _ALL, command, _TOOLCHAINS, samples=samples)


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
    Suite(
        "compiled",
        45,
        _NODE,
        ".ci/install-packages && make test-compiled && make test-compiled COMPILE=all",
        "root cc",
    ),
    Suite("simulator", 15, _NODE, f"{_EXHAUSTIVE}'tests/sim --ignore=tests/sim/spin'", "root"),
    Suite("new-seeds", 62, _NODE, f"make .venv/.installed VENV=.venv && .venv/bin/python {_SEARCH}"),
    Suite("models", 6, _SPIN, f"{_EXHAUSTIVE}tests/sim/spin", "root"),
    Suite("mutants-match", 1, _CODE, "make check-mutants"),
    Suite("scale", 20, f"{_ALL} :!examples", "make test-scale", "npm go mvn"),
    _exhaustive("virtual", 10, "--ignore=tests/sim"),
    _exhaustive("deadlines", 15, "--numprocesses=1"),
    # This stage imports the tests of the manual, and many of them take their cases from its samples.
    _exhaustive("rest", 35, samples=f"{_EVERY_PAGE} :!CHANGELOG.md"),
    _lab("systemd-and-compose", 25, f"test-deploy TESTS='tests/deploy/lab --ignore={_UPGRADE}'", _HOST_PAGES),
    _lab("compose-upgrade", 20, f"test-deploy TESTS={_UPGRADE}", _COMPOSE_PAGE),
    _lab(
        "kubernetes",
        40,
        f"test-kubernetes TESTS='tests/deploy/lab/kubernetes --ignore={_WORKERS}'",
        _KUBERNETES_PAGES,
    ),
    _lab("kubernetes-workers", 30, f"test-kubernetes TESTS={_WORKERS}", _KUBERNETES_PAGES),
    _lab("machines", 30, "test-machines"),
    Suite("imitated-mac", 2, _ALL, "make test-macos", "root ip cc", _FIRST_STEPS),
    Suite("oldest-dependencies", 4, _ALL, ".ci/install-packages && make test-bounds", "root", _FIRST_STEPS),
]
