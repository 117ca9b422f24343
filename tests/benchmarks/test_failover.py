"""The benchmarks can still start a real cluster and measure it."""

import pytest

from benchmarks.failover import SIGKILL, trials


@pytest.mark.process
def test_one_failover_trial_loses_no_grant():
    (outage,) = trials(SIGKILL, "probe", 1)
    assert outage["lost"] == 0
    assert outage["gap_s"] > 0
