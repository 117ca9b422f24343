"""Each condition that keeps a node out of a new domain does so alone, while all the others are met."""

from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from tests.server.node.bootstrap.lone_node import (
    BOUND,
    ID,
    INCARNATIONS,
    OTHER_ID,
    SETTINGS,
    STATE,
    LoneNode,
    peer,
)
from ticketing.server.node.bootstrap.acceptor import Acceptor
from ticketing.server.node.bootstrap.messages import (
    Decline,
    Formed,
    Promise,
    Propose,
    ProposeDiscard,
    ProposeRecovery,
    Record,
    RecordAsOffered,
    Recorded,
)
from ticketing.server.node.bootstrap.state import Cause, takes_part
from ticketing.server.node.state.initial import initial_members
from ticketing.server.node.state_files import Epoch

PERMIT, OPERATOR, RECOVERY, DISCARD = Cause.PERMIT, Cause.OPERATOR, Cause.RECOVERY, Cause.DISCARD
PROPOSALS = {
    PERMIT: Propose(ID, False, "permit", "digest", SETTINGS.delta_ns),
    OPERATOR: Propose(ID, True, "", "digest", SETTINGS.delta_ns),
    RECOVERY: ProposeRecovery(ID, False, "", "digest", SETTINGS.delta_ns),
    DISCARD: ProposeDiscard(ID, True, "", "digest", SETTINGS.delta_ns),
}
ALL = set(PROPOSALS)
PROPOSER = peer("node-1")


class Node(LoneNode):
    """The acceptor of node-2. Without arguments, it is ready for every kind of proposal."""

    def __init__(self, host=(), settings=(), state=(), third=(), offers=None):
        super().__init__(host, settings, state)
        self.state.link_up(PROPOSER)
        if third is not None:
            self.state.link_up(peer("node-3", **dict(third)))
        self.acceptor = Acceptor(self.state, 0, offers)

    def answers(self, message, sender=PROPOSER):
        self.acceptor.receive(sender, message, 0)
        return self.sent()

    def promises(self, cause, **fields):
        (answer,) = self.answers(replace(PROPOSALS[cause], **fields))
        assert isinstance(answer, Promise | Decline)
        return isinstance(answer, Promise)

    def records(self, message, sender=PROPOSER):
        answers = self.answers(message, sender)
        assert [type(answer) for answer in answers] == ([] if self.state.recorded else [Decline])
        return self.state.recorded is not None


def offers(*, sooner):
    return SimpleNamespace(send_to=lambda *_: None, must_decline=lambda *_: sooner)


@pytest.mark.parametrize(
    ("node", "declined"),
    [
        ({}, set()),
        ({"host": {"clock_approved": False}}, ALL),
        ({"host": {"clock_within": False}}, ALL),
        ({"host": {"clock_within": None}}, ALL),
        ({"host": {"retired": True}}, ALL),
        ({"host": {"joining": True}}, ALL),
        ({"host": {"leader_alive": True}}, {OPERATOR, RECOVERY}),
        ({"host": {"domain": OTHER_ID}}, ALL - {DISCARD}),
        ({"host": {"domain": OTHER_ID}, "state": {"leaderless_ns": 1 << 60}}, {PERMIT}),
        ({"host": {"domain": OTHER_ID, "resuming": True}}, {PERMIT}),
        ({"host": {"domain": OTHER_ID, "resuming": True}, "third": {"domain": OTHER_ID}}, ALL - {DISCARD}),
        ({"host": {"state_doubt": "its files were copied"}}, {RECOVERY}),
        ({"host": {"lease_bound": None}}, {RECOVERY}),
        ({"state": {"wall_ms": 0}}, ALL),
        ({"state": {"storing": True}}, ALL),
        ({"settings": {"auto_recover": False}}, {RECOVERY}),
        ({"settings": {"permit": ""}}, {PERMIT}),
        ({"settings": {"permit": "another"}}, {PERMIT}),
        ({"settings": {"earlier_domain": OTHER_ID}}, {PERMIT}),
        ({"third": None}, ALL),
        ({"third": {"cluster": "another"}}, ALL),
        ({"offers": offers(sooner=True)}, {RECOVERY}),
        ({"offers": offers(sooner=False)}, set()),
    ],
)
def test_one_obstacle_declines_just_the_proposals_that_it_concerns(node, declined):
    assert {cause for cause in ALL if not Node(**node).promises(cause)} == declined


@pytest.mark.parametrize(
    ("state", "restarted", "promised"),
    [
        ({}, True, True),
        ({}, False, False),
        ({"formed": True}, True, False),
        ({"by_majority": True}, True, False),
    ],
)
def test_only_a_domain_that_can_no_longer_form_is_given_up_at_once(state, restarted, promised):
    recorded = {"recorded": replace(STATE, domain_id=OTHER_ID)}
    node = Node(state=recorded | state, third={"incarnation": 64} if restarted else {})
    assert (node.promises(RECOVERY), node.promises(OPERATOR)) == (promised, False)


@pytest.mark.parametrize("fields", [{"cluster": "another"}, {"delta_ns": 1}])
def test_a_proposal_with_other_settings_is_declined(fields):
    assert not any(Node().promises(cause, **fields) for cause in ALL)


@pytest.mark.parametrize(
    ("event", "declined"),
    [
        (lambda node: node.acceptor.link_down("node-3"), set()),
        (lambda node: node.acceptor.link_down("node-1"), ALL),
        (lambda node: node.acceptor.nodes_changed(), ALL),
        (lambda node: node.promises(OPERATOR, cluster="another"), ALL),
        (lambda node: node.promises(OPERATOR, domain_id=OTHER_ID), ALL),
        (lambda node: node.records(RecordAsOffered(STATE, 1)), ALL),
        (lambda node: node.host.update(retired=True), ALL),
        (lambda node: node.host.update(token_mark=STATE.first_token), ALL),
        (
            lambda node: node.host.update(lease_bound=replace(BOUND, epoch=Epoch(OTHER_ID, (1, 2, 4), 4))),
            {RECOVERY},
        ),
    ],
)
def test_one_event_after_the_promise_prevents_the_record(event, declined):
    for cause in ALL:
        node = Node()
        assert node.promises(cause)
        event(node)
        assert node.records(Record(STATE)) == (cause not in declined), cause


def test_a_promise_does_not_pass_to_the_proposers_next_process():
    node, state = Node(), replace(STATE, members=initial_members(SETTINGS, INCARNATIONS | {"node-1": 64}))
    assert node.promises(OPERATOR)
    assert not node.records(Record(state), peer("node-1", incarnation=64))


def test_a_state_with_other_node_ids_is_not_recorded():
    node, (*others, last) = Node(), STATE.members
    assert node.promises(OPERATOR)
    assert not node.records(Record(replace(STATE, members=(*others, last._replace(node_id=9)))))


@pytest.mark.parametrize(
    "host", [{}, {"active_ns": 1}, {"leader_alive": True}, {"cover_obstacle": "has no cover"}]
)
def test_an_offer_is_taken_only_while_it_holds(host):
    assert Node(host).records(RecordAsOffered(STATE, 0), peer("node-3")) == (not host)


def test_only_a_stored_domain_is_confirmed_or_formed():
    node = Node()
    assert node.promises(OPERATOR)
    assert node.records(Record(STATE))
    assert node.answers(Record(STATE)) == node.answers(Formed(ID)) == []
    node.state.storing = False
    assert node.answers(Record(STATE)) == node.answers(PROPOSALS[OPERATOR]) == [Recorded(ID)]
    node.state.link_down(PROPOSER)
    assert node.answers(Record(STATE)) == []
    node.state.link_up(peer("node-1", incarnation=64))
    assert node.answers(Record(STATE)) == node.answers(Formed(OTHER_ID)) == node.answers(Recorded(ID)) == []
    assert not node.state.formed
    node.answers(Formed(ID))
    assert node.state.formed


def test_only_a_replacement_on_another_host_is_left_out():
    assert takes_part(peer("node-3", address="elsewhere:6225"), SETTINGS)
    assert takes_part(peer("node-3", generation=1, address="h3:6225"), SETTINGS)
    assert takes_part(peer("node-3", generation=1, place="node-4"), SETTINGS)
    assert not takes_part(peer("node-3", generation=1, address="elsewhere:6225"), SETTINGS)


def test_a_domain_forms_only_once():
    node = Node(state={"recorded": STATE, "formed": True})
    node.acceptor.receive(PROPOSER, Formed(ID), 0)
    assert node.state.take_output().formed is None


@pytest.mark.parametrize("host", [{}, {"domain": OTHER_ID, "leader_alive": True}])
def test_only_a_member_without_a_leader_counts_towards_leaving_its_domain(host):
    node = Node(host, state={"leaderless_ns": 1 << 60})
    node.state.observe(1)
    node.host.update(domain=OTHER_ID, leader_alive=False)
    assert not node.promises(RECOVERY)
