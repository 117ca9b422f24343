"""Builds and validates configuration changes (thesis, chapter 4)."""

from ticketing.server.raft.types import Configuration, InvalidMessageError, Member


class ChangeRefused(Exception):  # noqa: N818
    """A configuration change was not proposed.

    `reason` is not_leader, transferring, own_term_uncommitted, change_open or invalid. `detail` is free text.
    """

    def __init__(self, reason: str, detail: str = "") -> None:
        super().__init__(f"{reason}: {detail}" if detail else reason)
        self.reason = reason
        self.detail = detail


def with_learner(configuration: Configuration, learner: Member) -> Configuration:
    """Return the configuration with a learner added."""
    assert not configuration.joint, configuration
    return Configuration(configuration.voters, learners=(*configuration.learners, learner))


def without_learner(configuration: Configuration, learner: Member) -> Configuration:
    """Return the configuration with a learner removed."""
    assert not configuration.joint, configuration
    return Configuration(
        configuration.voters, learners=tuple(m for m in configuration.learners if m != learner)
    )


def swapping(configuration: Configuration, old: Member, new: Member) -> Configuration:
    """Return the joint configuration in which the learner `new` replaces the voter `old`."""
    return moving_to(
        configuration, tuple(new if member == old else member for member in configuration.voters)
    )


def moving_to(configuration: Configuration, voters: tuple[Member, ...]) -> Configuration:
    """Return the joint configuration that leads to these voters, which are voters or learners now."""
    assert not configuration.joint, configuration
    return Configuration(
        voters=voters,
        outgoing=configuration.voters,
        learners=tuple(member for member in configuration.learners if member not in voters),
    )


def leaving_joint(configuration: Configuration) -> Configuration:
    """Return the final configuration of a joint change."""
    assert configuration.joint, configuration
    return Configuration(configuration.voters, learners=configuration.learners)


def check_configuration(configuration: Configuration) -> None:
    """Raise `InvalidMessageError` for a received configuration that no correct leader proposes."""
    members = configuration.members()
    if not configuration.voters:
        raise InvalidMessageError("a configuration without voters")
    if len({member.node_id for member in members}) != len(members):
        raise InvalidMessageError("a configuration in which two members share a NodeId")


def problem(current: Configuration, wanted: Configuration) -> str | None:
    """Return why `wanted` cannot follow the committed configuration `current`, or None if it can."""
    if not wanted.voters:
        return "a configuration needs voters"
    for group in (wanted.voters, wanted.outgoing, wanted.learners):
        if len(set(group)) != len(group):
            return "a member appears twice in one group"
    if any(wanted.is_voter(learner) for learner in wanted.learners):
        return "a learner cannot be a voter as well"
    members = wanted.members()
    if len({member.node_id for member in members}) != len(members):
        return "two members share a NodeId"
    if wanted.outgoing and wanted.outgoing != current.voters:
        return "a joint configuration must start from the current voters"
    if not wanted.outgoing and set(wanted.voters) != set(current.voters):
        return "changing voters needs a joint configuration"
    return None
