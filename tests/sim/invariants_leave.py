"""Leave to stop, judged by who really runs: a leader only knows what it was answered (spec 9, Stopping)."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from tests.sim.quorum import majority
from tests.sim.world import MS, Violation
from ticketing.raft.core import Raft
from ticketing.raft.types import Configuration, Member

if TYPE_CHECKING:
    from tests.sim.process import Process

LIVED_NS = 1_021 * MS
"""A voter counts as living for a second after it was asked what it has answered, by a clock that may be 2 % wrong."""


class Leave:
    """Watches what leaders give."""

    def __init__(self, processes: Mapping[Member, Process]) -> None:
        self._processes = processes
        self._judged: dict[tuple[Process, Member], int] = {}
        """When each was given the leave that was looked at last."""

    def after_turn(self, leader: Process, raft: Raft) -> None:
        """To be called after every turn of a leader."""
        governing = leader.node.leadership.coordinator
        if governing is None:
            return
        given = governing.approvals._approved
        for member, given_ns in given.items():
            if self._judged.get((leader, member)) != given_ns:
                self._judged[leader, member] = given_ns
                self._judge(leader, raft, member, given)

    def _judge(self, leader: Process, raft: Raft, member: Member, given: Mapping[Member, int]) -> None:
        configuration = raft.configuration
        left = [voter for voter in configuration.members() if voter not in given and self._lives(voter)]
        if not majority(left.__contains__, configuration):
            raise Violation(
                "no leave that takes a majority", f"{leader.name} lets {member} go: {left} of {configuration}"
            )

    def gone(self, process: Process, committed: Configuration) -> None:
        """A process ends with leave; `committed` is the newest configuration that anybody has committed.

        The outgoing half of a joint one is still needed: whoever goes from there has to be counted as lost.
        """
        member = process.node.member
        outgoing = member in committed.outgoing and member not in committed.voters
        if outgoing and all(member != counted for _leader, counted in self._judged):
            raise Violation("no leave uncounted", f"{process.name} goes, a voter of {committed}")

    def _lives(self, voter: Member) -> bool:
        process = self._processes.get(voter)
        return process is not None and process.stood_still_for_ns <= LIVED_NS
