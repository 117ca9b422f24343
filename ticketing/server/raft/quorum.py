"""Majority arithmetic for simple and joint configurations (thesis 4.3)."""

from collections.abc import Mapping, Sequence
from enum import Enum
from typing import Final

from ticketing.server.raft.types import Configuration, Member

EVERYTHING: Final = (1 << 62) - 1
"""Greater than any index, round or time. An empty voter set imposes no limit.

It is the greatest integer that compiled code keeps in a machine word.
"""


class Vote(Enum):
    """The state of an election."""

    PENDING = "pending"
    WON = "won"
    LOST = "lost"


def majority(voters: int) -> int:
    """Return the size of the smallest majority of that many voters."""
    return voters // 2 + 1


def reached(values: Sequence[int]) -> int:
    """Return the greatest value that a majority has reached, or EVERYTHING if there are no values."""
    if not values:
        return EVERYTHING
    return sorted(values)[(len(values) - 1) >> 1]


def reached_by_both(voters: Sequence[int], outgoing: Sequence[int]) -> int:
    """Return the greatest value reached by a majority in both halves of a joint configuration."""
    index = reached(voters)
    if outgoing:
        return min(index, reached(outgoing))
    return index


def outcome(configuration: Configuration, votes: Mapping[Member, bool]) -> Vote:
    """Tally an election, ignoring votes from members that are not voters in `configuration`."""
    first = _outcome_of(configuration.voters, votes)
    if not configuration.outgoing:
        return first
    second = _outcome_of(configuration.outgoing, votes)
    if first is second:
        return first
    return Vote.LOST if Vote.LOST in (first, second) else Vote.PENDING


def _outcome_of(voters: Sequence[Member], votes: Mapping[Member, bool]) -> Vote:
    needed = majority(len(voters))
    granted = sum(1 for voter in voters if votes.get(voter) is True)
    refused = sum(1 for voter in voters if votes.get(voter) is False)
    if granted >= needed:
        return Vote.WON
    if len(voters) - refused < needed:
        return Vote.LOST
    return Vote.PENDING
