"""The rules for `lock()` calls accept valid histories and reject invalid ones."""

from dataclasses import replace

import pytest

from tests.sim.history.calls import Call, check_calls
from tests.sim.history.observations import Observations
from tests.sim.world import Violation
from ticketing.protocol.fields import SHARED

SET = Call((b"a", b"b"), token=1, attempts=1, began_ns=5, from_ns=10, until_ns=20)
PERMIT = replace(SET, keys=(b"pool",), limit=2, slots=(0,))
WEIGHTED = replace(PERMIT, limit=4, weight=2, slots=(0, 2))
READER = replace(SET, keys=(b"a",), limit=SHARED)
LATER = {"from_ns": 20, "until_ns": 30}


def check(first, changes):
    history = Observations()
    history.calls = [first, replace(first, **{"token": 2} | changes)]
    check_calls(history)


@pytest.mark.parametrize(
    ("first", "changes"),
    [
        (SET, LATER),
        (SET, {"keys": (b"c",)}),
        (PERMIT, {"slots": (1,)}),
        (PERMIT, {"slots": (1,), "limit": 3}),
        (WEIGHTED, {"slots": (1, 3)}),
        (replace(WEIGHTED, holds=(9,)), LATER | {"began_ns": 1, "holds": ()}),
        (READER, {}),
        (replace(SET, holds=(9,)), LATER | {"began_ns": 1, "holds": ()}),
        (PERMIT, {"token": 0, "outcome": "J", "limit": 3, "limit_in_use": 2}),
        (PERMIT, {"token": 0, "outcome": "K", "limit": 3}),
    ],
)
def test_valid_history_passes(first, changes):
    check(first, changes)


@pytest.mark.parametrize(
    ("first", "changes", "rule"),
    [
        (SET, {"keys": (b"b", b"c")}, "one holder"),
        (SET, LATER | {"began_ns": 1}, "first come"),
        (PERMIT, {}, "one holder"),
        (PERMIT, {"limit": 1}, "keeps its limit"),
        (WEIGHTED, {"slots": (1, 2)}, "one holder"),
        (WEIGHTED, {"slots": (1, 3, 4), "weight": 3, "limit": 5}, "keeps its limit"),
        (WEIGHTED, {"slots": (1,)}, "one slot for each permit"),
        (WEIGHTED, {"slots": (1, 4)}, "below the limit"),
        (WEIGHTED, LATER | {"began_ns": 1}, "first come"),
        (READER, {"limit": 0}, "one holder"),
        (READER, {"began_ns": 1}, "first come"),
        (replace(PERMIT, holds=(9,)), LATER | {"began_ns": 1}, "first come"),
        (READER, {"token": 0, "outcome": "K", "limit": 0}, "without a conflict"),
        (PERMIT, {"token": 0, "outcome": "J", "limit": 3, "other_limits": True}, "without a conflict"),
        (PERMIT, {"token": 0, "outcome": "J", "limit": 3, "limit_in_use": 5}, "without a conflict"),
        (PERMIT, {"slots": (2,)}, "below the limit"),
        (PERMIT, {"slots": (1,), "token": 1}, "unique fencing tokens"),
        (PERMIT, {"token": 0, "outcome": "K"}, "without a conflict"),
    ],
)
def test_invalid_history_is_rejected(first, changes, rule):
    with pytest.raises(Violation, match=rule):
        check(first, changes)


def test_only_a_try_behind_a_release_may_be_overtaken():
    """Seed 104421: the leader postponed a try until its session's release of a permit with another limit."""
    earlier = {"slots": (1,), "began_ns": 1}
    check(PERMIT, earlier | {"wait": 0, "behind_release": True})
    for excuse in ({"wait": 0}, {"behind_release": True}):
        with pytest.raises(Violation, match="first come"):
            check(PERMIT, earlier | excuse)
