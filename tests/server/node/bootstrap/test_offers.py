"""Which offers count for a recovery by a majority, and when they hold back another proposal."""

import pytest

from tests.server.node.bootstrap.lone_node import COVER, STATE, LoneNode, offer_of, peer
from ticketing.common.units import SECOND
from ticketing.server.node import incarnation as features
from ticketing.server.node.bootstrap.majority import OFFER_VALID_NS, SILENCE_MIN_NS, Offers, plan_recovery

NOW_NS = 60 * SECOND
FIRST, OWN = (features.in_directory(0, directory) for directory in (1, 2))
FIRST_RESTARTED = features.in_directory(64, 1)
PEER = peer("node-1", incarnation=FIRST)


class Node(LoneNode):
    """The offers at node-2. Without arguments, it is ready to recover with node-1."""

    def __init__(self, host=(), state=(), offer=(), received_ns=NOW_NS):
        super().__init__({"cover": COVER} | dict(host), state={"incarnation": OWN} | dict(state))
        self.state.link_up(PEER)
        self.offers = Offers(self.state)
        self.offers.receive(PEER, offer_of(**{"incarnation": FIRST} | dict(offer)), received_ns)


@pytest.mark.parametrize(
    ("node", "possible"),
    [
        ({}, True),
        ({"received_ns": NOW_NS - OFFER_VALID_NS - 1}, False),
        ({"offer": {"incarnation": FIRST_RESTARTED}}, False),
        ({"host": {"first_token": 7}, "offer": {"first_token": 7, "electable": True}}, False),
        ({"host": {"first_token": 7}, "offer": {"first_token": 7}}, True),
        ({"offer": {"first_token": 7, "electable": True}}, True),
    ],
    ids=["ready", "expired", "another process", "survivors can elect", "survivors cannot", "one survivor"],
)
def test_recovery_needs_current_offers_from_a_majority_that_cannot_elect(node, possible):
    plan, _ = Node(**node).offers.survey(NOW_NS)
    assert (plan is not None) == possible


@pytest.mark.parametrize("third", ["node-3", "node-4"])
def test_the_roster_must_name_just_the_configured_nodes(third):
    plan = plan_recovery({"node-1": offer_of(FIRST), "node-2": offer_of(OWN)}, ("node-1", "node-2", third))
    assert (plan is not None) == (third in COVER.roster)


@pytest.mark.parametrize(
    ("recording", "age_ns", "rival"), [(True, 0, True), (False, 0, False), (True, SILENCE_MIN_NS, False)]
)
def test_only_a_recent_record_is_a_rival(recording, age_ns, rival):
    assert Node(offer={"recording": recording, "age_ns": age_ns}).offers.rival_under_way(NOW_NS) == rival


@pytest.mark.parametrize(
    ("recorded", "fault", "recording"), [(STATE, "", True), (STATE, "hangs", False), (None, "", False)]
)
def test_a_node_announces_a_record_only_while_its_disk_can_finish_it(recorded, fault, recording):
    node = Node({"disk_fault": fault}, {"recorded": recorded})
    node.offers.step(NOW_NS)
    assert [offer.recording for offer in node.sent()] == [recording]


@pytest.mark.parametrize("change", [{}, {"leader_alive": True}, {"active_ns": NOW_NS}])
def test_an_offer_that_lapses_is_withdrawn_at_once(change):
    node = Node()
    node.offers.step(NOW_NS)
    (first,) = node.sent()
    node.host |= change
    node.offers.step(NOW_NS)
    assert [offer != first for offer in node.sent()] == ([True] if change else [])


@pytest.mark.parametrize("since_ns", [0, 1])
def test_a_repeated_offer_casts_no_doubt_on_a_promise(since_ns):
    assert Node().offers.replaces_earlier(PEER, offer_of(FIRST, since_ns=since_ns)) == bool(since_ns)


def test_the_first_offer_after_a_restart_casts_no_doubt_on_a_promise():
    restarted = peer("node-1", incarnation=FIRST_RESTARTED)
    assert not Node().offers.replaces_earlier(restarted, offer_of(FIRST_RESTARTED, since_ns=1))


@pytest.mark.parametrize(("age_s", "wait_s", "yields"), [(10, 0, True), (5, 0, False), (5, 60, True)])
def test_all_nodes_yield_to_a_majority_that_is_ready_or_sooner(age_s, wait_s, yields):
    assert Node(offer={"age_ns": age_s * SECOND}).offers.is_sooner_than(wait_s * SECOND, NOW_NS) == yields


@pytest.mark.parametrize("restarted", [False, True])
def test_a_restarted_proposer_is_not_judged_by_its_predecessors_offer(restarted):
    node, third = Node(), peer("node-3", incarnation=features.in_directory(0, 3))
    proposer = peer("node-1", incarnation=FIRST_RESTARTED if restarted else FIRST)
    node.state.link_up(proposer)
    node.state.link_up(third)
    node.offers.receive(third, offer_of(third.facts.incarnation), NOW_NS)
    assert node.offers.must_decline(proposer, NOW_NS) == restarted


def test_an_offer_is_repeated_before_it_expires():
    node = Node()
    node.offers.step(NOW_NS)
    node.offers.step(NOW_NS + OFFER_VALID_NS // 2)
    assert len(node.sent()) == 2


def test_a_proposer_without_an_offer_is_not_declined_while_no_majority_waits():
    assert not Offers(Node().state).must_decline(PEER, NOW_NS)


def test_a_node_offers_again_as_soon_as_it_loses_a_brief_leader():
    node = Node()
    for led in (False, True, False):
        node.host["leader_alive"] = led
        node.offers.step(NOW_NS)
        assert [bool(offer.obstacle) for offer in node.sent()] == [led]
