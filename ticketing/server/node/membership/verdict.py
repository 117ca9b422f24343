"""Predict how many more voters a cluster can lose. The status, `can-stop` and the stop approval all ask `predict`.

Invariant: a redundancy of N means that after the loss of any N live voters, the others grant locks again, whichever of
them wins the election. docs/concepts/guarantees.md#the-verdict says what this cannot know.
"""

from collections import Counter
from collections.abc import Collection, Container
from enum import StrEnum
from functools import lru_cache
from itertools import combinations
from typing import NamedTuple

from ticketing.server.raft.membership import leaving_joint
from ticketing.server.raft.quorum import majority
from ticketing.server.raft.types import Configuration, Member


class FaultKind(StrEnum):
    """The values appear in the admin API and in the metrics."""

    LINK = "link"
    """Two voters cannot exchange messages in both directions."""
    CLOCK = "clock"
    """Two linked voters cannot show that their clocks agree."""
    TIME_SOURCE = "time_source"
    """A voter's chrony check fails."""
    DISK = "disk"
    """A voter's disk is full or has failed."""


class Fault(NamedTuple):
    """A lasting fault of one voter or between two. Build it with `fault`."""

    kind: FaultKind
    voters: tuple[Member, ...]


def fault(kind: FaultKind, *voters: Member) -> Fault:
    """Return a fault that is equal whichever of its voters reports it."""
    return Fault(kind, tuple(sorted(voters)))


class Conditions(NamedTuple):
    """All that a prediction depends on."""

    configuration: Configuration
    alive: frozenset[Member]
    faults: frozenset[Fault] = frozenset()
    leader: Member | None = None
    covers: bool = False
    """Grants need a majority of working disks, as with `recover_with = "majority"`."""
    behind: frozenset[Member] = frozenset()
    """Voters that lag too far to be elected, as while they get a snapshot. They still vote."""
    committed: Configuration | None = None
    """The configuration that returns if an open change is lost with its leader."""


class Verdict(NamedTuple):
    """A prediction and its reason."""

    redundancy: int
    """Negative if the live voters cannot grant locks as they are."""
    by_count: int
    """What the redundancy would be without any fault. Negative if no majority is alive."""
    without: tuple[Member, ...] = ()
    """If faults lower the redundancy: voters whose loss would stop the grants."""
    causes: tuple[Fault, ...] = ()
    """The faults to repair so that it would not. A clock fault names only the outlier, if there is one."""


def spare_voters(configuration: Configuration, alive: Container[Member]) -> int:
    """Return how many voters are alive beyond a majority, taking the weaker half of a joint configuration."""
    halves = (configuration.voters, configuration.outgoing or configuration.voters)
    return min(sum(voter in alive for voter in half) - majority(len(half)) for half in halves)


@lru_cache(maxsize=16)  # The node asks several times a second, and the conditions seldom change.
def predict(conditions: Conditions) -> Verdict:
    """Return the worst verdict of the configurations that the survivors of a loss may have to pass through."""
    newest = conditions.configuration
    possible = dict.fromkeys(
        (newest, conditions.committed or newest, leaving_joint(newest) if newest.joint else newest)
    )
    verdicts = [_predict_in(conditions._replace(configuration=each)) for each in possible]
    worst = min(verdicts, key=lambda each: (each.redundancy, each.by_count))
    return worst._replace(by_count=min(each.by_count for each in verdicts))


def _predict_in(conditions: Conditions) -> Verdict:
    """Try every loss that would leave a majority alive. Five voters have 16 of them."""
    alive = sorted(filter(conditions.configuration.is_voter, conditions.alive))
    by_count = spare_voters(conditions.configuration, alive)
    for count in range(by_count + 1 if conditions.faults else 0):
        for lost in combinations(alive, count):
            survivors = conditions._replace(alive=frozenset(alive).difference(lost))
            if not _grants(survivors):
                causes = {_blame(each, conditions.faults) for each in _to_repair(survivors)}
                return Verdict(count - 1, by_count, lost, tuple(sorted(causes)))
    return Verdict(by_count, by_count)


def halting_causes(conditions: Conditions, stopping: Member) -> tuple[Fault, ...]:
    """Return the faults that would keep the others from granting after a stop, although they are a majority.

    If the cluster cannot grant with this voter either, a faulty voter may stop, because its repair may need that.
    """
    running = conditions.alive | {stopping}
    after = predict(conditions._replace(alive=running - {stopping}))
    if after.redundancy >= 0:
        return ()
    faulty = any(stopping in each.voters and running.issuperset(each.voters) for each in conditions.faults)
    return () if faulty and predict(conditions._replace(alive=running)).redundancy < 0 else after.causes


def weakening_causes(conditions: Conditions, voters: tuple[Member, ...]) -> tuple[Fault, ...]:
    """Return the cut links that would lower the redundancy after a change to these voters, or during it.

    A smaller cluster can lose fewer voters anyway. That has no cause, and so does not count.
    """
    links = frozenset(each for each in conditions.faults if each.kind is FaultKind.LINK)
    conditions = conditions._replace(faults=links)
    after = predict(conditions._replace(configuration=Configuration(voters, conditions.configuration.voters)))
    return after.causes if after.redundancy < predict(conditions).redundancy else ()


def _grants(conditions: Conditions) -> bool:
    """Return whether leadership ends up with a voter that can grant.

    A fit leader stays. Otherwise any voter that reaches a majority can be elected. If that one is unfit, it transfers
    leadership to any fit voter that it reaches (`fitness.choose_handover`). A voter that is behind
    cannot be the only candidate.
    """
    electable = {voter for voter in conditions.alive if _is_majority(conditions, _reached(conditions, voter))}
    fit = {voter for voter in electable if _is_fit(conditions, voter)}
    for winner in {conditions.leader} & fit or electable:
        assert winner is not None
        leaders = {winner} if winner in fit else fit & _reached(conditions, winner)
        if not leaders or not all(_is_covered(conditions, leader) for leader in leaders):
            return False
    return not electable <= conditions.behind


def _is_fit(conditions: Conditions, voter: Member) -> bool:
    """Return whether a voter's clock gate would be open, and it could record its leases."""
    agreeing = [
        other for other in _reached(conditions, voter) if not _has(conditions, FaultKind.CLOCK, voter, other)
    ]
    return (
        _is_majority(conditions, agreeing)
        and not _has(conditions, FaultKind.TIME_SOURCE, voter)
        and not _has(conditions, FaultKind.DISK, voter)
    )


def _is_covered(conditions: Conditions, leader: Member) -> bool:
    disks = [other for other in _reached(conditions, leader) if not _has(conditions, FaultKind.DISK, other)]
    return not conditions.covers or _is_majority(conditions, disks)


def _reached(conditions: Conditions, voter: Member) -> set[Member]:
    """Return the live voters that a voter has a link with, and itself."""
    return {other for other in conditions.alive if not _has(conditions, FaultKind.LINK, voter, other)}


def _has(conditions: Conditions, kind: FaultKind, *voters: Member) -> bool:
    return fault(kind, *voters) in conditions.faults


def _is_majority(conditions: Conditions, voters: Collection[Member]) -> bool:
    return spare_voters(conditions.configuration, voters) >= 0


def _to_repair(conditions: Conditions) -> frozenset[Fault]:
    """Return faults whose repair lets these voters grant, leaving out each one that they can do with."""
    harmless: frozenset[Fault] = frozenset()
    for each in sorted(conditions.faults):
        if _grants(conditions._replace(faults=harmless | {each})):
            harmless |= {each}
    return conditions.faults - harmless


def _blame(cause: Fault, faults: Collection[Fault]) -> Fault:
    """Of two clocks that disagree, name the one that disagrees with more voters."""
    if cause.kind is not FaultKind.CLOCK:
        return cause
    counts = Counter(voter for each in faults if each.kind is FaultKind.CLOCK for voter in each.voters)
    most = max(counts[voter] for voter in cause.voters)
    return fault(cause.kind, *(voter for voter in cause.voters if counts[voter] == most))
