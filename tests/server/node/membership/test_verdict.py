"""The prediction itself. `management/test_redundancy.py` and `tests/sim/verdict.py` test it on whole nodes."""

import pytest

from ticketing.server.node.membership.verdict import Conditions, FaultKind, fault, halting_causes, predict
from ticketing.server.raft.types import Configuration, Member

MEMBERS = {name: Member(number, number * 1000) for number, name in enumerate("abcde", 1)}


def members(names):
    return tuple(MEMBERS[name] for name in names)


def faults(text):
    """Parse `link:ab disk:c`."""
    parts = (each.split(":") for each in text.split())
    return tuple(fault(FaultKind(kind), *members(names)) for kind, names in parts)


def conditions(voters, wrong="", *, down="", outgoing="", covers=False):
    """`a` leads."""
    alive = frozenset(members({*voters, *outgoing} - set(down)))
    configuration = Configuration(members(voters), members(outgoing))
    return Conditions(configuration, alive, frozenset(faults(wrong)), MEMBERS["a"], covers)


@pytest.mark.parametrize(
    ("voters", "down", "expected"),
    [
        ("a", "", 0),
        ("abc", "", 1),
        ("abc", "c", 0),
        ("abc", "bc", -1),
        ("abcde", "", 2),
        ("abcde", "abcde", -3),
    ],
)
def test_without_faults_the_live_voters_decide(voters, down, expected):
    assert predict(conditions(voters, down=down)) == (expected, expected, (), ())


@pytest.mark.parametrize(("behind", "redundancy", "without"), [("d", 1, "ae"), ("b", 2, "")])
def test_only_survivor_that_reaches_both_others_must_not_be_behind(behind, redundancy, without):
    verdict = predict(conditions("abcde", "link:bc")._replace(behind=frozenset(members(behind))))
    assert (verdict.redundancy, verdict.without) == (redundancy, members(without))
    assert verdict.causes == faults("link:bc" if without else "")


def test_joint_configuration_takes_the_weaker_half():
    assert predict(conditions("adc", down="b")).redundancy == 1
    assert predict(conditions("adc", outgoing="abc", down="b")).redundancy == 0
    assert predict(conditions("adc", "link:bc", outgoing="abc")).redundancy == 1  # d reaches both b and c.
    assert predict(conditions("adc", "link:bc link:bd", outgoing="abc")).redundancy == 0


@pytest.mark.parametrize(
    ("voters", "wrong", "covers", "redundancy", "without", "causes"),
    [
        ("abc", "link:bc", False, 0, "a", "link:bc"),
        ("abc", "clock:ac clock:bc", False, 0, "a", "clock:c"),
        ("abc", "clock:bc", False, 0, "a", "clock:bc"),  # Each is just close enough to a.
        ("abc", "clock:ab clock:ac clock:bc", False, -1, "", "clock:bc"),
        ("abc", "time_source:b", False, 1, "", ""),
        ("abc", "time_source:b disk:c", False, 0, "a", "time_source:b"),
        ("abc", "disk:b", False, 1, "", ""),
        ("abc", "disk:b", True, 0, "a", "disk:b"),
        ("abc", "disk:b link:bc", False, 0, "a", "link:bc"),  # The disk is not what to repair first.
        ("abcde", "link:bc", False, 2, "", ""),
        ("abcde", "link:bc disk:d", False, 1, "ae", "link:bc"),
        ("abcde", "link:bc link:bd", False, 1, "ae", "link:bd"),
        ("abcde", "clock:ae clock:be clock:ce clock:de", False, 1, "ab", "clock:e"),
        ("abcde", "disk:d disk:e", True, 0, "a", "disk:e"),
        ("abcde", "link:bc disk:d", True, 0, "a", "link:bc"),  # e could lead, but b may win and then stays.
    ],
)
def test_faults_lower_the_redundancy_and_are_named(voters, wrong, covers, redundancy, without, causes):
    verdict = predict(conditions(voters, wrong, covers=covers))
    assert verdict == (redundancy, len(voters) // 2, members(without), faults(causes))


def test_fault_of_a_lost_voter_does_not_matter():
    assert predict(conditions("abcde", "link:ae link:be disk:e", down="e")) == (1, 1, (), ())


@pytest.mark.parametrize(
    ("wrong", "covers", "refused"),
    [
        ("", False, ""),
        ("link:bc", False, "a"),
        ("clock:ac clock:bc", False, "ab"),
        ("disk:c", False, ""),
        ("disk:c", True, "ab"),
        ("clock:ac clock:bc disk:b", False, "ab"),  # b is faulty, but the cluster grants only with it.
        (
            "disk:b disk:c",
            True,
            "a",
        ),  # Nothing is certain to be granted now, so a faulty node may go for repair.
        ("clock:ab clock:ac clock:bc", False, ""),
    ],
)
def test_stop_is_halting_only_if_the_others_cannot_grant(wrong, covers, refused):
    state = conditions("abc", wrong, covers=covers)
    assert "".join(name for name in "abc" if halting_causes(state, MEMBERS[name])) == refused


def test_missing_majority_is_not_a_fault_to_repair():
    assert halting_causes(conditions("abc", "clock:ab", down="c"), MEMBERS["a"]) == ()
