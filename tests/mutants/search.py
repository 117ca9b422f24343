"""Runs the simulator on a mutated copy of the source. The work tree is never changed."""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

from tests.mutants.mutant import Mutant

ROOT = Path(__file__).parents[2]


class Result(NamedTuple):
    seed: int | None
    """The first failing seed, or None if all passed or the search timed out."""
    failure: str
    cpu_s: float = 0.0
    timed_out: bool = False

    @property
    def rule(self) -> str:
        """The name of the violated invariant, or the type of the exception that the product raised."""
        kind, _, rest = self.failure.partition(": ")
        return rest.partition(": ")[0] if kind == "Violation" else kind


def first_failure(root: Path, first: int, last: int, timeout_s: float) -> Result:
    """Run seeds `first` to `last` on the source under `root` until one fails."""
    command = [sys.executable, "-m", "tests.mutants.run_seeds", str(first), str(last)]
    environment = {**os.environ, "PYTHONDONTWRITEBYTECODE": "1"}
    environment.pop("PYTHONPATH", None)
    try:
        done = subprocess.run(
            command, cwd=root, env=environment, capture_output=True, text=True, timeout=timeout_s, check=False
        )
    except subprocess.TimeoutExpired:
        return Result(None, "", timed_out=True)
    if done.returncode:
        # A mutant that breaks the simulator itself says nothing about the invariants.
        raise RuntimeError(f"the simulator exited with {done.returncode}: {done.stderr[-2000:]}")
    return Result(**json.loads(done.stdout.splitlines()[-1]))


def search(mutant: Mutant, first: int, last: int, timeout_s: float) -> Result:
    """Find the first seed that catches the mutant."""
    with TemporaryDirectory(prefix="mutant-") as name:
        root = Path(name)
        for part in ("ticketing", "tests"):
            shutil.copytree(ROOT / part, root / part, ignore=shutil.ignore_patterns("__pycache__"))
        mutant.apply(root)
        return first_failure(root, first, last, timeout_s)
