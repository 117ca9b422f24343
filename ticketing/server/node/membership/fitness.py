"""Decide, without I/O, whether a leader hands over because of a fault of its own, and to whom.

Invariant: leadership moves only to a voter that is strictly fitter, and stays once no voter is. While the faults do
not change, it therefore never returns to a node that gave it up. design/raft.md#fitness-to-lead has the reasons.
"""

import math
from collections.abc import Mapping, Sequence
from enum import StrEnum
from typing import NamedTuple

from ticketing.protocol.reports.response_time import is_much_slower
from ticketing.server.raft.types import Member

EXPIRING_MS = 30_000
"""A leader hands over this long before its certificate expires. That allows for retries and for fast client clocks."""
LASTING_MS = 2 * EXPIRING_MS
"""A certificate with this much time left is as good as any, even by the clock of another node."""
CLEARLY_LONGER_MS = 10_000
"""Certificates that were issued together expire within this time of each other, and a transfer would gain nothing."""


class Unfit(StrEnum):
    """The cause of a handover, worst first. The values appear in the audit log."""

    CLOCK = "clock"
    CERTIFICATE = "certificate"
    TOKENS = "tokens"
    DISK = "disk"


class Fitness(NamedTuple):
    """What the leader knows about the faults of one voter, and about its distance."""

    clock_fails: bool = False
    certificate_left_ms: float = math.inf
    """0 if the chain has expired or is invalid. Infinite without TLS."""
    tokens_outdated: bool = False
    tokens_confirmed: bool = True
    """It has reported the newest tokens. Until its first report, a peer is neither outdated nor confirmed."""
    disk_failed: bool = False
    majority_ms: float = math.inf
    """How long it takes to answer a majority, or infinite if that is unknown. A long time is not a fault."""

    @property
    def expiring(self) -> bool:
        """Whether the certificate expires soon or is already unusable."""
        return self.certificate_left_ms < EXPIRING_MS

    @property
    def impaired(self) -> bool:
        """Whether it has one of the two lesser faults. No leader trades one of them for the other."""
        return self.tokens_outdated or self.disk_failed

    @property
    def flawless(self) -> bool:
        """Whether it has no cause to hand over."""
        return not (self.clock_fails or self.expiring or self.impaired)

    @property
    def shortfall_ms(self) -> float:
        """How much the certificate lacks to be as good as any."""
        return max(0, LASTING_MS - self.certificate_left_ms)

    @property
    def rank(self) -> tuple[bool, float, bool, bool]:
        """A sort key that puts the fittest voter first."""
        return self.clock_fails, self.shortfall_ms, self.tokens_outdated, self.disk_failed

    def outlasts(self, other: Fitness) -> bool:
        """Return whether this certificate lasts clearly longer than one that is near its end."""
        longer = self.certificate_left_ms >= other.certificate_left_ms + CLEARLY_LONGER_MS
        return longer and other.shortfall_ms > 0


def majority_time_ms(incarnation: int, measured: Sequence[Mapping[int, float]], voters: int) -> float:
    """Return how long a commit would take with this leader, given each voter's response times of the others.

    The others' measurements count, because a throttled process does not notice its own pauses. If too few have
    reported any, the slowest one stands in.
    """
    times_ms = sorted(each[incarnation] for each in measured if incarnation in each)
    return max(times_ms[: voters // 2], default=math.inf)


def distant_among(voters: Mapping[Member, Fitness]) -> set[Member]:
    """Return the voters that answer a majority much more slowly than the nearest of them."""
    nearest_ms = min((fitness.majority_ms for fitness in voters.values()), default=0)
    return {voter for voter, fitness in voters.items() if is_much_slower(fitness.majority_ms, nearest_ms)}


class Handover(NamedTuple):
    """The decision to transfer leadership."""

    successor: Member
    cause: Unfit


def choose_handover(
    own: Fitness, successors: Mapping[Member, Fitness], better_clocks: Sequence[Member]
) -> Handover | None:
    """Return who should lead instead of this leader, and why. Return None if no voter is strictly fitter.

    `successors` are the voters that can take over, and `better_clocks` those that have shown the leader's clock to be
    the wrong one. Both come best first.
    """
    # A leader with a wrong clock grants nothing, so any other fault is the lesser one.
    if fitter := [voter for voter in better_clocks if voter in successors]:
        fitter.sort(key=lambda voter: (successors[voter].shortfall_ms, successors[voter].disk_failed))
        return Handover(fitter[0], Unfit.CLOCK)
    granting = [voter for voter in successors if not successors[voter].clock_fails]
    if fitter := [voter for voter in granting if own.expiring and successors[voter].outlasts(own)]:
        fitter.sort(key=lambda voter: successors[voter].rank)
        return Handover(fitter[0], Unfit.CERTIFICATE)
    if fitter := [voter for voter in granting if _cures_impairment(own, successors[voter])]:
        return Handover(fitter[0], Unfit.TOKENS if own.tokens_outdated else Unfit.DISK)
    return None


def _cures_impairment(own: Fitness, other: Fitness) -> bool:
    if own.tokens_outdated and not other.tokens_confirmed:
        return False
    return own.impaired and not other.impaired and not own.outlasts(other)
