"""When a lost lease counts as a violation."""

from types import SimpleNamespace

import pytest

from tests.sim.library.scenario import LibraryScenario
from tests.sim.world import MS


@pytest.mark.parametrize(
    ("missed_ms", "must_keep"), [((), True), ((3200,), True), ((3834, 4775), False), ((4775,), True)]
)
def test_only_a_recent_miss_of_the_load_balancer_explains_a_lost_lease(missed_ms, must_keep):
    """Seed 101997: the balancer gave three dials in a row to nodes that were joining, and knew no leader."""
    calm = SimpleNamespace(calm_since=lambda _ns: True)
    app = SimpleNamespace(missed_leader_ns=[each * MS for each in missed_ms])
    call = SimpleNamespace(app=app, began_ns=1343 * MS, until_ns=4600 * MS)
    assert LibraryScenario.keeps_lease(calm, call) is must_keep


@pytest.mark.parametrize(("members", "must_keep"), [("abc", True), ("abx", True), ("axy", False)])
def test_a_program_needs_two_of_its_nodes_to_ride_out_a_restart(members, must_keep):
    """Seed 300537: a resize had left the program one node, which then restarted."""
    faults = SimpleNamespace(began_ns=0, broken_ns={})
    gentle = SimpleNamespace(calm_since=lambda _ns: False, gentle=True, healing=False, faults=faults)
    gentle._node_addresses = lambda: list(members)
    app = type("App", (), {"missed_leader_ns": (), "addresses": list("abc")})
    call = SimpleNamespace(app=app, began_ns=0, stalled=False, lease=2)
    assert LibraryScenario.keeps_lease(gentle, call) is must_keep
