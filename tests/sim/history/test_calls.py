"""The rules for `lock()` calls accept valid histories and reject invalid ones."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from tests.sim.history.calls import Call, check_calls
from tests.sim.world import Violation

SET = Call((b"a", b"b"), token=1, attempts=1, began_ns=5, from_ns=10, until_ns=20)
PERMIT = replace(SET, keys=(b"pool",), limit=2)
LATER = {"from_ns": 20, "until_ns": 30}


def check(first, changes):
    second = replace(first, **{"token": 2} | changes)
    check_calls(SimpleNamespace(calls=[first, second], apart=False, revoked={}))


@pytest.mark.parametrize(
    ("first", "changes"),
    [
        (SET, LATER),
        (SET, {"keys": (b"c",)}),
        (PERMIT, {"slot": 1}),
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
        (PERMIT, {"slot": 1, "limit": 3}, "one holder"),
        (PERMIT, {"slot": 2}, "below the limit"),
        (PERMIT, {"slot": 1, "token": 1}, "unique fencing tokens"),
        (PERMIT, {"token": 0, "outcome": "K"}, "without a conflict"),
    ],
)
def test_invalid_history_is_rejected(first, changes, rule):
    with pytest.raises(Violation, match=rule):
        check(first, changes)
