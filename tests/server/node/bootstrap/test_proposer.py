"""Each condition for proposing, recording or announcing a domain counts alone, while all the others are met."""

from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from tests.server.node.bootstrap.lone_node import BOUND, ID, INCARNATIONS, OTHER_ID, LoneNode, offer_of, peer
from tests.server.node.bootstrap.model import START_WALL_MS
from ticketing.server.node.bootstrap.majority import Plan
from ticketing.server.node.bootstrap.messages import Decline, Promise, PromiseToRecover, Recorded
from ticketing.server.node.bootstrap.proposer import Proposer
from ticketing.server.node.bootstrap.state import LEADERLESS_NS, RESEND_NS
from ticketing.server.node.state.initial import FIRST_TOKEN_MAX, QUARANTINE_S, clock_token
from ticketing.server.node.state_files import Epoch

OTHERS = ("node-2", "node-3")
PLAN = Plan(
    {"node-1": 1, "node-2": 2, "node-3": 3},
    {name: offer_of(INCARNATIONS[name]) for name in ("node-1", "node-2")},
    0,
    0,
)


class Node(LoneNode):
    """The proposer of node-1. Without arguments, it has just proposed a recovery by all nodes."""

    def __init__(self, host=(), settings=(), offers=None):
        host = {"lease_bound": replace(BOUND, node_id=1)} | dict(host)
        super().__init__(
            host, {"place": "node-1", "permit": ""} | dict(settings), {"leaderless_ns": LEADERLESS_NS}
        )
        for name in OTHERS:
            self.state.link_up(peer(name))
        self.proposer = Proposer(self.state, offers)
        self.proposer.step(0)

    def hears(self, name, message):
        self.proposer.receive(peer(name), message, 0)
        self.proposer.step(0)

    def promised_by(self, *names, **fields):
        for name in names:
            bound = replace(BOUND, node_id=int(name[-1]))
            promise = PromiseToRecover(ID, self.state.incarnation, 0, True, bound, False, False)
            self.hears(name, replace(promise, **fields))

    def stored(self):
        assert self.state.take_output().store
        self.state.storing = False


def offers(plan=PLAN, *, rival=False):
    return SimpleNamespace(survey=lambda _: (plan, []), rival_under_way=lambda _: rival, turn_ns=lambda _: 0)


@pytest.mark.parametrize("fields", [{}, {"domain_id": OTHER_ID}, {"proposer": 64}, {"bound": BOUND}])
def test_recovery_needs_each_members_promise_to_this_very_proposal(fields):
    node = Node()
    node.promised_by("node-2")
    node.promised_by("node-3", **fields)
    assert node.state.storing == (not fields)


def test_recovery_needs_a_bound_from_every_node_even_if_the_others_agree():
    epoch = Epoch(OTHER_ID, (1, 2), 2)
    node = Node({"lease_bound": replace(BOUND, epoch=epoch, node_id=1)})
    node.promised_by("node-2", bound=replace(BOUND, epoch=epoch))
    node.hears("node-3", Promise(ID, node.state.incarnation, 0, True))
    assert not node.state.storing


@pytest.mark.parametrize(
    ("survivors", "electable", "recovers"),
    [("12", "1", False), ("12", "2", False), ("12", "", True), ("12", "3", True), ("2", "2", True)],
)
def test_recovery_yields_only_to_a_majority_of_survivors_that_can_elect(survivors, electable, recovers):
    node = Node({"domain": OTHER_ID if "1" in survivors else "", "electable": "1" in electable})
    for number in "23":
        node.promised_by(f"node-{number}", survivor=number in survivors, electable=number in electable)
    assert node.state.storing == recovers


@pytest.mark.parametrize(("made_ms", "wait_s"), [(START_WALL_MS, 0), (1, QUARANTINE_S)])
def test_the_proposers_own_stale_permit_causes_quarantine(made_ms, wait_s):
    node = Node(settings={"permit": "permit", "permit_made_ms": made_ms})
    node.promised_by(*OTHERS)
    assert node.state.recorded.quarantine_s == wait_s


def test_promises_to_recover_do_not_count_for_an_operators_request():
    node = Node()
    node.promised_by("node-2")
    node.proposer.form(first=True, first_token=0, now_ns=0)
    node.promised_by("node-3")
    assert not node.state.storing


@pytest.mark.parametrize(("doubted", "recovers"), [("node-2", False), ("node-3", True)])
def test_a_new_offer_voids_the_proposal_only_if_its_node_has_promised(doubted, recovers):
    node = Node()
    node.promised_by("node-2")
    node.proposer.doubt_promise(doubted)
    node.promised_by("node-3")
    assert node.state.storing == recovers


@pytest.mark.parametrize(
    "event",
    [
        lambda node: node.promised_by("node-2"),
        lambda node: node.proposer.link_down("node-2"),
        lambda node: node.proposer.doubt_promise("node-3"),
        lambda node: (
            node.state.link_down(peer("node-2")) or node.state.link_up(peer("node-2", incarnation=64))
        ),
        lambda node: setattr(node.state, "leaderless_ns", LEADERLESS_NS),
    ],
    ids=["repeated promise", "lost link", "new offer", "restart", "long wait"],
)
def test_a_confirmed_record_keeps_counting(event):
    node = Node()
    node.promised_by(*OTHERS)
    node.stored()
    node.hears("node-2", Recorded(ID))
    event(node)
    node.hears("node-3", Recorded(ID))
    assert node.state.formed


@pytest.mark.parametrize("discard", [True, False])
def test_a_live_leader_cancels_a_request_unless_it_discards_the_domain(discard):
    node = Node()
    node.proposer.form(first=False, first_token=0, now_ns=0, discard=discard)
    node.host["leader_alive"] = True
    node.proposer.step(0)
    assert (node.proposer.request is not None) == discard
    assert (node.proposer.form(first=False, first_token=0, now_ns=0, discard=discard) is None) == discard


@pytest.mark.parametrize(
    ("survey", "recovers"),
    [
        (offers(), True),
        (offers(rival=True), False),
        (offers(PLAN._replace(remaining_ns=1)), False),
        (offers(PLAN._replace(participants={name: offer_of(INCARNATIONS[name]) for name in OTHERS})), False),
        (offers(PLAN._replace(mark=clock_token(START_WALL_MS))), False),
        (offers(PLAN._replace(mark=FIRST_TOKEN_MAX)), False),
    ],
    ids=["ready", "rival", "too early", "left out", "token just ahead of the clock", "no tokens left"],
)
def test_one_obstacle_prevents_a_proposal_for_a_majority(survey, recovers):
    assert Node(offers=survey).state.storing == recovers


def test_a_proposal_for_a_majority_never_asks_for_a_later_promise():
    survey = offers()
    node = Node(offers=survey)
    node.stored()
    survey.survey = lambda _: (None, [])
    node.proposer.step(0)
    (record,) = node.sent()
    node.hears("node-2", Decline(ID, "its offer has lapsed"))
    node.proposer.step(RESEND_NS)
    assert node.sent() == [record]


def test_only_the_recorded_process_can_confirm_its_record():
    node = Node()
    node.promised_by(*OTHERS)
    node.stored()
    node.proposer.receive(peer("node-2", incarnation=64), Recorded(ID), 0)
    node.hears("node-3", Recorded(ID))
    assert not node.state.formed


def test_an_operators_request_replaces_a_recorded_proposal_that_is_stuck():
    node = Node()
    node.promised_by(*OTHERS)
    node.stored()
    node.state.leaderless_ns, node.host["random_bytes"] = LEADERLESS_NS, bytes.fromhex(OTHER_ID)
    node.proposer.form(first=False, first_token=0, now_ns=0)
    node.proposer.step(0)
    assert [message.domain_id for message in node.sent()] == [OTHER_ID] * 2


def test_only_the_first_node_proposes_to_all():
    node = LoneNode()
    for name in ("node-1", "node-3"):
        node.state.link_up(peer(name))
    assert not node.state.obstacles(node.state.own_cause)
    Proposer(node.state, offers(None)).step(0)
    assert not node.sent()


@pytest.mark.parametrize("sooner", [True, False])
def test_all_nodes_recover_unless_a_majority_would_be_sooner(sooner):
    survey = offers(None)
    survey.is_sooner_than = lambda *_: sooner
    node = Node(offers=survey)
    node.promised_by(*OTHERS)
    assert node.state.storing == (not sooner)


def test_a_new_node_list_does_not_disturb_a_proposer_without_a_proposal():
    node = Node({"leader_alive": True})
    node.proposer.nodes_changed()
    node.proposer.step(0)
    assert not node.sent()
