"""A semaphore creates its indexes on demand, and answers the same with and without them."""

import tracemalloc
from random import Random

import pytest

from ticketing.server.locks.change import ChangeOwner
from ticketing.server.locks.commands import GrantAnyLimit
from ticketing.server.locks.table.semaphore import UNINDEXED_MAX
from ticketing.server.locks.table.table import LockTable


@pytest.mark.parametrize("most", [3, 3 * UNINDEXED_MAX])
def test_owners_and_limits_agree_with_the_records(most):
    draw, table = Random(most), LockTable(1)
    for _ in range(500):
        held = list(table.held.values())
        if len(held) > draw.randint(1, most):
            ending = draw.choice(held)
            table.apply([ChangeOwner(ending.key, ending.token, draw.choice([0, 0, 1]), 9)], 0)
        else:
            table.apply([GrantAnyLimit((b"s",), draw.randint(50, 52), draw.randint(1, 9), 9, 0, "")], 0)
        held, limits = list(table.held.values()), table.held.semaphores[b"s"].limits
        asked = {each.limit for each in held}
        assert (limits.used, limits.smallest) == (len(held), min(asked))
        for owner in range(1, 10):
            assert table.held.find_owner(b"s", owner) in (
                [one for one in held if one.owner == owner] or [None]
            )


def test_a_permit_on_its_own_key_stays_small():
    table, grants = LockTable(1), [GrantAnyLimit((b"%029d" % n,), 5, 1, 9, 0, "") for n in range(1_000)]
    tracemalloc.start()
    table.apply(grants, 0)
    used, _ = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert used / len(grants) < 750
