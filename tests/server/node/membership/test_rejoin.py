"""The join requests of a non-member."""

import msgspec
import pytest

from tests.server.node.clock.machines import S
from tests.server.node.membership.model import ModelCluster, join_request
from ticketing.common.units import MS
from ticketing.server.node.membership import messages
from ticketing.server.node.membership.messages import (
    JoinAccepted,
    JoinApplied,
    JoinRequest,
    JoinResponse,
    JoinVerdict,
    Removed,
    StopRequest,
    StopResponse,
)
from ticketing.server.node.membership.rejoin import (
    DENIED_AGAIN_NS,
    NEXT_NODE_NS,
    AppliedReport,
    LeaderAt,
    Rejoin,
    SendRequest,
    Stop,
    removed,
    start_refusal,
)
from ticketing.server.node.settings import NodeSettings, NodeSpec, OperatorCommand
from ticketing.server.raft.types import Member

ME = 77
INCARNATIONS = {"node-1": 11, "node-3": 33}
"""The incarnations of the other nodes."""


def node_settings(**changes: object) -> NodeSettings:
    places = tuple(NodeSpec(f"node-{n}", f"h{n}:5225", f"h{n}:6225", f"h{n}:7225") for n in (1, 2, 3))
    return msgspec.structs.replace(
        NodeSettings(
            place="node-2",
            places=places,
            earlier_domain="00" * 8,
            earlier_first_token=2000,
            earlier_formed_token=1000,
        ),
        **changes,
    )


def linked_to(*linked: str, **changes: object) -> Rejoin:
    rejoin = Rejoin(node_settings(**changes), ME, 0)
    for place in linked:
        rejoin.linked(place, INCARNATIONS[place], 0)
    return rejoin


def next_target(rejoin: Rejoin, now: int) -> str | None:
    action = rejoin.step(now)
    return None if action is None else action.place


def accepted(**changes: object) -> JoinAccepted:
    return msgspec.structs.replace(JoinAccepted(ME, "node-2", 4, "ab" * 8, 2000, 500 * MS), **changes)


class TestRequests:
    def test_request_has_identity_and_addresses(self) -> None:
        action = linked_to("node-1").step(0)
        assert isinstance(action, SendRequest)
        assert action.message == JoinRequest(
            "node-2", ME, "h2:5225", "h2:6225", "h2:7225", why="started again"
        )
        assert not action.message.operator

    def test_request_carries_the_operator_command(self) -> None:
        rejoin = Rejoin(
            node_settings(operator_command=OperatorCommand(command_id="cmd-1", who="kim", why="disk")), ME, 0
        )
        rejoin.linked("node-1", INCARNATIONS["node-1"], 0)
        action = rejoin.step(0)
        assert isinstance(action, SendRequest)
        assert action.message.operator
        assert (action.message.command_id, action.message.who, action.message.why) == ("cmd-1", "kim", "disk")

    def test_nodes_are_tried_in_rotation(self) -> None:
        rejoin = linked_to("node-1", "node-3")
        assert next_target(rejoin, 0) == "node-1"
        rejoin.receive("node-1", JoinResponse(ME, JoinVerdict.NOT_LEADING, "this node knows no leader"), 0)
        assert next_target(rejoin, NEXT_NODE_NS - 1) is None
        assert next_target(rejoin, NEXT_NODE_NS) == "node-3"

    def test_silent_node_is_skipped_after_a_second(self) -> None:
        rejoin = linked_to("node-1", "node-3")
        assert next_target(rejoin, 0) == "node-1"
        assert next_target(rejoin, 1 * S - 1) is None
        assert next_target(rejoin, 1 * S) == "node-3"
        assert next_target(rejoin, 2 * S) == "node-1"

    def test_only_linked_nodes_are_asked(self) -> None:
        rejoin = linked_to("node-3")
        assert [next_target(rejoin, n * S) for n in range(3)] == ["node-3", "node-3", "node-3"]
        assert next_target(linked_to(), 0) is None

    def test_hinted_leader_is_asked_every_second(self) -> None:
        rejoin = linked_to("node-1", "node-3")
        next_target(rejoin, 0)
        rejoin.receive("node-1", JoinResponse(ME, JoinVerdict.NOT_LEADING, "node-3 leads", "node-3"), 0)
        now = NEXT_NODE_NS
        for _ in range(4):
            assert next_target(rejoin, now) == "node-3"
            rejoin.receive(
                "node-3", JoinResponse(ME, JoinVerdict.WAITING, "its present voter is not gone"), now
            )
            assert next_target(rejoin, now + 1 * S - 1) is None
            now += 1 * S

    def test_silent_leader_is_abandoned(self) -> None:
        rejoin = linked_to("node-1", "node-3")
        next_target(rejoin, 0)
        rejoin.receive("node-1", JoinResponse(ME, JoinVerdict.WAITING, "this node joins next"), 0)
        assert next_target(rejoin, 1 * S) == "node-1"
        assert next_target(rejoin, 2 * S) == "node-3"

    def test_unlinked_leader_is_abandoned_at_once(self) -> None:
        rejoin = linked_to("node-1", "node-3")
        next_target(rejoin, 0)
        rejoin.receive("node-1", JoinResponse(ME, JoinVerdict.WAITING, "this node joins next"), 0)
        rejoin.unlinked("node-1", INCARNATIONS["node-1"], 10 * MS)
        assert next_target(rejoin, 10 * MS + NEXT_NODE_NS) == "node-3"

    def test_denial_slows_the_retries(self) -> None:
        rejoin = linked_to("node-1", "node-3")
        next_target(rejoin, 0)
        assert (
            rejoin.receive("node-1", JoinResponse(ME, JoinVerdict.DENIED, "no place of this cluster"), 0)
            is None
        )
        assert next_target(rejoin, DENIED_AGAIN_NS - 1) is None
        assert next_target(rejoin, DENIED_AGAIN_NS) == "node-1"

    def test_status_shows_each_address_and_last_response(self) -> None:
        rejoin = linked_to("node-1")
        rejoin.link_refused("node-3", "refuses: removed", 0)
        next_target(rejoin, 0)
        rejoin.receive(
            "node-1", JoinResponse(ME, JoinVerdict.WAITING, "its present voter is not gone"), 1 * S
        )
        first, second = rejoin.views()
        assert (first.place, first.address, first.linked) == ("node-1", "h1:6225", True)
        assert first.said == "waiting: its present voter is not gone"
        assert (second.place, second.linked, second.said) == ("node-3", False, "refuses: removed")


class TestMovedLeader:
    """A follower gives the leader's new address, which must be dialed first."""

    MOVED = JoinResponse(ME, JoinVerdict.NOT_LEADING, "node-3 leads", "node-3", "new:6225")

    def test_hinted_address_is_dialed_and_then_asked(self) -> None:
        rejoin = linked_to("node-1")
        next_target(rejoin, 0)
        assert rejoin.receive("node-1", self.MOVED, 0) == LeaderAt("node-3", "new:6225")
        assert next_target(rejoin, NEXT_NODE_NS) == "node-1", "linked nodes are asked in the meantime"
        assert rejoin.receive("node-1", self.MOVED, NEXT_NODE_NS) is None, "it is dialled already"
        rejoin.linked("node-3", 34, 250 * MS)
        assert next_target(rejoin, 250 * MS) == "node-3"
        assert rejoin.views()[1].address == "new:6225"

    def test_old_process_at_the_old_address_does_not_interfere(self) -> None:
        rejoin = linked_to("node-1", "node-3")
        next_target(rejoin, 0)
        assert rejoin.receive("node-1", self.MOVED, 0) == LeaderAt("node-3", "new:6225")
        rejoin.linked("node-3", 34, 10 * MS)
        rejoin.unlinked("node-3", INCARNATIONS["node-3"], 20 * MS)
        rejoin.link_refused("node-3", "refuses: removed", 30 * MS)
        assert next_target(rejoin, 30 * MS) == "node-3", "the new process is still linked"

    @pytest.mark.parametrize(
        "answer",
        [
            JoinResponse(
                ME, JoinVerdict.NOT_LEADING, "node-3 leads", "node-3", "h3:6225"
            ),  # the configured address
            JoinResponse(ME, JoinVerdict.NOT_LEADING, "node-3 leads", "node-3"),  # link format 1
            JoinResponse(ME, JoinVerdict.NOT_LEADING, "node-2 leads", "node-2", "new:6225"),  # this node
            JoinResponse(ME, JoinVerdict.NOT_LEADING, "node-9 leads", "node-9", "new:6225"),  # unknown node
            JoinResponse(ME, JoinVerdict.WAITING, "this node joins next", "node-3", "new:6225"),
        ],
    )
    def test_useless_hint_is_not_dialed(self, answer: JoinResponse) -> None:
        rejoin = linked_to("node-1")
        next_target(rejoin, 0)
        assert rejoin.receive("node-1", answer, 0) is None
        assert [view.address for view in rejoin.views()] == ["h1:6225", "h3:6225"]


class TestAccepted:
    def test_acceptance_is_returned(self) -> None:
        message = accepted()
        assert linked_to("node-1").receive("node-1", message, 0) == message

    @pytest.mark.parametrize("changes", [{"incarnation": 78}, {"place": "node-3"}])
    def test_acceptance_for_another_process_is_ignored(self, changes: dict[str, object]) -> None:
        assert linked_to("node-1").receive("node-1", accepted(**changes), 0) is None

    @pytest.mark.parametrize(("first_token", "joins"), [(999, False), (1000, True)])
    def test_superseded_domain_is_not_joined(self, first_token: int, joins: bool) -> None:
        rejoin = linked_to("node-1")
        result = rejoin.receive("node-1", accepted(first_token=first_token), 0)
        assert (result is not None) is joins
        assert ("older" in rejoin.views()[0].said) is not joins

    def test_response_to_an_earlier_process_is_ignored(self) -> None:
        rejoin = linked_to("node-1")
        rejoin.receive("node-1", JoinResponse(78, JoinVerdict.UNDONE, "undone"), 0)
        assert rejoin.views()[0].said == ""

    def test_undone_command_stops_the_process_for_good(self) -> None:
        result = linked_to("node-1").receive(
            "node-1", JoinResponse(ME, JoinVerdict.UNDONE, "undone by an operator"), 0
        )
        assert result == Stop(12, "undone by an operator")


class TestStartRefusal:
    def test_no_rejoin_error_names_the_commands(self) -> None:
        text = start_refusal(node_settings(rejoin=False))
        assert text is not None
        assert "ticketing node start" in text
        assert "ticketing node replace --node node-2" in text

    def test_no_rejoin_allows_a_first_start(self) -> None:
        assert start_refusal(node_settings(rejoin=False, earlier_domain="")) is None
        assert start_refusal(node_settings()) is None


class TestRemoved:
    def test_replaced_voter_exits_with_12(self) -> None:
        stop = removed("node-1 says so", voted=True)
        assert stop.status == 12
        assert "node-1 says so" in stop.reason

    def test_abandoned_learner_exits_with_1(self) -> None:
        assert removed("not heard from", voted=False).status == 1


class TestAppliedReport:
    def test_newest_voter_reports_at_once_and_every_second(self) -> None:
        places = ModelCluster()
        places.members.newest_swap = 3
        me, leader = Member(3, 3000), Member(1, 1000)
        report = AppliedReport()
        assert report.due(0, me, leader, places.members, 40, 540) == JoinApplied(3, 540)
        assert report.due(1 * S - 1, me, leader, places.members, 40, 540) is None
        assert report.due(1 * S, me, leader, places.members, 40, 540) == JoinApplied(3, 540)
        assert report.due(1 * S, me, leader, places.members, 41, 541) == JoinApplied(3, 541)
        assert report.due(1 * S, me, Member(2, 2000), places.members, 41, 541) == JoinApplied(3, 541)

    @pytest.mark.parametrize(
        ("newest", "leader"), [(0, Member(1, 1000)), (2, Member(1, 1000)), (3, None), (3, Member(3, 3000))]
    )
    def test_only_the_newest_voter_reports_and_only_to_a_leader(
        self, newest: int, leader: Member | None
    ) -> None:
        places = ModelCluster()
        places.members.newest_swap = newest
        assert AppliedReport().due(0, Member(3, 3000), leader, places.members, 40, 540) is None


class TestMessages:
    @pytest.mark.parametrize(
        "message",
        [
            join_request(2, 77, "cmd-1"),
            JoinResponse(77, JoinVerdict.WAITING, "why", "node-1", "h1:6225"),
            JoinAccepted(77, "node-2", 4, "ab" * 8, 1 << 61, 500 * MS),
            JoinApplied(4, 100),
            Removed(2, 2000, "replaced by 4"),
        ],
    )
    def test_membership_round_trip(self, message: messages.MembershipMessage) -> None:
        assert messages.decode_membership(messages.encode(message)) == message

    @pytest.mark.parametrize("message", [StopRequest(2, 2000, 7), StopResponse(2, 2000, 7, "not now")])
    def test_stop_round_trip(self, message: messages.StopMessage) -> None:
        assert messages.decode_stop(messages.encode(message)) == message

    @pytest.mark.parametrize(
        "payload",
        [
            b"",
            b"\x93\x09\x01\x02",
            msgspec.msgpack.encode([1, "x" * 65, 1, "a", "b", "c"]),
            msgspec.msgpack.encode([1, "node-2", -1, "a", "b", "c"]),
            msgspec.msgpack.encode([1, "node-2", 1, "a" * 129, "b", "c"]),
            msgspec.msgpack.encode([2, 1, "perhaps", "text", ""]),
            msgspec.msgpack.encode([2, 1, "waiting", "t" * 513, ""]),
            msgspec.msgpack.encode([2, 1, "waiting", "text", "node-1", "a" * 129]),
            msgspec.msgpack.encode([3, 1, "node-2", 4, "xyz", 1, 1]),
        ],
    )
    def test_out_of_range_field_is_a_decode_error(self, payload: bytes) -> None:
        with pytest.raises(msgspec.DecodeError):
            messages.decode_membership(payload)
