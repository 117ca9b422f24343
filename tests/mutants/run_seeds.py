"""The child process of a search: runs seeds on the current directory's source and prints the result as JSON."""

import json
import sys
import time
from pathlib import Path

import ticketing
from tests.sim.run import run_seed

CAUGHT_BY = ("Violation", "AssertionError")
"""A simulator invariant or a product assertion. Any other crash does not show that the checks work."""


def main(first: int, last: int) -> None:
    assert Path.cwd().resolve() in Path(ticketing.__file__).resolve().parents, "imported another source tree"
    result = {"seed": None, "failure": ""}
    for seed in range(first, last + 1):
        failure = run_seed(seed).failure
        if failure.startswith(CAUGHT_BY):
            result = {"seed": seed, "failure": failure}
            break
    print(json.dumps({**result, "cpu_s": time.process_time()}))


if __name__ == "__main__":
    main(int(sys.argv[1]), int(sys.argv[2]))
