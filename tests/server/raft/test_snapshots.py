"""Snapshots in flight and the log retained for them. `thesis/test_compaction.py` has the thesis rules."""

from tests.server.raft.driver import A, B, C, D, Driver, commands, leader, only
from tests.server.raft.learner_setup import SIZE, progress, refuse, with_blank_learner, write
from ticketing.common.units import MS
from ticketing.server.raft.messages import AppendEntries
from ticketing.server.raft.progress import Flow
from ticketing.server.raft.types import BLANK, Base, Configuration, RaftSettings

# --- the leader


def test_snapshot_is_requested_at_every_heartbeat_until_it_begins() -> None:
    driver = with_blank_learner()
    refuse(driver)
    wanted = []
    for _ in range(4):
        driver.wait(50 * MS)
        wanted.append(driver.output.snapshots_wanted)
    assert wanted == [[D]] * 4
    assert driver.raft.snapshot_begun(D, driver.raft.snapshot_base(), driver.now)
    driver.wait(50 * MS)
    assert driver.output.snapshots_wanted == []


def test_unresponsive_member_gets_no_snapshot() -> None:
    driver = leader(settings=RaftSettings(log_keep_bytes=2 * SIZE))
    driver.raft.link_down(C, driver.now)
    for _ in range(20):
        driver.wait(50 * MS)
        write(driver, 1)
    assert progress(driver, C).state is Flow.SNAPSHOT
    assert driver.output.snapshots_wanted == []
    driver.acknowledge(C, match=2)
    driver.wait(50 * MS)
    assert driver.output.snapshots_wanted == [C]


def test_acknowledgement_also_completes_a_snapshot() -> None:
    driver = with_blank_learner()
    refuse(driver)
    base = driver.raft.snapshot_base()
    driver.raft.snapshot_begun(D, base, driver.now)
    driver.propose(b"a")
    messages = driver.acknowledge(D, match=base.index)
    messages += [sent for sent in driver.wait(RaftSettings().fallback_ns) if sent[0] == D]
    assert [len(m.entries) for _, m in only(AppendEntries, messages)] == [1]
    driver.raft.snapshot_done(D, driver.now)
    assert progress(driver, D).state is Flow.REPLICATE


def test_retained_log_causes_no_output() -> None:
    """The log can stay pinned for hours, until it outgrows the normal retention."""
    driver = with_blank_learner()
    refuse(driver)
    base = driver.raft.snapshot_base()
    driver.raft.snapshot_begun(D, base, driver.now)
    driver.acknowledge(D, match=base.index)
    driver.propose(b"a")
    for member in (B, C, D):
        driver.acknowledge(member)
    assert progress(driver, D).match == driver.raft.last_index
    assert not driver.raft.has_output


def test_a_broken_stream_leads_to_the_next_one() -> None:
    driver = with_blank_learner()
    refuse(driver)
    driver.raft.snapshot_begun(D, driver.raft.snapshot_base(), driver.now)
    driver.raft.snapshot_failed(D, driver.now)
    driver.flush()
    assert driver.output.snapshots_wanted == [], "an immediate retry could fail in a loop"
    driver.wait(50 * MS)
    assert driver.output.snapshots_wanted == [D]


def test_unexpected_stream_end_is_ignored() -> None:
    driver = leader()
    before = progress(driver, B)
    driver.raft.snapshot_done(B, driver.now)
    driver.raft.snapshot_failed(B, driver.now)
    driver.raft.snapshot_done(D, driver.now)
    assert progress(driver, B) == before
    assert not driver.raft.snapshot_begun(D, driver.raft.snapshot_base(), driver.now)
    assert not Driver().raft.snapshot_begun(B, driver.raft.snapshot_base(), driver.now)


# --- the log that is kept


def test_the_log_after_a_begun_snapshot_is_kept() -> None:
    driver = with_blank_learner(RaftSettings(log_keep_bytes=2 * SIZE))
    refuse(driver)
    base = driver.raft.snapshot_base()
    driver.raft.snapshot_begun(D, base, driver.now)
    write(driver, 30)
    assert driver.raft._replica.log.base_index <= base.index


def test_log_is_kept_until_the_member_has_caught_up() -> None:
    driver = with_blank_learner(RaftSettings(log_keep_bytes=2 * SIZE))
    refuse(driver)
    base = driver.raft.snapshot_base()
    driver.raft.snapshot_begun(D, base, driver.now)
    write(driver, 30)
    driver.raft.snapshot_done(D, driver.now)
    driver.flush()
    write(driver, 10)
    assert driver.raft._replica.log.base_index <= base.index
    write(driver, 10, D)
    assert driver.raft._replica.log.base_index >= driver.raft.last_index - 3


def test_retention_ends_at_its_limit() -> None:
    settings = RaftSettings(log_keep_bytes=2 * SIZE, learner_log_bytes_max=10 * SIZE)
    driver = with_blank_learner(settings)
    refuse(driver)
    driver.raft.snapshot_begun(D, driver.raft.snapshot_base(), driver.now)
    given_up = []
    for _ in range(15):
        write(driver, 1)
        given_up += driver.output.given_up
    assert given_up == [D]
    assert driver.raft._replica.log.base_index >= driver.raft.last_index - 3


def test_a_snapshot_older_than_the_log_is_refused() -> None:
    driver = with_blank_learner(RaftSettings(log_keep_bytes=0))
    refuse(driver)
    base = driver.raft.snapshot_base()
    write(driver, 5)
    assert not driver.raft.snapshot_begun(D, base, driver.now)
    assert driver.raft.snapshot_begun(D, driver.raft.snapshot_base(), driver.now)


# --- the receiver


def test_timestamps_after_a_snapshot_are_independent_of_the_old_log() -> None:
    driver = Driver(me=D, base=BLANK)
    driver.raft.restore(Base(30, 2, Configuration((A, B, C), learners=(D,))), driver.now)
    driver.append(A, 2, (30, 2), commands(2, age_us=5_000_000))
    assert driver.raft._replica.log.last_stamp_ns == driver.now - 4_990 * MS
