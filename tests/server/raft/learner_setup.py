"""Helpers for snapshot tests: a leader that adds the blank learner D."""

from tests.server.raft.driver import THREE, B, D, Driver, leader
from ticketing.server.raft.log import ENTRY_OVERHEAD
from ticketing.server.raft.membership import with_learner
from ticketing.server.raft.messages import AppendRefusal
from ticketing.server.raft.progress import ProgressView
from ticketing.server.raft.types import ConfigurationChange, RaftSettings

LEARNING = with_learner(THREE, D)
SIZE = 10 + ENTRY_OVERHEAD


def progress(driver: Driver, member: tuple[int, int]) -> ProgressView:
    (found,) = (m for m in driver.raft.configuration.members() if m == member)
    view = driver.raft.progress(found)
    assert view is not None
    return view


def write(driver: Driver, entries: int, *members: tuple[int, int]) -> None:
    """Commit entries of SIZE bytes, acknowledged by B and the named members."""
    known = [m for m in driver.raft.configuration.members() if m == B or m in members]
    for _ in range(entries):
        driver.propose(b"x" * 10)
        driver.acknowledge(*known)


def with_blank_learner(settings: RaftSettings | None = None) -> Driver:
    """Return a leader that has just added D."""
    driver = leader(settings=settings)
    driver.raft.propose_configuration(ConfigurationChange(LEARNING), driver.now)
    driver.flush()
    driver.acknowledge(B)
    return driver


def refuse(driver: Driver) -> None:
    """Let D refuse an append because its log is empty."""
    view = progress(driver, D)
    round_ = driver.raft._election.leader_state.replication.round  # type: ignore[union-attr]
    driver.receive(D, AppendRefusal(driver.raft.term, round_, view.next - 1, 0, 0, 0))
