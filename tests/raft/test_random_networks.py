"""Random cluster runs. Replay one with `RandomRun(seed).run()`."""

import pytest

from tests.raft.random_run import RandomRun

SEEDS = 300


@pytest.mark.parametrize("first", range(0, SEEDS, 20))
def test_commits_survive_faults_and_the_cluster_recovers(first: int) -> None:
    for seed in range(first, first + 20):
        try:
            RandomRun(seed).run()
        except AssertionError as error:
            raise AssertionError(f"seed {seed}: {error}") from error
