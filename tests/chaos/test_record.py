"""The checks on key sets and semaphore permits reject wrong histories."""

import pytest

from tests.chaos.record import ClientRecords, Line
from tests.sim.world import S, Violation

SET, SLOT = ("seat-1", "seat-2"), ("pool-3/0",)


def check(*grants):
    """Each grant is its resources, its fencing token, and the second in which its 10 s lease starts."""
    records = ClientRecords()
    for resources, token, start in grants:
        granted = Line("granted", start * S, resources=resources, token=token, until=(start + 10) * S)
        records.add(
            "client", [Line("asked", 0, key=resources[0].partition("/")[0], wait=60, lease=10), granted]
        )
    records.check()


def test_disjoint_or_consecutive_holds_pass():
    check(
        (SET, 1, 1),
        (("seat-3",), 2, 2),
        (SLOT, 3, 3),
        (("pool-3/1",), 4, 4),
        (SET[::-1], 5, 20),
        (SLOT, 6, 21),
    )


@pytest.mark.parametrize(("first", "second"), [(SET, ("seat-2",)), (SET, ("seat-3", "seat-2")), (SLOT, SLOT)])
@pytest.mark.parametrize(("token", "start", "rule"), [(6, 2, "one holder"), (4, 20, "tokens rise")])
def test_conflicting_holds_fail(first, second, token, start, rule):
    with pytest.raises(Violation) as caught:
        check((first, 5, 1), (second, token, start))
    assert caught.value.rule == rule
