"""The replicated member records."""

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from ticketing.server.node.state.initial import InitialMember
from ticketing.server.node.state.members import COMMANDS_MAX, MemberRecord, Members, MembersChange
from ticketing.server.raft.membership import leaving_joint, swapping, with_learner, without_learner
from ticketing.server.raft.types import Configuration, ConfigurationChange, Member


def record(place: int, node_id: int, command_id: str = "") -> MemberRecord:
    name = f"node-{place}"
    return MemberRecord(
        name, node_id, node_id * 1000, f"{name}:5225", f"{name}:6225", f"{name}:7225", command_id
    )


def initial() -> tuple[Members, Configuration]:
    members = Members([record(1, 1), record(2, 2), record(3, 3)])
    return members, Configuration(tuple(r.member for r in members.records))


def adding(configuration: Configuration, new: MemberRecord) -> ConfigurationChange:
    change = MembersChange("add", new.place, new.node_id, (new,))
    return ConfigurationChange(with_learner(configuration, new.member), change.encode())


def swap(configuration: Configuration, old: MemberRecord, new: MemberRecord) -> ConfigurationChange:
    change = MembersChange("swap", new.place, new.node_id, command_id=new.command_id)
    return ConfigurationChange(swapping(configuration, old.member, new.member), change.encode())


def test_initial_voters_have_records() -> None:
    voters = [InitialMember(f"node-{n}", n, n * 1000, f"c{n}:1", f"p{n}:2", f"a{n}:3") for n in (2, 1, 3)]
    members = Members(voters)
    assert [r.node_id for r in members.records] == [1, 2, 3]
    assert members.by_node_id(2) == MemberRecord("node-2", 2, 2000, "c2:1", "p2:2", "a2:3")
    assert members.highest == 3


def test_record_lasts_from_learner_to_final_configuration() -> None:
    members, configuration = initial()
    new, old = record(2, 4), record(2, 2)
    added = adding(configuration, new)
    assert members.apply(added) == []
    assert members.by_node_id(4) == new
    joint = swap(added.configuration, old, new)
    assert members.apply(joint) == []
    # The old voter still counts in the joint configuration.
    assert not members.removed(2)
    assert members.newest_swap == 4
    assert members.apply(ConfigurationChange(leaving_joint(joint.configuration))) == [old]
    assert members.removed(2)
    assert [r.node_id for r in members.records] == [1, 3, 4]


def test_removed_learner_id_is_not_reused() -> None:
    members, configuration = initial()
    added = adding(configuration, record(2, 4))
    members.apply(added)
    without = without_learner(added.configuration, Member(4, 4000))
    members.apply(ConfigurationChange(without, MembersChange("give_up", "node-2", 4).encode()))
    assert members.removed(4)
    assert members.next_node_id(without) == 5


def test_next_id_exceeds_uncommitted_ids() -> None:
    members, configuration = initial()
    assert members.next_node_id(with_learner(configuration, Member(9, 1))) == 10


@pytest.mark.parametrize(
    ("node_id", "removed"), [(0, False), (1, False), (3, False), (4, False), (100, False)]
)
def test_unused_id_is_not_removed(node_id: int, removed: bool) -> None:
    members, _ = initial()
    assert members.removed(node_id) is removed


def test_reused_id_is_an_error() -> None:
    members, configuration = initial()
    with pytest.raises(AssertionError, match="used again"):
        members.apply(adding(configuration, record(2, 3)))


def test_lookup_by_id_incarnation_and_name() -> None:
    members, configuration = initial()
    added = adding(configuration, record(2, 4))
    members.apply(added)
    joint = swap(added.configuration, record(2, 2), record(2, 4))
    assert members.find(Member(2, 2000)) == record(2, 2)
    assert members.find(Member(2, 7)) is None
    assert members.by_incarnation(4000) == record(2, 4)
    assert members.by_incarnation(5) is None
    assert members.voter_of("node-2", added.configuration) == record(2, 2)
    assert members.voter_of("node-2", joint.configuration) == record(2, 4)
    assert members.voter_of("node-9", configuration) is None


def test_undone_commands_are_bounded() -> None:
    members, configuration = initial()
    for number in range(COMMANDS_MAX + 3):
        change = MembersChange("undo", "node-2", 4, command_id=f"c{number}")
        members.apply(ConfigurationChange(configuration, change.encode()))
    assert len(members.undone) == COMMANDS_MAX
    assert members.undone[-1] == f"c{COMMANDS_MAX + 2}"


def test_command_is_used_up_by_the_swap() -> None:
    members, configuration = initial()
    added = adding(configuration, record(2, 4, "by-hand"))
    members.apply(added)
    assert "by-hand" not in members.used
    members.apply(swap(added.configuration, record(2, 2), record(2, 4, "by-hand")))
    assert members.used == ("by-hand",)


def test_unreadable_context_is_refused() -> None:
    members, configuration = initial()
    with pytest.raises(msgspec.DecodeError):
        members.apply(ConfigurationChange(configuration, b"\x91\x01"))


@given(st.lists(st.sampled_from([1, 2, 3]), max_size=8), st.booleans())
def test_snapshot_round_trip(places: list[int], undone: bool) -> None:
    members, configuration = initial()
    for place in places:
        old = members.voter_of(f"node-{place}", configuration)
        assert old is not None
        new = record(place, members.next_node_id(configuration), f"by-hand-{place}")
        for change in (added := adding(configuration, new), joint := swap(added.configuration, old, new)):
            members.apply(change)
        configuration = leaving_joint(joint.configuration)
        members.apply(ConfigurationChange(configuration))
        assert sorted(r.place for r in members.records) == ["node-1", "node-2", "node-3"]
        assert members.removed(old.node_id)
    if undone:
        members.apply(
            ConfigurationChange(configuration, MembersChange("undo", "x", 9, command_id="c").encode())
        )
    image = members.encode()
    restored = Members.decode(image)
    assert restored.encode() == image
    assert restored.records == members.records
    assert (restored.highest, restored.newest_swap) == (members.highest, members.newest_swap)
    assert (restored.used, restored.undone) == (members.used, members.undone)
    assert restored.removed(2) == members.removed(2)


def test_encoding_is_independent_of_order() -> None:
    forwards = Members([record(1, 1), record(2, 2)])
    backwards = Members([record(2, 2), record(1, 1)])
    assert forwards.encode() == backwards.encode()
