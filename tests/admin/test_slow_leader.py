"""Which response times make the leader, node-1, slow."""

import pytest

from tests.support.response_times import LAYOUTS, measured
from tests.support.statuses import replies
from ticketing.admin.health import cluster_health


def remedies(bodies):
    health = cluster_health(replies(*bodies))
    assert (health.faults, health.warnings) == ([], [])
    return [str(each.remedy) for each in health.having("slow_leader")]


@pytest.mark.parametrize("layout", LAYOUTS)
def test_the_leader_is_named_only_if_another_voter_would_be_much_faster(layout):
    rows, better = LAYOUTS[layout]
    remedy = f"move the leadership with `ticketing node transfer-leader --to {better}`"
    assert remedies(measured(rows)) == ([remedy] if better else [])


@pytest.mark.parametrize(
    "load", [{"loop_busy": 0.01, "loop_busy_peak": 0.9}, pytest.param({"loop_busy": 0.9}, id="1.8")]
)
def test_a_leader_is_not_named_during_or_just_after_a_rush(load):
    bodies = measured(LAYOUTS["delayed leader"][0])
    bodies[0]["process"] |= load
    assert remedies(bodies) == []
