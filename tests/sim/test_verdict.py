"""A loss that the verdict calls fatal is fatal in the worst case. A milder loss of the same nodes may be survived."""

import pytest

from tests.sim.verdict import MIXES, SNAPSHOT_NS, VerdictScenario

pytestmark = pytest.mark.slow


@pytest.fixture
def beside_a_snapshot(monkeypatch):
    """Two followers have no link, so without the other two voters only the receiver of a snapshot can be elected."""
    scenario = VerdictScenario(list(MIXES).index("cut beside a snapshot"))
    scenario.swarm.snapshot_fills = False  # It is so small that the sender's kernel takes all of it at once.
    monkeypatch.setattr(scenario, "_loses_power", lambda: False)
    verdict = scenario._verdict_under_faults()
    assert verdict.redundancy == 1
    assert scenario._snapshot_sender.name in verdict.redundancy_limit.without
    return scenario, verdict


def test_a_killed_leader_still_delivers_its_snapshot_and_the_receiver_takes_over(beside_a_snapshot):
    scenario, verdict = beside_a_snapshot
    scenario._lose([scenario.machines[name] for name in verdict.redundancy_limit.without])
    assert scenario.invariants.snapshots == 0
    scenario.until(lambda: scenario.invariants.snapshots, SNAPSHOT_NS)
    assert scenario.invariants.snapshots == 1
    assert scenario._grants(lease_s=5)


def test_the_check_of_a_fatal_loss_lets_no_snapshot_arrive_from_a_lost_leader(beside_a_snapshot):
    scenario, verdict = beside_a_snapshot
    scenario._lose_fatal(verdict)
    scenario.until(lambda: scenario.invariants.snapshots, SNAPSHOT_NS)
    assert len(scenario.running()) == 3
    assert scenario.invariants.snapshots == 0
    assert scenario.leader() is None
