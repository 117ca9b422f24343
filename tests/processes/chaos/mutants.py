"""Check that chaos runs catch deliberate bugs.

Each mutant is applied to a copy of the source, where a short run must report a violation. Some are shared with
`tests/sim/mutants`. The others affect the client library and fencing, which the simulator does not cover.
"""

import argparse
import contextlib
import json
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from tests.sim.mutants.chaos_catalog import MUTANTS
from tests.sim.mutants.mutant import ROOT
from tests.support.cluster import environment

NEEDED = ("ticketing", "tests", "pyproject.toml")
RUN_S = 600.0


@contextlib.contextmanager
def copy_of_the_tree() -> Iterator[Path]:
    """Yield a temporary copy of the source and tests."""
    with tempfile.TemporaryDirectory(prefix="mutant-") as name:
        root = Path(name)
        for part in NEEDED:
            if (ROOT / part).is_dir():
                shutil.copytree(ROOT / part, root / part, ignore=shutil.ignore_patterns("__pycache__"))
            else:
                shutil.copy(ROOT / part, root / part)
        yield root


def violations_of(root: Path, seed: int, minutes: float) -> list[str]:
    """Return the violations of a short run on the source under `root`."""
    words = ["--nodes", "3", "--short", "--seed", str(seed), "--minutes", str(minutes)]
    done = subprocess.run(
        [sys.executable, "-m", "tests.processes.chaos", *words, "--folder", str(root / "run")],
        cwd=root,
        env=environment(PYTHONPATH=str(root)),
        capture_output=True,
        text=True,
        timeout=RUN_S,
        check=False,
    )
    report = root / "run" / "report.json"
    if not report.exists():
        # A broken harness must not count as a caught mutant.
        raise RuntimeError(f"the run exited with {done.returncode} and no report: {done.stderr[-2000:]}")
    found: list[str] = json.loads(report.read_text())["violations"]
    return found


def main() -> int:
    names = [mutant.name for mutant in MUTANTS]
    parser = argparse.ArgumentParser(prog="python -m tests.processes.chaos.mutants", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help=", ".join(names))
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--minutes", type=float, default=1.0)
    parser.add_argument("--check", action="store_true", help="only check that the mutants match the source")
    arguments = parser.parse_args()
    if stale := [mutant.name for mutant in MUTANTS if not mutant.matches(ROOT)]:
        sys.exit(f"the source has changed: update the text of {', '.join(stale)}")
    if arguments.check:
        return 0
    if unknown := set(arguments.names) - set(names):
        parser.error(f"unknown mutant: {', '.join(sorted(unknown))}")
    missed = 0
    for mutant in MUTANTS:
        if arguments.names and mutant.name not in arguments.names:
            continue
        with copy_of_the_tree() as root:
            mutant.apply(root)
            found = violations_of(root, arguments.seed, arguments.minutes)
        missed += not found
        print(f"{mutant.name}: {mutant.why}: {found[0][:160] if found else 'SURVIVED'}", flush=True)
    return 1 if missed else 0


if __name__ == "__main__":
    sys.exit(main())
