"""Stop approval: the leader's decisions and those of the stopping process."""

import pytest

from tests.server.node.clock.machines import S
from tests.server.node.membership.model import TICK, ModelCluster, join_request
from ticketing.common.units import MS
from ticketing.server.node.membership.actions import Done, ProposeChange, SendAccepted
from ticketing.server.node.membership.messages import IfHalting, StopRequest, StopResponse
from ticketing.server.node.membership.stop_approval import (
    STAYED_NS,
    RequestApproval,
    StopApprovals,
    StopAttempt,
    StopNow,
    TransferLeadership,
)
from ticketing.server.raft.types import Configuration, Member

TERM = 7


def member(number: int) -> Member:
    return Member(number, number * 1000)


class ApprovingCluster:
    """A model cluster whose leader approves stops."""

    def __init__(self, count: int) -> None:
        self.model = ModelCluster(count)
        self.approvals = StopApprovals()
        self.model.run(1)

    def request(self, number: int, term: int = TERM) -> str:
        model = self.model
        model.leaving = self.approvals.approved(model.configuration.voters)
        view = model.view()
        busy = model.replacement.busy(view, model.now)
        response = self.approvals.decide(
            StopRequest(number, number * 1000, term), view, busy, TERM, model.now
        )
        assert (response.node_id, response.incarnation, response.term) == (number, number * 1000, TERM)
        model.leaving = self.approvals.approved(model.configuration.voters)
        return response.refusal

    def stop(self, number: int) -> None:
        self.model.processes[member(number)].alive = False


class TestApprovals:
    def test_only_one_of_three_may_stop(self) -> None:
        cluster = ApprovingCluster(3)
        assert cluster.request(2) == ""
        refusal = cluster.request(3)
        assert "1 of 3 voters " in refusal
        assert "node-2" in refusal

    def test_only_two_of_five_may_stop(self) -> None:
        cluster = ApprovingCluster(5)
        assert cluster.request(2) == ""
        assert cluster.request(3) == ""
        assert "2 of 5 voters" in cluster.request(4)

    def test_unused_approval_expires(self) -> None:
        cluster = ApprovingCluster(3)
        assert cluster.request(2) == ""
        approved_ns = cluster.model.now
        cluster.approvals.responded(member(2), approved_ns + STAYED_NS)
        assert "2 are needed" in cluster.request(3)
        cluster.approvals.responded(member(2), approved_ns + STAYED_NS + 1)
        assert cluster.request(3) == ""

    def test_approved_voter_counts_as_lost_while_it_still_responds(self) -> None:
        cluster = ApprovingCluster(3)
        assert cluster.request(2) == ""
        cluster.model.run(5)
        assert cluster.model.processes[member(2)].alive
        assert cluster.request(3) != ""

    def test_repeated_request_is_judged_again(self) -> None:
        """The first response was lost, and another voter has failed since."""
        cluster = ApprovingCluster(3)
        assert cluster.request(2) == ""
        cluster.model.run(1)
        assert cluster.request(2) == ""
        cluster.stop(3)
        assert "1 of 3 voters" in cluster.request(2)

    def test_next_voter_may_stop_after_the_first_has_rejoined(self) -> None:
        cluster = ApprovingCluster(3)
        assert cluster.request(2) == ""
        cluster.stop(2)
        cluster.model.joining.append(join_request(2, 77))
        while not isinstance(cluster.model.tick(), Done):
            assert cluster.request(3) != "", cluster.model.actions
        assert cluster.request(3) == ""

    @pytest.mark.parametrize("count", [3, 5])
    def test_no_stop_during_a_replacement(self, count: int) -> None:
        cluster = ApprovingCluster(count)
        cluster.stop(2)
        cluster.model.joining.append(join_request(2, 77))
        cluster.model.until(ProposeChange, "add")
        assert "one change at a time" in cluster.request(3)
        cluster.model.until(SendAccepted)
        assert "node-2 is being replaced" in cluster.request(3)
        cluster.model.until(ProposeChange, "swap")
        assert "being swapped" in cluster.request(3)

    def test_no_stop_while_another_voter_is_silent(self) -> None:
        cluster = ApprovingCluster(3)
        cluster.stop(3)
        assert "node-3" in cluster.request(2)

    def test_linked_voter_is_not_alive_after_a_silent_second(self) -> None:
        cluster = ApprovingCluster(3)
        cluster.model.processes[member(3)].answered_ns = cluster.model.now - 1 * S
        assert "node-3" in cluster.request(2)
        cluster.model.processes[member(3)].answered_ns = cluster.model.now - 1 * S + 1
        assert cluster.request(2) == ""

    def test_unlinked_voter_is_not_alive(self) -> None:
        cluster = ApprovingCluster(3)
        cluster.model.processes[member(3)].linked = False
        assert "node-3" in cluster.request(2)

    @pytest.mark.parametrize(("ms", "approved"), [(950, False), (1000, True)])
    def test_new_leader_approves_nothing_in_its_first_second(self, ms: int, approved: bool) -> None:
        cluster = ApprovingCluster(3)
        cluster.model.make_leader(member(3))
        cluster.approvals = StopApprovals()
        cluster.model.run(ms / 1000)
        assert (cluster.request(2) == "") is approved

    def test_unconfirmed_leader_approves_nothing(self) -> None:
        cluster = ApprovingCluster(3)
        cluster.model.ready = False
        assert "just elected" in cluster.request(2)

    def test_leader_must_transfer_leadership_first(self) -> None:
        assert "transfer" in ApprovingCluster(3).request(1)

    def test_non_voter_needs_no_approval(self) -> None:
        cluster = ApprovingCluster(3)
        assert cluster.request(9) == ""
        assert cluster.request(2) == ""

    def test_request_from_another_term_is_refused_and_not_counted(self) -> None:
        cluster = ApprovingCluster(3)
        assert "term" in cluster.request(2, term=TERM - 1)
        assert cluster.request(3) == ""

    def test_checking_a_stop_does_not_approve_it(self) -> None:
        cluster = ApprovingCluster(3)
        view = cluster.model.view()
        assert cluster.approvals.refusal(member(2), view, None, cluster.model.now) is None
        assert cluster.request(3) == ""

    def test_a_joint_configuration_counts_both_halves(self) -> None:
        cluster = ApprovingCluster(3)
        view = cluster.model.view()
        joint = Configuration((member(1), member(2), member(3)), (member(1), member(2), member(9)))
        view = view._replace(configuration=joint)
        refusal = cluster.approvals.refusal(member(2), view, None, cluster.model.now)
        assert refusal is not None
        assert "9:" in refusal


def step(attempt: StopAttempt, now: int, **changes: object) -> object:
    view: dict[str, object] = {
        "me": member(2),
        "voter": True,
        "leading": False,
        "leader": member(1),
        "term": TERM,
    }
    view.update(changes)
    return attempt.step(now, **view)  # type: ignore[arg-type]


def respond(attempt: StopAttempt, refusal: str = "", /, **changes: object) -> None:
    attempt.receive(
        StopResponse(2, changes.pop("incarnation", 2000), changes.pop("answer_term", TERM), refusal),  # type: ignore[arg-type]
        changes.pop("sender", member(1)),  # type: ignore[arg-type]
        me=member(2),
        leader=changes.pop("leader", member(1)),  # type: ignore[arg-type]
        term=TERM,
    )


class TestAttempt:
    def test_process_stops_after_approval(self) -> None:
        attempt = StopAttempt(0, 25 * S)
        assert step(attempt, 0) == RequestApproval(member(1), StopRequest(2, 2000, TERM, IfHalting.DELAY))
        respond(attempt)
        stop = step(attempt, TICK)
        assert isinstance(stop, StopNow)
        assert not stop.warning

    def test_request_repeats_and_goes_to_a_new_leader_at_once(self) -> None:
        attempt = StopAttempt(0, 25 * S)
        step(attempt, 0)
        assert step(attempt, 499 * MS) is None
        assert isinstance(step(attempt, 500 * MS), RequestApproval)
        assert isinstance(step(attempt, 550 * MS, leader=member(3)), RequestApproval)

    def test_refused_stop_proceeds_with_a_warning_at_the_timeout(self) -> None:
        attempt = StopAttempt(0, 25 * S)
        step(attempt, 0)
        respond(attempt, "1 of 3 voters would remain")
        assert attempt.waiting_for == "1 of 3 voters would remain"
        assert not isinstance(step(attempt, 25 * S - 1), StopNow)
        stop = step(attempt, 25 * S)
        assert isinstance(stop, StopNow)
        assert stop.warning
        assert "1 of 3 voters" in stop.reason

    def test_process_without_a_leader_waits_for_the_timeout(self) -> None:
        attempt = StopAttempt(0, 25 * S)
        assert step(attempt, 0, leader=None) is None
        stop = step(attempt, 25 * S, leader=None)
        assert isinstance(stop, StopNow)
        assert "no leader" in stop.reason

    def test_leader_retries_the_transfer_every_second(self) -> None:
        attempt = StopAttempt(0, 25 * S)
        assert step(attempt, 0, leading=True, leader=member(2)) == TransferLeadership()
        assert step(attempt, 999 * MS, leading=True, leader=member(2)) is None
        assert step(attempt, 1000 * MS, leading=True, leader=member(2)) == TransferLeadership()
        assert isinstance(step(attempt, 1050 * MS, leader=member(3)), RequestApproval)

    @pytest.mark.parametrize("optional", [False, True])
    def test_only_a_mandatory_stop_still_asks_just_before_its_timeout(self, optional) -> None:
        action = step(StopAttempt(0, 25 * S, optional=optional), 25 * S - MS)
        assert isinstance(action, type(None) if optional else RequestApproval)

    def test_non_voter_stops_at_once(self) -> None:
        stop = step(StopAttempt(0, 25 * S), 0, voter=False)
        assert isinstance(stop, StopNow)
        assert not stop.warning

    @pytest.mark.parametrize(
        "changes",
        [
            {"sender": member(3)},  # not the leader
            {"leader": member(3)},  # leadership has moved
            {"leader": None},
            {"answer_term": TERM - 1},
            {"answer_term": TERM + 1},
            {"incarnation": 1},
        ],
    )
    def test_approval_counts_only_from_the_current_leader_and_term(self, changes: dict[str, object]) -> None:
        attempt = StopAttempt(0, 25 * S)
        step(attempt, 0)
        respond(attempt, **changes)
        assert not isinstance(step(attempt, TICK), StopNow)
