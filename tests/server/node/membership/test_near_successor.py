"""Invariant: distance only orders equally fit voters that hold every committed entry. It starts no transfer."""

import math

import pytest

from tests.server.node.fake_shell import formed
from tests.server.node.steps import hold
from ticketing.common.units import MS, SECOND
from ticketing.server.node.membership.fitness import Fitness, distant_among, majority_time_ms
from ticketing.server.node.peers.framing import PeerKind


def with_delays(*delays_ms, measured_s=30):
    """Return a cluster, its leader, and its followers, whose frames take this much longer."""
    cluster = formed(len(delays_ms) + 1, resume_ns=60 * SECOND)
    leader, followers = cluster.leader, cluster.followers
    for follower, delay_ms in zip(followers, delays_ms, strict=True):
        follower.delay_ns = delay_ms * MS
    cluster.world.run(measured_s * SECOND)
    assert cluster.leader is leader
    return cluster, leader, followers


def stop(cluster, leader):
    """Stop the leader as planned, and return the next one."""
    leader.call(leader.up.begin_stop)
    cluster.world.until(lambda: cluster.serving() and leader not in cluster.serving())
    return cluster.leader


@pytest.mark.parametrize("measured_s", [3, 30], ids=["just started", "usual time known"])
@pytest.mark.parametrize("delays_ms", [(90, 7), (7, 90)])
def test_a_planned_stop_hands_over_to_the_near_follower(delays_ms, measured_s):
    cluster, leader, followers = with_delays(*delays_ms, measured_s=measured_s)
    assert stop(cluster, leader) is followers[delays_ms.index(7)]


@pytest.mark.parametrize("neighbours", [(0,), (3,), (0, 1), (2, 3)], ids=str)
def test_a_planned_stop_hands_over_within_the_larger_of_two_sites(neighbours):
    cluster = formed(5, resume_ns=60 * SECOND)
    leader, followers = cluster.leader, cluster.followers
    here = {leader, *(followers[number] for number in neighbours)}
    there = set(followers) - here
    for site, other in ((here, there), (there, here)):
        for machine in site:
            machine.delays_to_ns = dict.fromkeys(other, 50 * MS)
    cluster.world.run(3 * SECOND)
    assert stop(cluster, leader) in max(here, there, key=len)


@pytest.mark.parametrize(
    ("times_ms", "expected"), [((100, 1, 100, 100), 100), ((100, 1, 2, 100), 2), ((7,), 7), ((), math.inf)]
)
def test_a_commit_waits_for_the_second_nearest_of_four(times_ms, expected):
    assert majority_time_ms(1, [{2: 0}, *({1: ms} for ms in times_ms)], 5) == expected


def test_fitness_counts_before_distance():
    cluster, leader, (_far, middle, near, _other) = with_delays(90, 15, 0, 90)
    near.disk_fails = True
    cluster.world.run(3 * SECOND)
    assert stop(cluster, leader) is middle


def test_a_planned_stop_does_not_wait_for_a_near_follower_that_is_behind():
    cluster, leader, (near, far) = with_delays(0, 40)
    near.drops = lambda _name, kind, _payload: kind == PeerKind.RAFT
    hold(cluster, range(1))
    view = leader.up.leadership.coordinator.view()
    assert list(map(view.name_of, view.successors(cluster.world.now_ns))) == [far.spec.name, near.spec.name]
    assert stop(cluster, leader) is far


def test_a_distant_leader_stays():
    cluster = formed()
    leader = cluster.leader
    term = leader.up.raft.term
    leader.delay_ns = 90 * MS
    cluster.world.run(70 * SECOND)
    assert (cluster.leader, leader.up.raft.term) == (leader, term)


@pytest.mark.parametrize(
    ("times_ms", "distant"),
    [((7, 90), {1}), ((0.2, 9), set()), ((40, 90), set()), ((1, 11, 90), {1, 2}), ((), set())],
)
def test_only_a_clear_difference_counts(times_ms, distant):
    assert distant_among({n: Fitness(majority_ms=ms) for n, ms in enumerate(times_ms)}) == distant


def test_an_unmeasured_voter_comes_after_a_measured_one():
    assert distant_among({0: Fitness(), 1: Fitness(majority_ms=90)}) == {0}
    assert distant_among({0: Fitness(), 1: Fitness()}) == set()
