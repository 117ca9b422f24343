"""The same seeds, run by the sources and by the compiled build."""

import json
import os
import runpy
import subprocess
import sys
import sysconfig
from pathlib import Path
from typing import Any

PROJECT = Path(__file__).parents[3]
COMPILED = PROJECT / ".compiled"
"""The output of `make compiled`."""

_RUN = """
import json, sys
from tests.sim.run import run_seed
from ticketing.common.native import is_compiled
results = []
for seed in json.loads(sys.argv[1]):
    result = run_seed(seed, digest=True)
    results.append([seed, result.digest, result.failure, result.events, result.grants])
print(json.dumps({"compiled": is_compiled(), "runs": results}))
"""


modules = runpy.run_path(str(PROJECT / "setup.py"))["compiled_modules"]


def is_current(tree: Path) -> bool:
    """Whether `tree` was compiled from the sources as they are, and for this Python, which ignores other builds."""
    suffix = sysconfig.get_config_var("EXT_SUFFIX")
    sources = (path.relative_to(PROJECT) for path in PROJECT.glob("ticketing/**/*.py"))
    return all(
        (tree / source).is_file() and (tree / source).read_bytes() == (PROJECT / source).read_bytes()
        for source in sources
    ) and all((tree / module).with_suffix(suffix).exists() for module in modules("hot"))


class Runs:
    """A process that runs seeds with the modules of one tree."""

    def __init__(self, tree: Path, seeds: list[int]) -> None:
        self._process = subprocess.Popen(
            [sys.executable, "-c", _RUN, json.dumps(seeds)],
            cwd=tree,
            env={**os.environ, "PYTHONPATH": str(tree)},
            stdout=subprocess.PIPE,
            text=True,
        )

    def results(self) -> dict[str, Any]:
        """`compiled`, and for each seed its number, digest, violation, events and grants."""
        output, _ = self._process.communicate()
        assert self._process.returncode == 0, self._process.returncode
        found: dict[str, Any] = json.loads(output)
        return found


def differences(seeds: list[int]) -> list[str]:
    """The seeds whose two runs differ, and how."""
    both = [Runs(tree, seeds) for tree in (PROJECT, COMPILED)]
    pure, compiled = (runs.results() for runs in both)
    assert not pure["compiled"]
    assert compiled["compiled"]
    runs = zip(pure["runs"], compiled["runs"], strict=True)
    return [f"sources {one}, compiled {other}" for one, other in runs if one != other]
