"""The limit on uncommitted bytes (field report F078)."""

from tests.server.raft.driver import B, C, Driver, commands, leader, only, refusal_of
from ticketing.server.raft.log import ENTRY_OVERHEAD
from ticketing.server.raft.messages import AppendEntries, AppendReply, WireEntry
from ticketing.server.raft.replica import APPLY_SLICE_BYTES
from ticketing.server.raft.types import MIB, EntryKind, RaftSettings

SETTINGS = RaftSettings(uncommitted_bytes_max=10_000, uncommitted_bytes_reserved=2_000)


def test_the_default_is_16_mib_of_which_1_mib_is_reserved() -> None:
    driver = leader()
    assert driver.raft.budgets()[0] == 15 * MIB - ENTRY_OVERHEAD
    assert sum(driver.raft.budgets()) == 16 * MIB - ENTRY_OVERHEAD


def test_proposal_is_accepted_exactly_up_to_the_budget() -> None:
    driver = leader(settings=SETTINGS)
    budget = driver.raft.budgets()[0]
    last = driver.raft.last_index
    assert refusal_of(driver.raft, budget + 1) == "full"
    assert driver.raft.propose(b"x" * (budget + 1), driver.now) == 0
    assert driver.raft.last_index == last, "a refusal changes nothing"
    assert refusal_of(driver.raft, budget) is None
    assert driver.raft.propose(b"x" * budget, driver.now) == last + 1
    assert driver.raft.budgets()[0] == 0


def test_reserve_remains_when_the_budget_is_spent() -> None:
    driver = leader(settings=SETTINGS)
    driver.propose(b"x" * driver.raft.budgets()[0])
    assert driver.raft.propose(b"grant", driver.now) == 0
    assert driver.raft.propose(b"release", driver.now, reserved=True)
    assert 0 < sum(driver.raft.budgets()) < 2_000


def test_commit_restores_the_budget() -> None:
    driver = leader(settings=SETTINGS)
    full = driver.raft.budgets()[0]
    driver.propose(b"x" * full)
    driver.acknowledge(B)
    assert driver.raft.budgets()[0] == full


def test_f078_new_leader_counts_entries_of_earlier_terms() -> None:
    driver = Driver(settings=SETTINGS)
    driver.append(B, 2, (1, 1), commands(*[2] * 30))
    driver.become_leader()
    left = 30 * (len(b"term 2") + ENTRY_OVERHEAD) + ENTRY_OVERHEAD
    assert driver.raft.budgets()[0] == 8_000 - left - ENTRY_OVERHEAD
    driver.acknowledge(C)
    assert driver.raft.budgets()[0] == 8_000 - ENTRY_OVERHEAD


def test_f078_flapping_leaders_cannot_amass_a_log() -> None:
    """Terms pass without a commit, and each leader spends its whole budget."""
    driver = Driver(settings=SETTINGS)
    for _ in range(10):
        driver.become_leader()
        while driver.raft.propose(b"x" * 100, driver.now):
            pass
        driver.flush()
        driver.receive(B, AppendReply(driver.raft.term + 1, 1, 0, 0))
    log = driver.raft._replica.log
    assert log.bytes_between(1, log.last_index) <= 8_000 + 10 * ENTRY_OVERHEAD


def test_entry_overhead_bounds_empty_entries() -> None:
    driver = leader(settings=SETTINGS)
    count = 0
    while driver.raft.propose(b"", driver.now):
        count += 1
    assert count == 8_000 // ENTRY_OVERHEAD


def test_only_a_leader_accepts_proposals() -> None:
    driver = Driver()
    assert driver.raft.propose(b"x", driver.now) == 0
    assert (refusal_of(driver.raft, 1), driver.raft.budgets()[0]) == ("not_leader", 0)
    assert only(AppendEntries, driver.flush()) == []


def test_large_commit_is_output_in_slices() -> None:
    driver = Driver()
    size = APPLY_SLICE_BYTES // 2 - ENTRY_OVERHEAD
    left = [WireEntry(2, EntryKind.COMMANDS, b"x" * size, 0)] * 4
    left.append(WireEntry(2, EntryKind.COMMANDS, b"x" * 2 * APPLY_SLICE_BYTES, 0))
    driver.append(B, 2, (1, 1), left)
    driver.become_leader()
    barrier = driver.raft.begin_barrier()
    driver.flush()
    driver.acknowledge(C)
    assert driver.raft.commit_index == driver.raft.last_index == 7
    outputs = [driver.output]
    while driver.raft.applied_index < driver.raft.commit_index:
        driver.flush()
        outputs.append(driver.output)
    assert [[entry.index for entry in output.committed] for output in outputs] == [[2, 3], [4, 5], [6], [7]]
    # The barrier must wait for the last slice.
    assert [output.barriers for output in outputs] == [[], [], [], [barrier]]
