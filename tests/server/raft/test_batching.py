"""The fastest majority gets entries at once, the other members in batches, and followers apply in batches."""

import statistics

import pytest

from tests.server.raft.driver import FIVE, THREE, A, B, C, D, Driver, E, change, commands, leader, only
from tests.server.raft.network import Network
from ticketing.common.units import MS
from ticketing.server.raft.election import CAMPAIGN_STAGGER_NS, Role
from ticketing.server.raft.membership import swapping, with_learner
from ticketing.server.raft.messages import AppendEntries, TimeoutNow
from ticketing.server.raft.progress import Flow
from ticketing.server.raft.types import ConfigurationChange, RaftSettings

DEFAULTS = RaftSettings()


def sent(messages):
    """Return the number of entries for each recipient."""
    return {member: len(append.entries) for member, append in only(AppendEntries, messages)}


def busy_leader(*order, configuration=THREE, settings=None):
    """Return a leader whose members have just acknowledged an entry in this order."""
    driver = leader(configuration, settings)
    driver.propose(b"first")
    driver.acknowledge(*order)
    return driver


@pytest.mark.parametrize(
    ("configuration", "order", "fastest"),
    [
        (THREE, (B, C), {B}),
        (THREE, (C, B), {C}),
        (FIVE, (E, C, B, D), {C, E}),
        (with_learner(THREE, D), (D, C, B), {C}),
    ],
)
def test_only_the_fastest_majority_gets_an_entry_at_once(configuration, order, fastest):
    driver = busy_leader(*order, configuration=configuration)
    assert set(sent(driver.propose(b"x"))) == fastest
    assert not driver.raft.has_output
    assert driver.raft.commit_index < driver.raft.last_index
    driver.acknowledge(*fastest)
    assert driver.raft.commit_index == driver.raft.last_index


@pytest.mark.parametrize("fastest", [(B, D), (C,)])
def test_a_joint_configuration_keeps_a_majority_of_both_halves_up_to_date(fastest):
    configuration = with_learner(THREE, D)
    driver = busy_leader(B, C, D, configuration=configuration)
    driver.propose(b"x")
    joint = driver.raft.propose_configuration(ConfigurationChange(swapping(configuration, B, D)), driver.now)
    assert sent(driver.flush()) == {B: 1, C: 2, D: 2}
    driver.acknowledge(*fastest, match=joint - 1)
    assert set(sent(driver.propose(b"y"))) == set(fastest)


def test_steady_load_sends_one_batch_per_interval_without_a_timer():
    driver = busy_leader(B, C)
    batches = []
    for _ in range(40):
        assert driver.wait(MS) == []
        recipients = sent(driver.propose(b"x"))
        driver.acknowledge(*recipients)
        batches += [recipients[C]] if C in recipients else []
    assert batches == [10] * 4


def test_a_member_with_a_full_window_does_not_hold_back_the_batches():
    driver = busy_leader(B, C, D, E, configuration=FIVE, settings=RaftSettings(inflight_bytes_max=4_000))
    for _ in range(45):
        recipients = sent(driver.propose(b"x"))
        driver.wait(MS)
        driver.acknowledge(*(member for member in recipients if member != E))
        assert driver.raft.last_index - driver.raft.progress(D).match <= 10


def test_the_last_entries_of_a_burst_reach_every_member():
    driver = busy_leader(B, C)
    driver.propose(b"x")
    driver.acknowledge(B)
    assert sent(driver.wait(DEFAULTS.fallback_ns)) == {C: 1}


def test_a_lone_entry_has_the_whole_fallback_time_to_commit():
    driver = busy_leader(B, C)
    driver.propose(b"x")
    driver.acknowledge(B)
    driver.wait(DEFAULTS.fallback_ns - MS)
    driver.propose(b"y")
    assert driver.wait(DEFAULTS.fallback_ns - 1) == []
    assert sent(driver.wait(1)) == {C: 2}


def test_an_entry_after_a_quiet_interval_goes_to_every_member():
    driver = busy_leader(B, C)
    driver.wait(DEFAULTS.batch_ns)
    assert sent(driver.propose(b"x")) == {B: 1, C: 1}


def test_a_stalled_follower_is_replaced_after_one_fallback():
    driver = busy_leader(B, C)
    driver.propose(b"x", b"y")
    driver.wait(2 * MS)
    # Neither a commit of older entries nor a new entry postpones the fallback for y.
    driver.acknowledge(B, match=driver.raft.last_index - 1)
    driver.propose(b"z")
    assert sent(driver.wait(MS)) == {C: 3}
    driver.acknowledge(C)
    assert driver.raft.commit_index == driver.raft.last_index
    assert sent(driver.propose(b"next")) == {C: 1}


def test_a_batched_follower_that_wins_gets_its_delayed_entries():
    driver = busy_leader(B, C)
    driver.wait(DEFAULTS.batch_ns)
    driver.propose(b"to both")
    assert sent(driver.propose(b"delayed")) == {B: 1}
    assert sent(driver.acknowledge(C, match=driver.raft.last_index - 1)) == {C: 1}


def test_a_barrier_is_not_delayed():
    driver = busy_leader(B, C)
    driver.propose(b"x")
    barrier = driver.raft.begin_barrier()
    assert sent(driver.flush()) == {B: 0, C: 1}
    driver.acknowledge(C)
    assert driver.output.barriers == [barrier]


def test_a_transfer_to_a_batched_follower_is_not_delayed():
    driver = busy_leader(B, C)
    driver.propose(b"x")
    assert driver.raft.transfer(C, driver.now) is None
    assert sent(driver.flush()) == {C: 1}
    assert driver.acknowledge(C) == [(C, TimeoutNow(driver.raft.term))]


def test_a_delayed_entry_states_its_age():
    driver = busy_leader(B, C)
    driver.propose(b"x")
    ((_, append),) = driver.wait(DEFAULTS.fallback_ns)
    assert append.entries[0].age_us == DEFAULTS.fallback_ns // 1000


def test_delayed_entries_are_sent_before_they_are_compacted():
    driver = busy_leader(B, C, settings=RaftSettings(log_keep_bytes=1_000))
    for _ in range(30):
        driver.acknowledge(*sent(driver.propose(b"x")))
        assert driver.raft.progress(C).next > driver.raft._replica.log.base_index
        assert driver.raft.progress(C).state is Flow.REPLICATE


# --- elections with a follower that is one batch behind


def test_voters_that_refuse_a_lagging_candidate_campaign_one_after_another():
    waits = []
    for me in (A, B, D):
        driver = Driver(me, FIVE)
        driver.append(E, 2, (1, 1), commands(2))
        driver.wait(DEFAULTS.leader_lease_ns)
        assert not driver.pre_vote(C, 2, (1, 1))
        waits.append((driver.raft.next_deadline_ns - driver.now) / CAMPAIGN_STAGGER_NS)
    assert waits == [1, 2, 3]


def test_a_lagging_candidate_does_not_disturb_a_live_leader():
    driver = Driver()
    driver.append(B, 2, (1, 1), commands(2))
    assert not driver.pre_vote(C, 2, (1, 1))
    assert driver.wait(DEFAULTS.election_timeout_min_ns) == []


def election_ns(seed, voters, settings, *, killed):
    network = Network(seed, voters, settings)
    network.delay_ns = (MS // 10, MS // 5)
    old = network.run_to_leader()
    for _ in range(5):
        old.raft.propose(b"x", old.now())
        network.flush(old)
        network.run(MS)
    network.crash(old.member)
    began = network.now
    for process in network.running() if killed else ():
        process.raft.leader_gone(process.now())
        network.flush(process)
    assert network.run_to_leader().raft.role is Role.LEADER
    return network.now - began


@pytest.mark.costly(quick=1)
@pytest.mark.parametrize("killed", [True, False])
@pytest.mark.parametrize("voters", [3, 5])
def test_batching_barely_delays_an_election(voters, killed):
    batched, unbatched = (
        statistics.median(election_ns(seed, voters, settings, killed=killed) for seed in range(30))
        for settings in (DEFAULTS, RaftSettings(batch_ns=0))
    )
    assert batched < unbatched + (10 if killed else 30) * MS


# --- applying in batches


def streaming_follower():
    driver = Driver()
    driver.append(B, 2, (1, 1), commands(2), commit=2)
    return driver


def stream(driver, entries):
    """Append within the current round, commit all earlier entries, and return how many entries were applied."""
    raft = driver.raft
    append = AppendEntries(raft.term, driver.round, raft.last_index, raft.last_term, raft.last_index, entries)
    assert driver.exchange(B, append).match == append.prev_index + len(entries)
    return len(driver.output.committed)


def test_a_follower_acknowledges_every_append_and_applies_in_batches():
    driver = streaming_follower()
    applied = [stream(driver, commands(2)) for _ in range(50)]
    assert [count for count in applied if count] == [21, 21]


@pytest.mark.parametrize("event", ["heartbeat", "other iteration"])
def test_a_partial_batch_is_applied_when_the_stream_pauses(event):
    driver = streaming_follower()
    assert [stream(driver, commands(2)) for _ in range(3)] == [0, 0, 0]
    if event == "heartbeat":
        driver.append(B, 2, (5, 2), commit=4)
    else:
        driver.flush()
    assert driver.raft.applied_index == driver.raft.commit_index == 4


def test_a_configuration_is_applied_at_once():
    driver = streaming_follower()
    stream(driver, [change(2, with_learner(THREE, D))])
    assert stream(driver, commands(2)) == 1


def test_the_first_entry_of_a_term_is_applied_at_once():
    driver = streaming_follower()
    driver.append(B, 3, (2, 2), commands(3), commit=2)
    assert stream(driver, commands(3)) == 1
