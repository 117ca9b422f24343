"""The replacement rules, including leader changes between any two steps."""

import pytest

from tests.server.node.clock.machines import S
from tests.server.node.membership.model import TICK, ModelCluster, join_request
from ticketing.common.units import MS
from ticketing.server.node.membership.actions import Done, ProposeChange, SendAccepted, Transfer
from ticketing.server.node.membership.commit_history import CommitHistory
from ticketing.server.node.membership.messages import JoinAccepted, JoinResponse, JoinVerdict
from ticketing.server.node.membership.replacement import not_leading
from ticketing.server.node.state.members import MemberRecord
from ticketing.server.raft.types import Configuration, Member


def waiting(response: JoinResponse | JoinAccepted) -> str:
    assert isinstance(response, JoinResponse)
    assert response.verdict is JoinVerdict.WAITING
    return response.text


class TestRejoin:
    def test_restarted_process_gets_a_new_node_id(self) -> None:
        model = ModelCluster()
        old = model.kill(2)
        model.joining.append(join_request(2, 77))
        done = model.until(Done)
        assert isinstance(done, Done)
        assert (done.place, done.node_id, done.witnessed) == ("node-2", 4, True)
        assert model.proposed == ["add", "swap"]
        assert model.accepted == {77: 4}
        assert model.configuration.voters == (Member(1, 1000), Member(4, 77), Member(3, 3000))
        assert model.configuration.learners == ()
        assert model.members.removed(old.node_id)
        assert [r.member for r in model.removed] == [old]

    def test_a_listed_node_without_a_voter_waits(self) -> None:
        model = ModelCluster()
        view = model.view()
        view = view._replace(configuration=Configuration(view.configuration.voters[:2]))
        response = model.replacement.join_requested(join_request(3, 77), view, model.now)
        assert waiting(response) == "node-3 has no voter to replace"

    def test_every_decision_is_audited(self) -> None:
        model = ModelCluster()
        model.kill(2)
        model.joining.append(join_request(2, 77))
        model.until(Done)
        lines = [a.audit.event for a in model.actions if isinstance(a, ProposeChange | Done)]
        assert len(lines) == 3
        assert all(line.startswith("node-2: ") for line in lines)
        assert "kim" in lines[0]
        assert "node-2:6225" in lines[0]

    def test_repeated_replacements_keep_three_voters(self) -> None:
        model = ModelCluster()
        for number, node in enumerate([3, 2, 3, 2], start=1):
            model.kill(node)
            model.joining.append(join_request(node, 70 + number))
            done = model.until(Done)
            assert isinstance(done, Done)
            assert done.node_id == 3 + number
            assert len(model.configuration.voters) == 3
        assert not model.configuration.joint

    def test_no_action_without_a_request(self) -> None:
        model = ModelCluster()
        model.kill(2)
        assert model.run(30) == []

    def test_refused_proposal_is_repeated(self) -> None:
        model = ModelCluster()
        model.kill(2)
        model.joining.append(join_request(2, 77))
        model.refuse_proposals = True
        assert len(model.run(4)) > 1
        model.refuse_proposals = False
        assert isinstance(model.until(Done), Done)


class TestAcceptance:
    def test_waits_while_the_old_voter_is_linked(self) -> None:
        model = ModelCluster()
        assert "a link is up" in waiting(model.request(join_request(2, 77)))
        # The voter hangs: it is linked but silent.
        model.processes[Member(2, 2000)].heard_ns = model.now - 60 * S
        assert "a link is up, last message 60.0 s ago" in waiting(model.request(join_request(2, 77)))

    @pytest.mark.parametrize(("ago_ms", "accepted"), [(999, False), (1000, True)])
    def test_waits_for_a_second_of_silence(self, ago_ms: int, accepted: bool) -> None:
        model = ModelCluster()
        process = model.processes[model.kill(2)]
        process.heard_ns = model.now - ago_ms * MS
        response = model.replacement.join_requested(join_request(2, 77), model.view(), model.now)
        assert ("this node joins next" in waiting(response)) is accepted
        assert (model.replacement.step(model.view(), model.now) is not None) is accepted

    def test_new_leader_waits_a_second(self) -> None:
        model = ModelCluster()
        model.kill(2)
        model.run(5)
        model.make_leader(Member(3, 3000))
        model.joining.append(join_request(2, 77))
        began = model.now
        model.until(ProposeChange, "add")
        assert model.now - began >= 1 * S

    def test_unconfirmed_leader_waits(self) -> None:
        model = ModelCluster()
        model.kill(2)
        model.joining.append(join_request(2, 77))
        model.ready = False
        assert model.run(10) == []
        assert "just elected" in waiting(model.responses[-1])

    def test_rejoin_cannot_replace_the_leader(self) -> None:
        model = ModelCluster()
        model.joining.append(join_request(1, 77))
        assert model.run(10) == []
        assert "it is the leader itself" in waiting(model.responses[-1])

    def test_acceptance_follows_the_commit(self) -> None:
        model = ModelCluster()
        model.kill(2)
        model.joining.append(join_request(2, 77))
        model.until(ProposeChange, "add")
        assert "being added as 4" in waiting(model.request(join_request(2, 77)))
        assert isinstance(model.tick(), SendAccepted)

    def test_repeated_request_is_accepted_again(self) -> None:
        model = ModelCluster()
        model.kill(2)
        request = join_request(2, 77)
        model.joining.append(request)
        model.until(SendAccepted)
        again = model.replacement.join_requested(request, model.view(), model.now)
        assert isinstance(again, JoinAccepted)
        assert (again.node_id, again.incarnation, again.domain_id) == (4, 77, "0123456789abcdef")

    def test_request_expires_unless_repeated(self) -> None:
        model = ModelCluster()
        model.request(join_request(2, 77))
        model.run(3)
        assert len(model.replacement.views(model.view(), model.now)) == 1
        model.run(0.1)
        assert model.replacement.views(model.view(), model.now) == []
        model.kill(2)
        assert model.run(10) == []


class TestResponses:
    def test_unknown_node_is_denied(self) -> None:
        response = ModelCluster().request(join_request(9, 77))
        assert isinstance(response, JoinResponse)
        assert response.verdict is JoinVerdict.DENIED

    def test_addresses_of_another_node_are_denied(self) -> None:
        response = ModelCluster().request(join_request(2, 77, host="node-3"))
        assert isinstance(response, JoinResponse)
        assert response.verdict is JoinVerdict.DENIED
        assert "node-3" in response.text

    def test_second_process_for_a_node_waits(self) -> None:
        model = ModelCluster()
        model.request(join_request(2, 77))
        assert "two processes" in waiting(model.request(join_request(2, 78)))
        model.run(3.1)
        assert "two processes" not in waiting(model.request(join_request(2, 78)))

    def test_operator_replacement_outranks_a_rejoin(self) -> None:
        model = ModelCluster()
        model.request(join_request(2, 77))
        assert "this node joins next" in waiting(model.request(join_request(2, 78, "cmd-1")))
        assert "two processes" in waiting(model.request(join_request(2, 77)))

    def test_follower_names_the_leader(self) -> None:
        leader = MemberRecord("node-3", 9, 9000, "new:5225", "new:6225", "new:7225")
        response = not_leading(join_request(2, 77), leader)
        assert (response.verdict, response.incarnation) == (JoinVerdict.NOT_LEADING, 77)
        assert (response.leader, response.leader_peer) == ("node-3", "new:6225")
        assert not_leading(join_request(2, 77), None).leader == ""


class TestOneAtATime:
    def test_requests_are_served_in_order(self) -> None:
        model = ModelCluster(5)
        model.kill(4)
        model.kill(2)
        model.run(2)
        model.joining += [join_request(4, 77), join_request(2, 78)]
        model.run(1.2)
        texts = [v.text for v in model.replacement.views(model.view(), model.now)]
        assert any("node-4 is being replaced" in text for text in texts)
        model.until(Done)
        assert model.proposed == ["add", "swap"]
        model.until(Done)
        assert model.proposed == ["add", "swap", "add", "swap"]
        assert [d.place for d in model.done] == ["node-4", "node-2"]

    def test_next_waits_until_the_new_voter_has_applied(self) -> None:
        model = ModelCluster(5)
        model.kill(4)
        model.kill(2)
        model.joining += [join_request(4, 77), join_request(2, 78)]
        model.until(SendAccepted)
        model.processes[Member(6, 77)].applies = False
        model.until(ProposeChange, "swap")
        model.run(5)
        assert model.done == []
        assert model.proposed == ["add", "swap"]
        busy = model.replacement.busy(model.view(), model.now)
        assert busy is not None
        assert "has not applied" in busy
        model.processes[Member(6, 77)].applies = True
        model.until(Done)
        model.until(ProposeChange, "add")

    def test_dead_new_voter_does_not_block_its_replacement(self) -> None:
        model = ModelCluster()
        model.kill(2)
        model.joining.append(join_request(2, 77))
        model.until(SendAccepted)
        model.processes[Member(4, 77)].applies = False
        model.until(ProposeChange, "swap")
        model.run(0.5)
        model.kill(2)
        model.joining.append(join_request(2, 78))
        done = model.until(Done)
        assert isinstance(done, Done)
        assert done.node_id == 5

    def test_nothing_is_proposed_while_a_change_is_open(self) -> None:
        model = ModelCluster()
        model.kill(2)
        model.joining.append(join_request(2, 77))
        model.until(ProposeChange, "add")
        model.kill(3)  # no majority: the learner's entry cannot be committed
        assert model.run(10) == []

    def test_busy_from_the_add_to_the_end(self) -> None:
        model = ModelCluster()
        model.kill(2)
        model.joining.append(join_request(2, 77))
        assert model.replacement.busy(model.view(), model.now) is None
        model.until(ProposeChange, "add")
        while not model.done:
            assert model.replacement.busy(model.view(), model.now) is not None
            model.tick()
        assert model.replacement.busy(model.view(), model.now) is None


class TestPromotion:
    def learner(self, model: ModelCluster) -> Member:
        model.kill(2)
        model.joining.append(join_request(2, 77))
        model.until(SendAccepted)
        return model.configuration.learners[0]

    def test_needs_the_commit_index_of_one_election_timeout_ago(self) -> None:
        model = ModelCluster()
        model.catch_up = 3600 * S
        learner = self.learner(model)
        process = model.processes[learner]
        for _ in range(100):
            process.match = model.commit_index - 17  # 16 ticks of 50 ms make one timeout
            assert model.tick() is None
        process.match = model.commit_index + 1 - 16
        action = model.tick()
        assert isinstance(action, ProposeChange)
        assert action.what == "swap"

    def test_needs_a_recent_response(self) -> None:
        model = ModelCluster()
        learner = self.learner(model)
        model.run(0.2)
        process = model.processes[learner]
        process.linked = False
        process.match = 10**9
        assert model.run(5) == []
        process.linked = True
        assert isinstance(model.until(ProposeChange, "swap"), ProposeChange)

    def test_hung_learner_waits(self) -> None:
        model = ModelCluster()
        learner = self.learner(model)
        view = model.view()
        seen = view.peers[learner]._replace(match=10**9, answered_ns=model.now, linked=True)
        view = view._replace(peers={**view.peers, learner: seen})
        model.now += 800 * MS
        for _ in range(100):
            model.replacement._history.note(model.now, 100)
            assert model.replacement.step(view, model.now) is None
            model.now += TICK

    def test_unlinked_learner_waits(self) -> None:
        model = ModelCluster()
        learner = self.learner(model)
        model.run(0.5)
        process = model.processes[learner]
        process.match = 10**9
        process.linked = False
        for _ in range(40):
            process.heard_ns = process.answered_ns = model.now
            assert model.tick() is None

    def test_learner_is_removed_after_ten_silent_seconds(self) -> None:
        model = ModelCluster()
        learner = self.learner(model)
        model.processes[learner].alive = False
        since = model.now
        action = model.until(ProposeChange, "give_up")
        assert 10 * S <= model.now - since <= 10 * S + 2 * TICK
        assert isinstance(action, ProposeChange)
        assert "10 s" in action.audit.event
        model.run(1)
        assert model.configuration.learners == ()
        assert model.members.removed(learner.node_id)

    def test_new_request_removes_a_dead_learner_early(self) -> None:
        model = ModelCluster()
        learner = self.learner(model)
        model.processes[learner].alive = False
        model.joining.append(join_request(2, 78))
        since = model.now
        model.until(ProposeChange, "give_up")
        assert model.now - since <= 3 * S
        done = model.until(Done)
        assert isinstance(done, Done)
        assert done.node_id == 5

    def test_learner_behind_the_retained_log_is_removed(self) -> None:
        model = ModelCluster()
        learner = self.learner(model)
        model.catch_up = 3600 * S
        model.processes[learner].given_up = True
        action = model.until(ProposeChange, "give_up")
        assert isinstance(action, ProposeChange)
        assert "retained log" in action.audit.event

    def test_returning_voter_is_not_replaced(self) -> None:
        model = ModelCluster()
        old = model.voter(2)
        model.catch_up = 3600 * S
        self.learner(model)
        model.processes[old].alive = True
        action = model.until(ProposeChange)
        assert isinstance(action, ProposeChange)
        assert action.what == "give_up"
        assert "responding again" in action.audit.event

    def test_linked_but_silent_voter_is_not_swapped(self) -> None:
        model = ModelCluster()
        old = model.voter(2)
        learner = self.learner(model)
        model.processes[learner].match = 10**9
        view = model.view()
        peers = dict(view.peers)
        peers[old] = peers[old]._replace(linked=True)
        for _ in range(60):
            model.now += TICK
            peers[learner] = peers[learner]._replace(heard_ns=model.now)
            assert model.replacement.step(view._replace(peers=peers), model.now) is None


class TestByAnOperator:
    def test_live_voter_is_replaced(self) -> None:
        model = ModelCluster()
        old = model.voter(2)
        model.joining.append(join_request(2, 77, "cmd-1", host="node-2b"))
        done = model.until(Done)
        assert isinstance(done, Done)
        assert done.node_id == 4
        assert model.removed[-1].member == old
        new = model.members.by_node_id(4)
        assert new is not None
        assert new.peer == "node-2b:6225"

    def test_leader_transfers_leadership_before_its_replacement(self) -> None:
        model = ModelCluster()
        model.processes[Member(2, 2000)].match = 90
        model.processes[Member(3, 3000)].match = 100
        model.joining.append(join_request(1, 77, "cmd-1"))
        model.request(model.joining[0])
        action = model.replacement.step(model.view(), model.now)
        assert isinstance(action, Transfer)
        assert action.target == Member(3, 3000)
        model.make_leader(action.target)
        assert isinstance(model.until(Done), Done)

    def test_transfer_needs_a_live_target_and_is_rate_limited(self) -> None:
        model = ModelCluster()
        model.processes[Member(3, 3000)].match = 10**9
        model.request(join_request(1, 77, "cmd-1"))
        view = model.view()._replace(leaving=(Member(3, 3000),))
        # An approved voter counts as lost, so no other voter may be swapped.
        assert model.replacement.step(view, model.now) is None
        view = model.view()
        first = model.replacement.step(view, model.now)
        assert isinstance(first, Transfer)
        assert model.replacement.step(view, model.now + 1 * S) is None
        later = model.now + 2 * S
        peers = {
            member: seen._replace(heard_ns=later, answered_ns=later) for member, seen in view.peers.items()
        }
        model.request(join_request(1, 77, "cmd-1"))
        assert model.replacement.step(view._replace(peers=peers), model.now + 2 * S) is not None

    def test_reelected_leader_transfers_again_before_the_swap(self) -> None:
        model = ModelCluster()
        model.joining.append(join_request(1, 77, "cmd-1"))
        model.until(Transfer)
        model.until(SendAccepted)
        model.make_leader(Member(1, 1000))
        model.until(Transfer)
        assert "swap" not in model.proposed
        done = model.until(Done)
        assert isinstance(done, Done)
        assert model.leader != Member(1, 1000)

    def test_missing_voter_must_be_replaced_first(self) -> None:
        model = ModelCluster()
        model.kill(3)
        model.run(2)
        model.joining.append(join_request(2, 77, "cmd-1"))
        assert model.run(5) == []
        assert "node-3 is not responding" in waiting(model.responses[-1])
        model.joining.append(join_request(3, 78))
        first = model.until(Done)
        assert isinstance(first, Done)
        assert first.place == "node-3"
        second = model.until(Done)
        assert isinstance(second, Done)
        assert second.place == "node-2"

    def test_new_leader_waits_for_all_voters_to_respond(self) -> None:
        model = ModelCluster()
        silent = model.processes[Member(3, 3000)]
        silent.hangs = True
        model.run(5)
        model.make_leader(Member(1, 1000))
        model.joining.append(join_request(2, 77, "cmd-1"))
        # This leader has not yet seen a second of silence, but it has had no response either.
        assert "node-3 is not responding" in waiting(model.request(model.joining[0]))
        assert model.run(5) == []
        assert "node-3 is not responding" in waiting(model.responses[-1])
        silent.hangs = False
        done = model.until(Done)
        assert isinstance(done, Done)
        assert done.place == "node-2"

    @pytest.mark.parametrize("hanging", [[Member(6, 77)], [Member(4, 4000), Member(5, 5000)]])
    def test_stalled_leader_needs_fresh_responses(self, hanging: list[Member]) -> None:
        """A stall does not count as silence, so a member that failed during it looks recently heard."""
        model = ModelCluster(5)
        model.joining.append(join_request(3, 77, "cmd-1"))
        model.until(SendAccepted)
        learner = Member(6, 77)
        model.run(0.2)
        gone = [model.processes[member] for member in hanging]
        model.processes[learner].match = model.commit_index
        model.now += 1_200 * MS
        for process in model.processes.values():
            process.heard_ns = model.now
        for process in gone:
            process.hangs = True
        assert not [action for action in model.run(0.9) if isinstance(action, ProposeChange)]
        for process in gone:
            process.hangs = False
        assert isinstance(model.until(Done), Done)

    def test_flapping_voter_is_not_swapped_while_another_is_lost(self) -> None:
        model = ModelCluster()
        model.catch_up = 2 * S
        model.joining.append(join_request(2, 77, "cmd-1"))
        model.until(SendAccepted)
        model.processes[Member(3, 3000)].hangs = True
        model.run(10)
        model.processes[Member(4, 77)].hangs = True  # the learner dies as well, and nobody knows yet
        model.run(0.3)
        view, old = model.view(), Member(2, 2000)
        flapping = {**view.peers, old: view.peers[old]._replace(linked=False)}
        assert model.replacement.step(view._replace(peers=flapping), model.now) is None

    def test_newly_lost_voter_preempts_the_replacement(self) -> None:
        model = ModelCluster()
        model.catch_up = 1 * S
        model.joining.append(join_request(2, 77, "cmd-1"))
        model.until(SendAccepted)
        model.kill(3)
        assert model.run(6) == []
        assert "node-3" in model.replacement.views(model.view(), model.now)[0].text
        model.joining.append(join_request(3, 78))
        action = model.until(ProposeChange)
        assert isinstance(action, ProposeChange)
        assert (action.what, action.place) == ("give_up", "node-2")
        done = model.until(Done)
        assert isinstance(done, Done)
        assert done.place == "node-3"

    def test_hung_voter_may_be_replaced(self) -> None:
        model = ModelCluster()
        hanging = model.processes[Member(2, 2000)]
        hanging.alive = False
        original_view = model.view

        def linked_but_silent() -> object:
            view = original_view()
            peers = dict(view.peers)
            if Member(2, 2000) in peers:
                peers[Member(2, 2000)] = peers[Member(2, 2000)]._replace(linked=True)
            return view._replace(peers=peers)

        model.view = linked_but_silent  # type: ignore[assignment,method-assign]
        model.run(2)
        model.joining.append(join_request(2, 77, "cmd-1"))
        done = model.until(Done)
        assert isinstance(done, Done)
        assert done.node_id == 4

    def test_command_replaces_only_one_voter(self) -> None:
        model = ModelCluster()
        model.joining.append(join_request(2, 77, "cmd-1"))
        model.until(Done)
        model.joining.append(join_request(2, 78, "cmd-1"))
        assert model.run(10) == []
        assert "a link is up" in waiting(model.responses[-1])

    def test_undo_while_waiting(self) -> None:
        model = ModelCluster()
        model.kill(3)
        model.run(2)
        request = join_request(2, 77, "cmd-1")
        model.request(request)
        proposal = model.replacement.undo("node-2", "kim", "x" * 1000, model.view())
        assert isinstance(proposal, ProposeChange)
        assert proposal.change.configuration == model.configuration
        model.members.apply(proposal.change)
        response = model.request(request)
        assert isinstance(response, JoinResponse)
        assert response.verdict is JoinVerdict.UNDONE

    def test_undo_while_catching_up(self) -> None:
        model = ModelCluster()
        model.joining.append(join_request(2, 77, "cmd-1"))
        model.until(SendAccepted)
        proposal = model.replacement.undo("node-2", "kim", "wrong host", model.view())
        assert isinstance(proposal, ProposeChange)
        model.execute(proposal)
        model.run(1)
        assert model.configuration.learners == ()
        assert model.members.removed(4)
        response = model.request(join_request(2, 78, "cmd-1"))
        assert isinstance(response, JoinResponse)
        assert response.verdict is JoinVerdict.UNDONE
        assert "kim" in proposal.audit.event

    def test_no_undo_after_the_swap_is_proposed(self) -> None:
        model = ModelCluster()
        model.joining.append(join_request(2, 77, "cmd-1"))
        model.until(ProposeChange, "swap")
        refusal = model.replacement.undo("node-2", "kim", "too late", model.view())
        assert refusal.reason == "committing"

    def test_no_undo_without_an_operator_replacement(self) -> None:
        model = ModelCluster()
        assert model.replacement.undo("node-2", "kim", "", model.view()).reason == "nothing_to_undo"
        model.request(join_request(2, 77))
        assert "by itself" in str(model.replacement.undo("node-2", "kim", "", model.view()))


class TestLeaderChange:
    @pytest.mark.parametrize("count", [3, 5])
    @pytest.mark.parametrize("operator", [False, True])
    @pytest.mark.parametrize("after", range(12))
    def test_next_leader_continues_after_any_step(self, count: int, operator: bool, after: int) -> None:
        """The old leader's process survives, so a majority of three remains."""
        model = ModelCluster(count)
        if not operator:
            model.kill(2)
        model.joining.append(join_request(2, 77, "cmd-1" if operator else ""))
        seen = 0
        while not model.done:
            assert model.now < 60 * S
            if model.tick() is not None:
                seen += 1
                if seen - 1 == after:
                    assert model.elect()
        assert model.voter(2) == Member(count + 1, 77)
        assert len(model.configuration.voters) == count
        assert not model.configuration.joint
        assert model.proposed == ["add", "swap"]

    @pytest.mark.parametrize("what", ["add", "swap"])
    def test_next_leader_proposes_a_lost_entry_again(self, what: str) -> None:
        model = ModelCluster()
        model.kill(2)
        model.joining.append(join_request(2, 77))
        model.until(ProposeChange, what)
        lost = model.log.pop()
        before = model.log[-1].change.configuration if model.log else None
        # The uncommitted entry is truncated, which reverts the configuration.
        model.configuration = before or ModelCluster().configuration
        model.committed = True
        assert model.elect()
        done = model.until(Done)
        assert isinstance(done, Done)
        assert done.node_id == lost.node_id

    @pytest.mark.parametrize("after", range(3))
    def test_dead_leader_is_replaced_too(self, after: int) -> None:
        model = ModelCluster(5)
        model.kill(2)
        model.joining.append(join_request(2, 77))
        seen = 0
        killed = False
        while len(model.done) < 2:
            assert model.now < 90 * S
            if model.tick() is not None:
                seen += 1
                if seen - 1 == after and not killed:
                    killed = True
                    model.kill(1)
                    assert model.elect()
                    model.joining.append(join_request(1, 88))
        assert sorted(d.place for d in model.done) == ["node-1", "node-2"]
        assert all(model.processes[m].alive for m in model.configuration.voters)

    def test_leading_learner_transfers_to_a_voter(self) -> None:
        """A learner may have the only log that can win an election."""
        model = ModelCluster()
        model.kill(2)
        model.joining.append(join_request(2, 77))
        model.until(SendAccepted)
        model.make_leader(model.configuration.learners[0])
        model.processes[Member(2, 2000)].match = 10**9  # up to date, but dead
        action = model.until(Transfer)
        assert isinstance(action, Transfer)
        assert action.target in (Member(1, 1000), Member(3, 3000))
        assert isinstance(model.until(Done), Done)

    def test_later_leader_does_not_claim_the_replacement(self) -> None:
        model = ModelCluster()
        model.kill(2)
        model.joining.append(join_request(2, 77))
        model.until(Done)
        model.elect()
        again = model.until(Done)
        assert isinstance(again, Done)
        assert not again.witnessed


class TestViews:
    def test_stages_appear_in_order(self) -> None:
        model = ModelCluster()
        model.joining.append(join_request(2, 77))
        model.run(2)
        model.kill(2)
        stages: list[str] = []
        while not model.done:
            action = model.tick()
            if isinstance(action, ProposeChange) and action.what == "swap":
                # The new voter takes its time to apply.
                model.processes[Member(4, 77)].applies = False
            if stages[-1:] == ["completing"]:
                model.processes[Member(4, 77)].applies = True
            for view in model.replacement.views(model.view(), model.now):
                assert view.place == "node-2"
                if view.stage not in stages:
                    stages.append(view.stage)
        assert stages == ["waiting", "joining", "catching_up", "swapping", "completing"]
        assert model.replacement.views(model.view(), model.now) == []


class TestCommitHistory:
    def test_returns_the_lagged_index(self) -> None:
        history = CommitHistory(800 * MS)
        for step in range(40):
            history.note(step * 50 * MS, step)
        assert history.lagged(39 * 50 * MS) == (23 * 50 * MS, 23)

    def test_returns_none_without_an_old_enough_sample(self) -> None:
        history = CommitHistory(800 * MS)
        assert history.lagged(0) is None
        history.note(0, 5)
        assert history.lagged(799 * MS) is None
        assert history.lagged(800 * MS) == (0, 5)

    def test_returns_none_after_a_stall(self) -> None:
        history = CommitHistory(800 * MS)
        history.note(0, 5)
        assert history.lagged(1000 * MS) == (0, 5)
        assert history.lagged(1001 * MS) is None

    def test_size_is_bounded(self) -> None:
        history = CommitHistory(800 * MS)
        for step in range(10_000):
            history.note(step * MS, step)
        assert len(history._samples) <= 34
