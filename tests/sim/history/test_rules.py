"""Tests of the history checker, with valid histories and a violation of each rule."""

import pytest

from tests.sim.history import LOST, Hold, Request
from tests.sim.history.builder import KEY, NODE, T0, HistoryBuilder, ns_at
from tests.sim.world import S


@pytest.fixture
def builder() -> HistoryBuilder:
    return HistoryBuilder()


def test_hand_over_is_valid(builder: HistoryBuilder) -> None:
    first = builder.granted(builder.acquires(0), 0.1, 7)
    waiting = builder.acquires(0.2, session=2)
    builder.sends("R", first, 1.0, "R")
    second = builder.granted(waiting, 1.1, 8, waited_ms=800)
    builder.sends("X", second, 2.0, "X")
    builder.sends("R", second, 3.0, "R")
    builder.sends("R", second, 3.5, "N")
    builder.history.check()


def test_grant_after_expiry_is_valid(builder: HistoryBuilder) -> None:
    builder.granted(builder.acquires(0, lease=1), 0.1, 7)
    builder.granted(builder.acquires(0.2), 1.1, 8, waited_ms=800)
    builder.history.check()


def test_detects_overlapping_holders(builder: HistoryBuilder) -> None:
    builder.granted(builder.acquires(0), 0.1, 7)
    builder.granted(builder.acquires(0.2, session=2), 0.4, 8)
    builder.violates("one holder")


def test_detects_an_extension_that_overlaps_the_next_hold(builder: HistoryBuilder) -> None:
    first = builder.granted(builder.acquires(0, lease=1), 0.1, 7)
    builder.granted(builder.acquires(0.2, session=2), 1.2, 8)
    first.until_ns = ns_at(2)
    builder.violates("one holder")


def test_detects_a_duplicate_token(builder: HistoryBuilder) -> None:
    builder.granted(builder.acquires(0), 0.1, 7)
    builder.granted(builder.acquires(0.2, key=b"other"), 0.4, 7)
    builder.violates("unique fencing tokens")


def test_detects_a_falling_token_across_keys(builder: HistoryBuilder) -> None:
    builder.granted(builder.acquires(0), 0.1, 8)
    builder.granted(builder.acquires(0.2, key=b"other"), 0.4, 7)
    builder.violates("tokens rise")


def test_concurrent_requests_may_get_tokens_in_any_order(builder: HistoryBuilder) -> None:
    one, other = builder.acquires(0), builder.acquires(0.01, key=b"other")
    builder.granted(one, 0.1, 8)
    builder.granted(other, 0.1, 7)
    builder.history.check()


def test_detects_an_impossible_reported_wait(builder: HistoryBuilder) -> None:
    builder.granted(builder.acquires(0), 0.1, 7, waited_ms=110)
    builder.violates("waited")


def test_detects_an_early_timeout(builder: HistoryBuilder) -> None:
    builder.granted(builder.acquires(0), 0.1, 7)
    builder.answered(builder.acquires(1, wait=2), 2.5, "T")
    builder.violates("T too early")


def test_a_cancelled_request_times_out_at_once(builder: HistoryBuilder) -> None:
    builder.granted(builder.acquires(0), 0.1, 7)
    request = builder.acquires(1, wait=2)
    cancel = Request("C", KEY, request.ident, 1, ns_at(1.1))
    builder.history.add(cancel)
    builder.answered(request, 1.2, "T")
    builder.answered(cancel, 1.2, "R")
    builder.history.check()


def test_detects_busy_without_a_limit(builder: HistoryBuilder) -> None:
    builder.answered(builder.acquires(0), 0.1, "B")
    builder.violates("B without a bound")
    builder.history.bounds_are_wide = False
    builder.history.check()


def test_detects_a_failed_try_on_a_free_key(builder: HistoryBuilder) -> None:
    hold = builder.granted(builder.acquires(0), 0.1, 7)
    builder.history.requests.remove(hold.request)
    builder.answered(builder.acquires(1, wait=0), 1.1, "T")
    builder.violates("T without a holder")


def test_detects_a_refused_release_of_a_held_lock(builder: HistoryBuilder) -> None:
    builder.sends("R", builder.granted(builder.acquires(0), 0.1, 7), 1.0, "N")
    builder.violates("N while held")


def test_detects_a_refused_extension_of_a_held_lock(builder: HistoryBuilder) -> None:
    builder.sends("X", builder.granted(builder.acquires(0), 0.1, 7), 1.0, "N")
    builder.violates("N while held")


def test_a_release_after_the_lease_may_find_nothing(builder: HistoryBuilder) -> None:
    builder.sends("R", builder.granted(builder.acquires(0, lease=1), 0.1, 7), 1.5, "N")
    builder.history.check()


def test_detects_a_double_release(builder: HistoryBuilder) -> None:
    hold = builder.granted(builder.acquires(0), 0.1, 7)
    builder.sends("R", hold, 1.0, "R")
    builder.sends("R", hold, 2.0, "R")
    builder.violates("R twice")


@pytest.mark.parametrize("op", ["R", "X"])
def test_detects_a_grant_that_outlives_its_successor(builder: HistoryBuilder, op: str) -> None:
    first = builder.granted(builder.acquires(0, lease=1), 0.1, 7)
    builder.granted(builder.acquires(0.2, session=2), 1.2, 8)
    builder.sends(op, first, 1.5, op)
    builder.violates(f"{op} after the next grant")


def test_detects_reordering_on_one_session(builder: HistoryBuilder) -> None:
    earlier, later = builder.acquires(0), builder.acquires(0.01)
    hold = builder.granted(later, 0.1, 7)
    builder.sends("R", hold, 0.2, "R")
    builder.granted(earlier, 0.3, 8)
    builder.violates("first come, first served")


def test_detects_reordering_across_sessions_once_the_first_was_read(builder: HistoryBuilder) -> None:
    earlier = builder.acquires(0)
    builder.answered(builder.acquires(0.01, wait=0, key=b"other"), 0.05, "T")
    builder.acquires(0, wait=0, key=b"other")
    hold = builder.granted(builder.acquires(0.1, session=2), 0.2, 7)
    builder.sends("R", hold, 0.3, "R")
    builder.granted(earlier, 0.4, 8)
    builder.violates("first come, first served")


def test_order_across_sessions_may_be_unknown(builder: HistoryBuilder) -> None:
    earlier = builder.acquires(0)
    hold = builder.granted(builder.acquires(0.01, session=2), 0.2, 7)
    builder.sends("R", hold, 0.3, "R")
    builder.granted(earlier, 0.4, 8)
    builder.history.check()


def test_reply_does_not_prove_that_later_requests_were_read(
    builder: HistoryBuilder,
) -> None:
    builder.acquires(0, wait=0, key=b"other", session=2)
    first = builder.acquires(0, wait=0, key=b"other")
    earlier = builder.acquires(0)
    builder.answered(first, 0.05, "T")
    hold = builder.granted(builder.acquires(0.1, session=2), 0.2, 7)
    builder.sends("R", hold, 0.3, "R")
    builder.granted(earlier, 0.4, 8)
    builder.history.check()


def test_simultaneous_requests_on_one_session_are_ordered(builder: HistoryBuilder) -> None:
    front = builder.acquires(0)
    hold = builder.granted(builder.acquires(0), 0.1, 7)
    builder.sends("R", hold, 0.2, "R")
    builder.granted(front, 0.3, 8)
    builder.violates("first come, first served")


def test_order_does_not_apply_to_a_dropped_queue(builder: HistoryBuilder) -> None:
    earlier = builder.acquires(0)
    hold = builder.granted(builder.acquires(0.01), 0.1, 7)
    builder.sends("R", hold, 0.2, "R")
    builder.granted(earlier, 0.3, 8)
    builder.history.ended_sessions[1] = ns_at(0.3)
    builder.history.check()
    builder.history.ended_sessions[1] = ns_at(0.4)
    builder.violates("first come, first served")


def test_try_acquire_precedes_later_requests(builder: HistoryBuilder) -> None:
    once = builder.acquires(0, wait=0)
    hold = builder.granted(builder.acquires(0.01), 0.1, 7)
    builder.sends("R", hold, 0.2, "R")
    builder.granted(once, 0.3, 8)
    builder.violates("first come, first served")


def test_revocation_ends_a_hold(builder: HistoryBuilder) -> None:
    first = builder.granted(builder.acquires(0), 0.1, 7)
    builder.granted(builder.acquires(0.2, session=2), 1.1, 8)
    builder.sends("R", first, 2.0, "N")
    builder.history.revoked[7] = ns_at(1.0)
    builder.history.check()
    builder.history.revoked[7] = ns_at(1.2)
    builder.violates("one holder")


def test_tickets_of_a_former_domain_end_when_the_next_one_has_formed(builder: HistoryBuilder) -> None:
    hold = builder.granted(builder.acquires(0, lease=250), 0.1, 7)
    builder.history.domains = [(1, T0), (100, ns_at(5))]
    builder.sends("R", hold, 6.0, "N")
    builder.history.check()
    builder.history.domains = [(1, T0), (100, ns_at(6.5))]
    builder.violates("N while held")


def test_a_cancelled_owner_gets_nothing_until_the_next_domain_has_formed(builder: HistoryBuilder) -> None:
    request = builder.acquires(0, lease=1)
    cancel = Request("C", KEY, request.ident, 2, ns_at(0.5))
    builder.history.add(cancel)
    builder.answered(cancel, 0.6, "N")
    copy = Request("Q", KEY, request.ident, 3, ns_at(6.0), wait=1, lease=1)
    builder.history.add(copy)
    builder.granted(copy, 6.1, 100)
    builder.violates("a cancelled owner gets nothing")
    builder.history.domains = [(1, T0), (100, ns_at(5))]
    builder.history.check()


def test_a_cancel_that_was_sent_before_the_next_domain_may_be_answered_late(builder: HistoryBuilder) -> None:
    """Seed 902203: the reply of a process that had exited arrived after its successor had formed a domain."""
    request = builder.acquires(0, lease=1)
    cancel = Request("C", KEY, request.ident, 2, ns_at(4))
    builder.history.add(cancel)
    builder.answered(cancel, 5.5, "N")
    copy = Request("Q", KEY, request.ident, 3, ns_at(6.0), wait=1, lease=1)
    builder.history.add(copy)
    builder.granted(copy, 6.1, 100)
    builder.history.domains = [(1, T0), (100, ns_at(5))]
    builder.history.check()
    builder.history.domains = [(1, T0), (100, ns_at(3))]
    builder.violates("a cancelled owner gets nothing")


def test_detects_a_token_accepted_by_a_later_domain(builder: HistoryBuilder) -> None:
    hold = builder.granted(builder.acquires(0, lease=250), 0.1, 7)
    builder.history.domains = [(1, T0), (100, ns_at(5))]
    builder.sends("R", hold, 6.0, "R")
    builder.violates("a ticket of a former domain")


def test_a_new_domain_waits_for_the_leases_of_the_former_one_unless_told_otherwise(
    builder: HistoryBuilder,
) -> None:
    builder.granted(builder.acquires(0), 0.1, 7)
    builder.granted(builder.acquires(6, session=2), 6.1, 100)
    builder.history.domains = [(1, T0), (100, ns_at(5))]
    builder.violates("one holder")
    builder.history.apart = True
    builder.history.check()


def test_resend_may_get_the_original_token(builder: HistoryBuilder) -> None:
    first = builder.acquires(0)
    other = builder.granted(builder.acquires(1, session=2, key=b"other"), 1.1, 8)
    copy = Request(first.op, first.key, first.ident, 3, ns_at(2), wait=5, lease=first.lease)
    copy.first_ns = first.sent_ns
    builder.history.add(copy)
    hold = builder.granted(copy, 2.1, 7)
    assert other.token > hold.token
    builder.history.check()
    copy.first_ns = copy.sent_ns
    builder.violates("tokens rise")


def test_deposed_leader_may_briefly_report_a_key_as_taken(builder: HistoryBuilder) -> None:
    hold = builder.granted(builder.acquires(0), 0.1, 7)
    builder.sends("R", hold, 0.5, "R")
    builder.answered(builder.acquires(1.8, wait=0), 1.9, "T")
    hold.request.answered_ns = ns_at(0.1)
    builder.history.check()
    builder.history.stale_ns = 1 * S
    builder.violates("T without a holder")


# --- tokens in the order of true time


def test_tokens_of_one_key_rise_even_for_concurrent_requests(builder: HistoryBuilder) -> None:
    one, other = builder.acquires(0, session=1), builder.acquires(0, session=2)
    hold = builder.granted(one, 0.1, 8)
    builder.sends("R", hold, 0.2, "R")
    builder.granted(other, 0.3, 7)
    builder.violates("tokens rise")


def test_grant_read_after_its_expiry_implies_no_order(builder: HistoryBuilder) -> None:
    late, other = builder.acquires(0, session=1, lease=1), builder.acquires(0, session=2)
    builder.granted(other, 1.2, 8)
    builder.granted(late, 1.3, 7)
    builder.history.check()


# --- waits and refusals


def test_grant_that_expires_before_its_reply_may_time_out(builder: HistoryBuilder) -> None:
    builder.answered(builder.acquires(0, wait=5, lease=1), 1.1, "T")
    builder.history.check()


def test_unseen_grant_is_impossible_while_others_hold_the_key(builder: HistoryBuilder) -> None:
    builder.granted(builder.acquires(0), 0.1, 7)
    builder.answered(builder.acquires(0.2, wait=5, lease=1), 1.4, "T")
    builder.violates("T too early")


def test_a_copy_waits_for_what_is_left_of_the_wait(builder: HistoryBuilder) -> None:
    first = builder.answered(builder.acquires(0, wait=5), 2, LOST)
    builder.granted(builder.acquires(0, session=4, lease=20), 0.1, 7)
    copy = Request(first.op, first.key, first.ident, 3, ns_at(3), wait=2, lease=first.lease)
    copy.first_ns = first.sent_ns
    builder.history.add(copy)
    builder.answered(copy, 5.1, "T")
    builder.history.check()
    copy.answered_ns = ns_at(4.5)
    builder.violates("T too early")


def test_try_acquire_is_busy_only_while_the_gate_is_closed(builder: HistoryBuilder) -> None:
    builder.served(0, 5)
    builder.served(5.1, 6, gate=False)
    refused = builder.answered(builder.acquires(5.5, wait=0), 5.6, "B")
    builder.history.check()
    refused.sent_ns, refused.answered_ns = ns_at(3), ns_at(3.1)
    builder.violates("B without a bound")


def test_legacy_acquire_is_busy_only_on_a_non_leader(builder: HistoryBuilder) -> None:
    builder.served(0, 5)
    builder.answered(builder.acquires(6, op="A"), 6.1, "B")
    builder.history.check()
    builder.answered(builder.acquires(3, op="A"), 3.1, "B")
    builder.violates("B without a bound")


def _passed_over(builder: HistoryBuilder) -> tuple[Request, Hold]:
    waits = builder.acquires(0, wait=5)
    hold = builder.granted(builder.acquires(1, session=2), 1.1, 8)
    builder.answered(waits, 5.1, "T")
    builder.history.nodes = {1: NODE, 2: NODE}
    return waits, hold


def test_detects_a_skipped_waiter(builder: HistoryBuilder) -> None:
    waits, hold = _passed_over(builder)
    builder.history.check()  # the read order is unknown
    builder.history.read_upto[1].insert(0, (ns_at(0.5), waits.order))
    builder.violates("no waiter is skipped")
    builder.history.nodes[2] = "node-2:5225"
    builder.history.check()
    builder.history.nodes[2] = NODE
    hold.from_ns = ns_at(5.1)
    builder.history.check()


def test_detects_a_skipped_waiter_on_the_same_session(builder: HistoryBuilder) -> None:
    _waits, hold = _passed_over(builder)
    hold.request.session = 1
    builder.violates("no waiter is skipped")


# --- leases end


def test_expired_lease_stops_blocking_once_a_leader_has_served_long_enough(builder: HistoryBuilder) -> None:
    builder.granted(builder.acquires(0, lease=1), 0.1, 7)
    builder.answered(builder.acquires(6, wait=0, session=2), 6.1, "T")
    builder.served(0, 2)
    builder.history.check()  # no leader could have expired it
    builder.served(2.5, 6.5, lead=2, ends=False)
    builder.history.check()
    builder.served(2.5, 6.5, lead=3)
    builder.violates("T without a holder")


def test_an_extension_that_may_have_been_read_keeps_the_key(builder: HistoryBuilder) -> None:
    hold = builder.granted(builder.acquires(0, lease=1), 0.1, 7)
    extension = Request("X", KEY, hold.token, 1, ns_at(0.5), lease=10)
    builder.history.add(extension)
    builder.answered(extension, 0.6, LOST)
    builder.answered(builder.acquires(6, wait=0, session=2), 6.1, "T")
    builder.served(0, 10)
    builder.history.check()
    builder.history.requests.remove(extension)
    builder.violates("T without a holder")


def test_detects_a_timeout_behind_an_expired_lease(builder: HistoryBuilder) -> None:
    builder.answered(builder.acquires(0, wait=0, lease=1), 0.1, LOST)
    for session in (2, 3):
        builder.answered(builder.acquires(1, wait=9, session=session), 10.1, "T")
    builder.served(0, 2.5)
    builder.served(2.5, 11, gate=False)
    builder.history.check()
    builder.served(4.1, 11, node="node-2:5225")
    builder.history.check()
    builder.served(4.1, 11)
    builder.violates("no timeout behind an expired lease")


def test_continuing_leader_may_not_reply_from_stale_state(builder: HistoryBuilder) -> None:
    hold = builder.granted(builder.acquires(0), 0.1, 7)
    builder.sends("R", hold, 0.5, "R")
    builder.answered(builder.acquires(1.2, wait=0, session=2), 1.3, "T")
    builder.served(0, 2)
    builder.history.check()
    builder.served(2, 2.5)
    builder.violates("T without a holder")


def test_lease_replicated_late_may_expire_late(builder: HistoryBuilder) -> None:
    builder.granted(builder.acquires(0, lease=1), 0.1, 7)
    builder.answered(builder.acquires(3.0, wait=0, session=2), 3.1, "T")
    builder.served(0, 0.5)
    builder.served(1.2, 9, lead=2)
    builder.history.check()
    builder.history.serving = None
    builder.served(0, 9)
    builder.violates("T without a holder")
