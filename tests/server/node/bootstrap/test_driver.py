"""What a node tells the bootstrap protocol, and when it gives up its domain or its cover."""

import pytest
from msgspec.structs import replace

from tests.server.node.bootstrap.lone_node import ID, OTHER_ID, SETTINGS, STATE, LoneNode, peer
from tests.server.node.bootstrap.model import START_WALL_MS
from tests.server.node.bootstrap.steps import started
from tests.server.node.fake_shell import VirtualCluster
from tests.server.node.steps import moved
from ticketing.common.units import MS, SECOND
from ticketing.server.node import incarnation as features
from ticketing.server.node.bootstrap.messages import Formed
from ticketing.server.node.bootstrap.participant import Bootstrap
from ticketing.server.node.bootstrap.records import TOKENS_RESERVED
from ticketing.server.node.bootstrap.state import LEADERLESS_NS, Cause


@pytest.fixture
def cluster():
    made = started()
    made.world.run(100 * MS)
    return made


def participant(place="node-2", **state):
    protocol = Bootstrap(replace(SETTINGS, place=place), 32, LoneNode().state.host, 0)
    for name, value in state.items():
        setattr(protocol._process, name, value)
    return protocol


@pytest.mark.parametrize(
    ("state", "domain", "joins"),
    [
        ({}, OTHER_ID, True),
        ({}, ID, False),
        ({"formed": True}, OTHER_ID, False),
        ({"storing": True}, OTHER_ID, False),
        ({"leaderless_ns": 0}, OTHER_ID, False),
    ],
)
def test_only_a_stored_domain_that_failed_to_form_is_left_for_a_peers(state, domain, joins):
    protocol = participant(**{"recorded": STATE, "leaderless_ns": LEADERLESS_NS} | state)
    protocol.peer_up(peer("node-3", domain=domain), 0)
    assert protocol.should_join == joins


def test_a_bootstrap_is_in_progress_only_while_it_is_requested_or_just_recorded():
    assert participant(recorded=STATE).in_progress
    assert not participant(recorded=STATE, leaderless_ns=LEADERLESS_NS).in_progress
    proposer = participant("node-1")
    assert not proposer.in_progress
    proposer.operator_form(first=False, first_token=0, now_ns=0)
    assert proposer.in_progress


def test_a_message_from_a_node_without_a_link_is_dropped():
    protocol = participant(recorded=STATE)
    protocol.receive(peer("node-1"), Formed(ID), 0, START_WALL_MS)
    assert not protocol.formed


def test_each_nodes_own_clock_is_compared():
    cluster = VirtualCluster()
    cluster.machines[2].wall_offset_ns += 60 * SECOND
    cluster.start()
    cluster.world.run(SECOND)
    assert [cluster.machines[0].up.bootstrap.clock_within(name) for name in "bc"] == [True, False]


def test_the_clock_of_a_replacement_that_has_not_joined_is_not_the_listed_nodes():
    cluster = VirtualCluster()
    node = cluster.machines[0].start()
    moved(cluster, "b", "x", generation=1).start()
    cluster.world.run(SECOND)
    assert [each.place for each in node.peers.reachable()] == ["b"]
    assert node.bootstrap.clock_within("b") is None


@pytest.mark.parametrize("recorded", [None, STATE], ids=["restarted", "recorded"])
def test_a_process_syncs_its_lineage_before_it_joins_unless_it_has_recorded_a_domain(cluster, recorded):
    machine = cluster.followers[0]
    machine.kill()
    machine.disk_fails = True
    driver = machine.start().bootstrap
    cluster.world.run(100 * MS)
    driver.protocol._process.recorded, driver.protocol._process.leaderless_ns = recorded, LEADERLESS_NS
    assert driver.protocol.should_join
    assert driver.ready_to_join(cluster.world.now_ns) == (recorded is not None)
    machine.disk_fails = False
    cluster.world.until(lambda: driver.ready_to_join(cluster.world.now_ns), SECOND)


def test_a_member_can_elect_while_it_is_linked_to_the_rest_of_a_majority(cluster):
    driver = cluster.leader.up.bootstrap
    for follower, electable in zip(cluster.followers, (True, False), strict=True):
        follower.kill()
        cluster.world.run(100 * MS)
        assert driver.electable() == electable


def test_a_process_that_loaded_no_saved_state_is_not_resuming(cluster):
    machine = cluster.followers[0]
    assert not machine.up.bootstrap.resuming()
    machine.kill()
    assert not machine.start().bootstrap.resuming()


@pytest.mark.parametrize("led", [True, False])
def test_a_later_domain_makes_only_a_leaderless_member_start_over(cluster, led):
    machine = cluster.followers[0]
    machine.cut, driver = not led, machine.up.bootstrap
    cluster.world.until(lambda: driver.leader_alive() == led)
    machine.call(lambda: driver.domain_seen(driver.first_token() + 1))
    cluster.world.run(100 * MS)
    assert bool(machine.stopped) == (not led)


def test_a_cover_counts_only_when_it_is_stored_on_a_working_disk(cluster):
    machine = cluster.followers[0]
    driver = machine.up.bootstrap
    assert not driver.cover_obstacle()
    machine.disk_fault = lambda: "the disk hangs"
    assert driver.cover_obstacle()
    del machine.disk_fault
    machine.up.journal.store_cover(replace(driver.cover(), version=(1 << 60, 1, 1)))
    assert driver.cover_obstacle()


@pytest.mark.parametrize(
    ("cause", "cover", "kept"),
    [
        (Cause.RECOVERY, "same roster", True),
        (Cause.RECOVERY, "other roster", False),
        (Cause.RECOVERY, "none", False),
        (Cause.MAJORITY, "other roster", True),
        (Cause.OPERATOR, "same roster", False),
    ],
)
def test_a_cover_outlives_only_a_recovery_by_a_majority_or_by_its_own_roster(cluster, cause, cover, kept):
    node = cluster.machines[0].up
    protocol = node.bootstrap.protocol
    *others, last = protocol.recorded.members
    if cover == "other roster":
        last = last._replace(incarnation=features.in_directory(0, 1))
    elif cover == "none":
        node.journal.cover.void()
    state = replace(protocol.recorded, domain_id=ID, first_token=1 << 60, members=(*others, last))
    protocol._process.record(state, cause, "b")
    node.bootstrap.execute()
    assert (node.bootstrap.cover() is not None) == kept


def test_the_mark_is_written_again_only_after_its_last_write_and_half_of_its_reserve(cluster):
    machine, writes = cluster.leader, []
    records, token = machine.up.bootstrap._records, machine.up.state.table.next_token
    machine.store = lambda *write: writes.append(write)
    for used, expected in ((1, 0), (TOKENS_RESERVED, 1), (2 * TOKENS_RESERVED, 1)):
        records.reserve_tokens(token + used)
        assert len(writes) == expected
