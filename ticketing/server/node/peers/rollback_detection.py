"""Detects a member whose Raft state has gone backwards. See design/specification.md#cluster.

A restored or cloned machine can forget its term or vote, and then vote twice in one term. A handshake reports the
sender's Raft state as of some time after our nonce was sent. That state must not be behind anything observed before
the nonce. Later observations prove nothing, because they may be newer than the report.
"""

from collections.abc import Mapping
from typing import NamedTuple

from ticketing.server.raft.types import Member

MEMBERS_MAX = 64
"""The number of members remembered. A domain has at most 6 at a time, and the oldest record is evicted."""


class ReportedState(NamedTuple):
    """The Raft state that a process reports in a handshake."""

    term: int = 0
    vote: Member | None = None
    """None means that the process has not voted in `term`."""
    last_index: int = 0


class Observation(NamedTuple):
    """The highest term observed from a member, and its vote in that term if known."""

    term: int
    vote: Member | None
    resumes: int = 0


def next_resumes(saved: int, random_bytes: bytes) -> int:
    """Return the `resumes` of a process that resumes: a count, followed by four random bytes.

    A member's first process has 0. Two processes that resume the same saved state, as after a disk was reverted
    block by block, have the same count but different values.
    """
    return (resume_count(saved) + 1) << 32 | int.from_bytes(random_bytes)


def resume_count(resumes: int) -> int:
    """Return how often a member had resumed when one of its processes got this value."""
    return resumes >> 32


Baseline = Mapping[Member, Observation]
"""The observations at the moment a nonce was sent. They are immutable, so a shallow copy is enough."""


class RollbackDetector:
    """Remembers each member's highest observed term and its vote in that term."""

    __slots__ = ("_observed",)

    def __init__(self) -> None:
        self._observed: dict[Member, Observation] = {}

    def seen(self, member: Member, term: int, vote: Member | None = None) -> None:
        """Record a member's real term (never a PreVote's prospective one) and, if known, its vote.

        A vote request or an append implies a vote for the sender, and a granted vote one for the candidate.
        """
        observed = self._observed.get(member)
        if observed is None:
            while len(self._observed) >= MEMBERS_MAX:
                del self._observed[next(iter(self._observed))]
        elif term < observed.term or (term == observed.term and (vote is None or vote == observed.vote)):
            return
        elif term == observed.term and observed.vote is not None:
            # Keep the first of two votes in one term, so that the next handshake is checked against it.
            return
        else:
            del self._observed[member]
        self._observed[member] = Observation(term, vote, 0 if observed is None else observed.resumes)

    def seen_process(self, member: Member, resumes: int) -> None:
        """Record which process of a member has answered. Call `seen` first."""
        observed = self._observed[member]
        self._observed[member] = observed._replace(resumes=max(resumes, observed.resumes))

    def baseline(self) -> Baseline:
        """Return the baseline for a handshake. Call this when the nonce is sent."""
        return self._observed.copy()

    def rolled_back(self, member: Member, reported_state: ReportedState, baseline: Baseline) -> bool:
        """Return whether the report has a lower term than the baseline, or a changed or forgotten vote.

        The last index is not checked, because logs can be truncated legitimately.
        """
        observed = baseline.get(member)
        if observed is None:
            return False
        if reported_state.term != observed.term:
            return reported_state.term < observed.term
        return observed.vote is not None and reported_state.vote != observed.vote

    def superseded(self, member: Member, resumes: int, baseline: Baseline) -> bool:
        """Return whether a process has resumed a state from which another process had already continued."""
        observed = baseline.get(member)
        if observed is None or resumes == observed.resumes:
            return False
        return resume_count(resumes) <= resume_count(observed.resumes)

    def clear(self) -> None:
        """Drop every member, because this process has joined another domain."""
        self._observed.clear()

    def forget(self, member: Member) -> None:
        """Drop a removed member, whose links are refused in any case."""
        self._observed.pop(member, None)
