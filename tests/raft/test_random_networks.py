"""Random cluster runs. Replay one with `RandomRun(seed).run()`."""

import pytest

from tests.raft.random_run import RandomRun

QUICK = [0]
SLOW = [pytest.param(first, marks=pytest.mark.slow) for first in range(20, 300, 20)]


@pytest.mark.parametrize("first", [*QUICK, *SLOW])
def test_commits_survive_faults_and_the_cluster_recovers(first: int) -> None:
    for seed in range(first, first + 20):
        try:
            RandomRun(seed).run()
        except AssertionError as error:
            raise AssertionError(f"seed {seed}: {error}") from error
