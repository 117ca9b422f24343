"""Which configuration is in effect at each index."""

from tests.server.raft.driver import FIVE, THREE, A, B, C, D
from ticketing.server.raft.configurations import Configurations
from ticketing.server.raft.membership import swapping, with_learner
from ticketing.server.raft.types import Member

LEARNING = with_learner(THREE, D)
JOINT = swapping(LEARNING, C, D)


def history() -> Configurations:
    """Return configurations that take effect at indexes 5, 8 and 12."""
    configurations = Configurations(5, THREE)
    configurations.append(8, LEARNING)
    configurations.append(12, JOINT)
    return configurations


def test_configuration_applies_from_its_entry_to_the_next() -> None:
    configurations = history()
    found = [configurations.at(index) for index in (5, 7, 8, 11, 12, 99)]
    assert found == [THREE, THREE, LEARNING, LEARNING, JOINT, JOINT]
    assert (configurations.newest_index, configurations.newest) == (12, JOINT)


def test_truncation_undoes_a_configuration() -> None:
    configurations = history()
    configurations.truncate(13)
    assert configurations.newest == JOINT
    configurations.truncate(9)
    assert (configurations.newest_index, configurations.newest) == (8, LEARNING)


def test_compaction_forgets_what_was_superseded_and_only_that() -> None:
    configurations = history()
    configurations.compact(9)
    assert configurations.at(9) == LEARNING
    assert configurations._history[0] == (8, LEARNING)
    configurations.compact(12)
    assert configurations._history == [(12, JOINT)]
    configurations.compact(40)
    assert configurations.at(40) == JOINT


def test_a_snapshot_replaces_what_lies_before_it() -> None:
    configurations = history()
    configurations.rebase(9, FIVE)
    assert (configurations.at(9), configurations.newest) == (FIVE, JOINT)
    configurations.reset(20, THREE)
    assert (configurations.at(20), configurations.newest_index) == (THREE, 20)


def test_node_id_is_bound_to_an_incarnation_on_commit() -> None:
    configurations = history()
    other = Member(D.node_id, 1)
    assert not configurations.has_other_incarnation(A, 99)
    assert not configurations.has_other_incarnation(Member(77, 1), 99)
    assert configurations.has_other_incarnation(Member(B.node_id, 1), 7)
    assert not configurations.has_other_incarnation(other, 7)
    assert configurations.has_other_incarnation(other, 8)
