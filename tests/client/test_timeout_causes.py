"""A timeout names the queue when the holders alone would not have stopped the request."""

import pytest

from ticketing.cli.locking.explain import describe_state
from ticketing.client import Holder, KeyState
from ticketing.client.calls.inspection import _describe


@pytest.mark.parametrize("describe", [_describe, describe_state])
@pytest.mark.parametrize(
    ("shared", "limit", "waiting", "cause"),
    [
        (True, None, 1, "a writer is waiting, and later readers queue behind it"),
        (False, 2, 1, "a permit is free, but an earlier request needs more or has a lower limit"),
        (True, None, 0, ""),
        (False, 1, 1, ""),
        (False, None, 1, ""),
    ],
)
def test_cause(describe, shared, limit, waiting, cause):
    holder = Holder(5, "job", "", 1.0, 20.0, 30, ("k",), shared, limit, None)
    assert describe(KeyState("k", (holder,), 1, waiting, None, 1)).partition("; ")[2] == cause


@pytest.mark.parametrize(
    ("in_use", "weight", "waiting", "cause"),
    [
        (8, 1, 1, "8 of 8 permits are in use"),
        (6, 3, 1, "6 of 8 permits are in use"),
        (1, 8, 0, "1 of 8 permits is in use"),
        (6, 2, 1, "2 permits are free, but an earlier request needs more or has a lower limit"),
    ],
)
def test_cause_with_weights(in_use, weight, waiting, cause):
    holder = Holder(5, "job", "", 1.0, 20.0, 30, ("k",), False, 8, 0, in_use)
    assert (
        _describe(KeyState("k", (holder,), 1, waiting, None, 1, in_use), weight).partition("; ")[2] == cause
    )
