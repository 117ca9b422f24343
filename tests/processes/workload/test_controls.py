"""The checker finds a grant that a confirmed control forbids, and accepts one that may have preceded it."""

import pytest

from tests.processes.workload.controls import Confirmed
from tests.processes.workload.record import ClientRecords, Line
from tests.sim.world import S, Violation
from ticketing.protocol.reports.controls import Action, Change

PAUSE = Change(Action.PAUSE, "pool-", prefix=True)
DISABLE = Change(Action.DISABLE, "pool-8", slot=2)
LOWER = Change(Action.SET, "pool-8", limit=2)
CONTROLS = {
    "a paused key is not granted": (PAUSE, PAUSE._replace(action=Action.RESUME)),
    "a disabled slot is not granted": (DISABLE, DISABLE._replace(action=Action.ENABLE)),
    "a pool keeps its limit": (LOWER, LOWER._replace(limit=3)),
}


def check(rule: str, asked_s: int, granted_s: int) -> None:
    """The control is confirmed at second 3, and the operator begins to lift it at second 6."""
    records, (control, lifted) = ClientRecords(), CONTROLS[rule]
    asked = Line("asked", asked_s * S, key="pool-8", keys=("pool-8",), method="semaphore", wait=9, lease=5)
    granted = Line("granted", granted_s * S, key="pool-8", resources=("pool-8/2",), token=1, until=20 * S)
    records.add("client", [asked, granted])
    records.finish()
    records.check([Confirmed(control, 1 * S, 3 * S), Confirmed(lifted, 6 * S, 8 * S)])


@pytest.mark.parametrize("rule", CONTROLS)
def test_a_grant_under_a_confirmed_control_is_a_violation(rule):
    with pytest.raises(Violation, match=rule):
        check(rule, 4, 5)


@pytest.mark.parametrize("rule", CONTROLS)
@pytest.mark.parametrize(("asked_s", "granted_s"), [(2, 5), (4, 7)])
def test_a_call_that_overlaps_a_change_may_be_granted(rule, asked_s, granted_s):
    check(rule, asked_s, granted_s)
