"""Entry timestamps are never before the proposal, and not needlessly after it."""

from hypothesis import given
from hypothesis import strategies as st

from tests.server.raft.driver import B, C, Driver, commands, leader, only
from ticketing.common.units import MS
from ticketing.server.raft.messages import AppendEntries, AppendRefusal, AppendReply

S = 1000 * MS


def stamps(driver: Driver) -> list[int]:
    log = driver.raft._replica.log
    return [entry.stamp_ns for entry in log.entries(log.base_index + 1, log.last_index)]


def test_a_leader_stamps_an_entry_with_the_time_of_its_proposal() -> None:
    driver = leader()
    driver.now += 5 * S
    driver.raft.propose(b"x", driver.now)
    assert stamps(driver)[-1] == driver.now


def test_a_fresh_entry_is_stamped_with_its_receipt() -> None:
    driver = Driver()
    driver.append(B, 2, (1, 1), commands(2))
    assert stamps(driver) == [driver.now]


def test_an_entry_sent_again_is_stamped_with_0_998_of_its_age() -> None:
    driver = Driver()
    driver.append(B, 2, (1, 1), commands(2, age_us=10_000_000))
    assert stamps(driver) == [driver.now - 9_980 * MS]


def test_age_is_recomputed_for_each_send_and_rounded_down() -> None:
    driver = leader()
    driver.propose(b"x")
    driver.now += 3 * S + 999
    messages = driver.receive(C, AppendRefusal(2, 1, prev_index=3, last_index=2, hint_index=2, hint_term=2))
    (_, append) = only(AppendEntries, messages)[0]
    assert [entry.age_us for entry in append.entries] == [3_000_000]


def test_ages_pass_through_a_change_of_leader() -> None:
    """The second leader derives the age from its own receipt, so leases do not restart."""
    driver = Driver()
    driver.append(B, 2, (1, 1), commands(2, age_us=4_000_000))
    driver.become_leader()
    driver.now += 2 * S
    messages = driver.receive(C, AppendRefusal(3, 1, prev_index=2, last_index=1, hint_index=1, hint_term=1))
    (_, append) = only(AppendEntries, messages)[0]
    waited = driver.now - stamps(driver)[0]
    assert append.entries[0].age_us == waited // 1000
    assert 5_990_000 < append.entries[0].age_us < 6_800_000


def test_stamps_never_fall_along_the_log() -> None:
    """A later timestamp is always safe, and monotonic ones keep the expiry lists sorted."""
    driver = Driver()
    driver.append(B, 2, (1, 1), commands(2, age_us=1_000))
    driver.append(B, 2, (2, 2), commands(2, age_us=9_000_000))
    assert stamps(driver) == [driver.now - 998_000] * 2


def test_an_entry_that_comes_twice_keeps_its_first_stamp() -> None:
    driver = Driver()
    driver.append(B, 2, (1, 1), commands(2))
    first = stamps(driver)
    driver.now += 10 * S
    driver.append(B, 2, (1, 1), commands(2))
    assert stamps(driver) == first


def test_a_clock_reading_older_than_the_stamp_gives_no_age() -> None:
    driver = leader()
    driver.raft.propose(b"x", driver.now + 5 * MS)
    (_, append) = only(AppendEntries, driver.flush())[0]
    assert append.entries[-1].age_us == 0


rates = st.floats(0.999, 1.001)
times = st.integers(0, 400 * S)


@given(rates, rates, times, times)
def test_no_stamp_is_before_its_proposal_whatever_the_rates(
    sender_rate: float, receiver_rate: float, before_ns: int, on_the_way_ns: int
) -> None:
    """True time: proposed at 0, sent after `before_ns`, received `on_the_way_ns` later."""
    age_us = int(before_ns * sender_rate) // 1000
    driver = Driver()
    driver.now += int((before_ns + on_the_way_ns) * receiver_rate)
    proposed_at = 10_000 * MS
    driver.append(B, 2, (1, 1), commands(2, age_us=age_us))
    (stamp,) = stamps(driver)
    assert stamp >= proposed_at - 2, "two for the rounding of this test's own clocks"
    slack = on_the_way_ns * receiver_rate + before_ns * 0.0041 + 2000
    assert stamp <= proposed_at + slack, "and not needlessly after it"


def test_a_reply_is_enough_to_commit_and_keeps_the_leaders_stamp() -> None:
    driver = leader()
    driver.propose(b"x")
    stamped = stamps(driver)[-1]
    driver.now += S
    driver.receive(B, AppendReply(2, 1, 3, 3))
    assert driver.committed[-1].stamp_ns == stamped
