"""What the history learns of the calls that a quota or a control kept from a grant."""

import pytest

from tests.server.locks.manager.steps import replies, take
from ticketing.protocol.rights import Rights
from ticketing.server.locks.controls import Controls, Pause, Pool
from ticketing.server.locks.manager.give_ups import ROWS_PER_S


def rows(harness):
    return harness.stats.take_give_ups(harness.now)


@pytest.mark.parametrize("quota", [{"max_held": 1}, {"max_waiting": 1}])
def test_each_refusal_counts_in_bounded_rows(harness, client, quota):
    client.rights = Rights("team", **quota)
    take(harness, client, 1, limit=1)
    for owner in range(2, 1_002):
        harness.want(client, owner, limit=1, wait=9)
    refusals = len(replies(harness, client))
    found = rows(harness)
    assert (sum(row.calls for row in found), len(found)) == (refusals, ROWS_PER_S + 1)
    assert (refusals >= 999, {(row.keys, row.refused) for row in found}) == (True, {((b"k",), True)})


@pytest.mark.parametrize("wait", [0, 9])
def test_a_refusal_during_a_pause_is_no_lack_of_permits(harness, client, wait):
    client.rights = Rights("team", max_held=1)
    take(harness, client, 1, limit=2)
    harness.lock_manager.set_controls(Controls(keys={"k": Pause()}))
    harness.want(client, 2, limit=2, wait=wait)
    assert (replies(harness, client), rows(harness)) == (["B2"], [])


def test_a_caller_without_a_limit_never_records_the_placeholder(harness, client):
    harness.lock_manager.set_controls(Controls(pools={"k": Pool(limit=1)}))
    take(harness, client, 1, pool=True)
    harness.want(client, 2, pool=True, wait=1)
    harness.wait(2)
    assert replies(harness, client) == ["T2"]
    assert [(row.limit, row.refused) for row in rows(harness)] == [(0, False)]
