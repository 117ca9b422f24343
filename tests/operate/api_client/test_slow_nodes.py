"""Which response times make the leader, node-1, or a follower slow."""

import pytest

from tests.support.response_times import LAYOUTS, measured
from tests.support.statuses import replies
from ticketing.operate.api_client.health import cluster_health
from ticketing.operate.api_client.slow_nodes import slow_leader_findings
from ticketing.protocol.reports.models import NodeStatus, parse
from ticketing.server.node.membership.fitness import LASTING_MS

REMEDY = (
    "move the leadership with `ticketing node transfer-leader --to {}`;"
    " if the next leader is named too, raise every node's CPU limit"
)


def remedies(bodies):
    health = cluster_health(replies(*bodies))
    assert (health.faults, health.warnings) == ([], [])
    return [str(each.remedy) for each in health.having("slow_leader")]


@pytest.mark.parametrize("layout", LAYOUTS)
def test_the_leader_is_named_only_if_another_voter_would_be_much_faster(layout):
    rows, better = LAYOUTS[layout]
    assert remedies(measured(rows)) == ([REMEDY.format(better)] if better else [])


@pytest.mark.parametrize(
    "fault",
    [
        {"clock": {"gate": "closed"}},
        {"wall_ms": 1_000_000, "process": {"certificate_ends_ms": 1_000_000 + LASTING_MS - 1}},
        {"tokens": {"outdated": True}},
        {"disk_fault": "No space left on device"},
        {"stopping": True},
    ],
)
@pytest.mark.parametrize(("unfit", "better"), [([2], "node-3"), ([2, 3], None), ([1, 2, 3], "node-2")])
def test_the_advice_names_no_voter_that_is_less_fit_than_the_leader(fault, unfit, better):
    bodies = measured(LAYOUTS["delayed leader"][0])
    statuses = [parse(NodeStatus, body | fault if n in unfit else body) for n, body in enumerate(bodies, 1)]
    advice = [str(each.remedy) for each in slow_leader_findings(statuses[0], statuses)]
    assert advice == ([REMEDY.format(better)] if better else [])


def test_a_leader_is_not_named_during_or_just_after_a_rush():
    bodies = measured(LAYOUTS["delayed leader"][0])
    bodies[0]["process"] |= {"loop_busy": 0.01, "loop_busy_peak": 0.9}
    assert remedies(bodies) == []


def stalling(bodies):
    return [each.nodes for each in cluster_health(replies(*bodies)).having("slow_follower")]


@pytest.mark.parametrize("layout", LAYOUTS)
def test_distance_and_a_slow_leader_name_no_follower(layout):
    assert stalling(measured(LAYOUTS[layout][0])) == []


@pytest.mark.parametrize("size", [3, 5])
def test_a_follower_that_answers_slowly_and_measures_no_delay_is_named(size):
    bodies = measured([[0 if a == b else 130 if b == 1 else 1 for b in range(size)] for a in range(size)])
    assert stalling(bodies) == [("node-2",)]
    bodies[0]["process"] |= {"loop_busy_peak": 0.9}
    assert stalling(bodies) == []
