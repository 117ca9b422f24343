"""A free key waits for a sign of life from its first waiter, whose client then cancels on another session."""

from types import SimpleNamespace

import pytest

from tests.server.locks.manager.harness import Harness, clients
from tests.sim.invariants.lock_manager import ITERATIONS, ManagerChecks
from tests.sim.world import Violation
from ticketing.server.locks.manager.session import ANSWERING, PROBED


def cancel_a_doubted_waiter():
    """Return the harness with the cancel in flight, and the client that waits behind the doubted one."""
    harness = Harness()
    holder, doubted, reconnected, healthy = clients("abcd")
    harness.hold(holder, 1, lease=1)
    for owner, session in enumerate((doubted, healthy), 2):
        session.liveness = ANSWERING
        harness.want(session, owner)
    harness.wait(2)
    healthy.heard_ns = harness.now
    harness.drain()
    assert (harness.holder, doubted.liveness) == (0, PROBED)
    harness.cancel(reconnected, 2)
    harness.propose()
    return harness, healthy


def check_for_stuck_requests(harness):
    checks, process = ManagerChecks(), SimpleNamespace(name="leader")
    for _ in range(ITERATIONS):
        checks._check_pending(process, harness, harness.now)


def test_the_next_waiter_gets_the_key_in_the_round_after_the_cancel():
    harness, healthy = cancel_a_doubted_waiter()
    check_for_stuck_requests(harness)
    harness.commit()
    check_for_stuck_requests(harness)
    harness.propose()
    harness.commit()
    assert harness.take_replies(healthy) == ["G3"]


def test_a_key_that_still_waits_after_the_cancel_has_committed_is_stuck():
    harness, _healthy = cancel_a_doubted_waiter()
    harness.table.apply(harness.log.pop(), harness.now)  # The manager does not learn of it.
    with pytest.raises(Violation, match="no stuck request"):
        check_for_stuck_requests(harness)
