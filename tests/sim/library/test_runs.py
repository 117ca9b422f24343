"""Fixed seeds. Each run is a command, so that nothing of pytest's is forked."""

import os
import re
import subprocess
import sys

import pytest

from tests.sim.mutants.mutant import ROOT


def simulate(*arguments, hash_seed="0"):
    """Return the output of a command that found no violation."""
    command = [sys.executable, "-m", "tests.sim.library", *arguments]
    environment = os.environ | {"PYTHONHASHSEED": hash_seed}
    done = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (0, ""), done.stdout
    return done.stdout


def count(label, output):
    return int(re.search(rf"(\d+) {label}", output)[1])


def test_a_run_with_threads_and_faults_passes_and_replays_exactly():
    arguments = "--seed", "2", "--no-log", "--digest"
    first, second = (simulate(*arguments, hash_seed=hash_seed) for hash_seed in "12")
    assert "digest" in first.splitlines()[0]
    assert first.splitlines()[0] == second.splitlines()[0]
    assert count("grants", first) > 50
    assert count("stalls", first) > 0


@pytest.mark.parametrize(
    "seeds",
    [pytest.param("3..5", marks=pytest.mark.slow), pytest.param("6..41", marks=pytest.mark.exhaustive)],
)
def test_no_seed_violates_a_check(seeds):
    output = simulate("--seeds", seeds)
    # A run in which nothing happens violates nothing.
    assert count("grants", output) > 50 * count("seeds", output)
    labels = "cancellations", "settled keys", "errors in outages", "weighted grants"
    assert all(count(label, output) for label in labels)
