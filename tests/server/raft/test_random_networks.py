"""Random runs with free timers, which reach races that the search's steered moves do not."""

import pytest

from tests.server.raft.random_run import RandomRun


@pytest.mark.parametrize("seed", range(20))
def test_commits_survive_faults_and_the_cluster_recovers(seed: int) -> None:
    RandomRun(seed).run()
