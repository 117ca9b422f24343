"""Compares the quorum functions with brute force."""

from itertools import combinations

from hypothesis import given
from hypothesis import strategies as st

from ticketing.server.raft.quorum import EVERYTHING, Vote, outcome, reached, reached_by_both
from ticketing.server.raft.types import Configuration, Member

MEMBERS = [Member(number, number) for number in range(1, 8)]
groups = st.lists(st.sampled_from(MEMBERS), min_size=1, max_size=7, unique=True)
values = st.lists(st.integers(0, 9), max_size=7)


def naive_reached(values: list[int]) -> int:
    """Return the greatest value that every member of some majority has reached."""
    majorities = combinations(values, len(values) // 2 + 1)
    return max(min(majority) for majority in majorities) if values else EVERYTHING


def naive_won(group: tuple[Member, ...], yes: list[Member]) -> bool:
    return sum(member in yes for member in group) * 2 > len(group)


@given(values)
def test_a_majority_has_reached_the_greatest_value_that_some_majority_shares(values: list[int]) -> None:
    assert reached(values) == naive_reached(values)


@given(values, values)
def test_joint_quorum_is_the_lower_of_both_majorities(voters: list[int], outgoing: list[int]) -> None:
    expected = min(naive_reached(voters), naive_reached(outgoing))
    assert reached_by_both(voters, outgoing) == expected


@given(groups, st.just([]) | groups, st.dictionaries(st.sampled_from(MEMBERS), st.booleans()))
def test_vote_is_won_by_both_majorities_and_lost_once_that_is_impossible(
    voters: list[Member], outgoing: list[Member], answers: dict[Member, bool]
) -> None:
    configuration = Configuration(tuple(voters), tuple(outgoing))
    yes = [member for member, answer in answers.items() if answer]
    possible = [member for member in MEMBERS if answers.get(member) is not False]
    halves = [half for half in (configuration.voters, configuration.outgoing) if half]
    if all(naive_won(half, yes) for half in halves):
        expected = Vote.WON
    elif all(naive_won(half, possible) for half in halves):
        expected = Vote.PENDING
    else:
        expected = Vote.LOST
    assert outcome(configuration, answers) is expected


@given(groups, groups)
def test_joint_quorum_overlaps_both_simple_quorums(old: list[Member], new: list[Member]) -> None:
    """This overlap is what makes a joint change safe."""
    joint = Configuration(tuple(new), tuple(old))
    for half in (old, new):
        minority = half[: (len(half) - 1) // 2]
        elsewhere = [member for member in MEMBERS if member not in half]
        answers = dict.fromkeys((*minority, *elsewhere), True)
        assert outcome(joint, answers) is not Vote.WON
