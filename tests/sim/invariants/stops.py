"""Check stop approvals against the processes that are really running."""

from collections.abc import Mapping

from tests.sim.quorum import majority
from tests.sim.world import MS, Violation
from ticketing.server.raft.core import Raft
from ticketing.server.raft.types import Configuration, Member
lazy from tests.sim.process import Process

ALIVE_NS = 1_021 * MS
"""A voter counts as alive for a second, on a clock that may be 2 % wrong."""


class StopChecks:
    def __init__(self, processes: Mapping[Member, Process]) -> None:
        self._processes = processes
        self._checked: dict[tuple[Process, Member], int] = {}
        """The time of the last checked approval, by leader and voter."""

    def after_iteration(self, leader: Process, raft: Raft) -> None:
        """Check a leader's new approvals."""
        coordinator = leader.node.leadership.coordinator
        if coordinator is None:
            return
        approved = coordinator.approvals._approved
        for member, approved_ns in approved.items():
            if self._checked.get((leader, member)) != approved_ns:
                self._checked[leader, member] = approved_ns
                self._check(leader, raft, member, approved)

    def _check(self, leader: Process, raft: Raft, member: Member, approved: Mapping[Member, int]) -> None:
        configuration = raft.configuration
        left = [voter for voter in configuration.members() if voter not in approved and self._is_alive(voter)]
        if not majority(left.__contains__, configuration):
            raise Violation(
                "approved stops keep a majority",
                f"{leader.name} approves {member}: {left} of {configuration}",
            )

    def gone(self, process: Process, committed: Configuration) -> None:
        """Check an approved exit. An outgoing voter of `committed` is still needed, so a leader must have counted
        it.
        """
        member = process.node.member
        outgoing = member in committed.outgoing and member not in committed.voters
        if outgoing and all(member != counted for _leader, counted in self._checked):
            raise Violation(
                "outgoing voter stop is counted", f"{process.name} exits as a voter of {committed}"
            )

    def _is_alive(self, voter: Member) -> bool:
        process = self._processes.get(voter)
        return process is not None and process.stalled_for_ns <= ALIVE_NS
