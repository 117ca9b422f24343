"""An independent majority count, so that a bug in `ticketing.server.raft.quorum` cannot hide from the checks."""

from collections.abc import Callable

from ticketing.server.raft.types import Configuration, Member


def majority(counts: Callable[[Member], bool], *configurations: Configuration) -> bool:
    """Whether over half of the voters count in each configuration, in both halves of a joint one (thesis 4.3)."""
    return all(
        sum(map(counts, voters)) * 2 > len(voters)
        for configuration in configurations
        for voters in (configuration.voters, configuration.outgoing)
        if voters
    )
