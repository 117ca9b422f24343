"""Leadership moves only to a node that is strictly fitter, and then stays."""

import math
from functools import partial
from graphlib import TopologicalSorter
from itertools import product

import pytest

from tests.server.node.fake_shell import formed
from ticketing.common.units import MS, SECOND
from ticketing.server.node.membership.fitness import Fitness, choose_handover
from ticketing.server.node.peers.framing import PeerKind

DAY_S = 86_400


def fitness(left_s=DAY_S, *, clock=False, tokens=False, disk=False):
    return Fitness(clock, left_s * 1_000, tokens, not tokens, disk)


def decide(own, *others):
    """Return the position of the successor and the cause, or None."""
    successors = dict(enumerate(others))
    better_clocks = [each for each in successors if own.clock_fails and not successors[each].clock_fails]
    return choose_handover(own, successors, better_clocks)


@pytest.mark.parametrize(
    ("own", "others", "expected"),
    [
        (fitness(31), [fitness()], None),
        (fitness(29), [fitness()], (0, "certificate")),
        (fitness(29), [fitness(31)], None),
        (fitness(0), [fitness(0), fitness(9)], None),
        (fitness(0), [fitness(15), fitness(50)], (1, "certificate")),
        (fitness(0), [fitness(clock=True)], None),
        (fitness(0), [fitness(disk=True)], (0, "certificate")),
        (fitness(clock=True), [fitness(0, tokens=True, disk=True)], (0, "clock")),
        (fitness(clock=True), [fitness(0), fitness(disk=True), fitness(tokens=True)], (2, "clock")),
        (fitness(disk=True), [fitness(0), fitness(31), fitness(tokens=True), fitness(clock=True)], None),
        (fitness(disk=True), [fitness(600)], (0, "disk")),
        (fitness(0, disk=True), [fitness(0)], (0, "disk")),
        (fitness(disk=True), [Fitness(tokens_confirmed=False)], (0, "disk")),
        (fitness(tokens=True), [Fitness(tokens_confirmed=False), fitness(disk=True)], None),
        (fitness(tokens=True, disk=True), [fitness(math.inf)], (0, "tokens")),
    ],
)
def test_choice(own, others, expected):
    assert decide(own, *others) == expected


def test_no_mix_of_faults_passes_leadership_in_a_circle():
    flag, seconds = (False, True), (0, 5, 10, 19, 29, 30, 39, 59, 60, DAY_S, math.inf)
    mixes = [
        fitness(left_s, clock=clock, tokens=tokens, disk=disk)
        for left_s, clock, tokens, disk in product(seconds, flag, flag, flag)
    ]
    moves = {own: [other for other in mixes if decide(own, other)] for own in mixes}
    assert len(list(TopologicalSorter(moves).static_order())) == len(mixes)  # A circle raises CycleError.


def certify(machines, *left_s):
    for machine, seconds in zip(machines, left_s, strict=True):
        machine.call(partial(machine.up.certificate_checked, machine.wall_ns() // MS + seconds * 1_000))


def with_certificates():
    cluster = formed(resume_ns=60 * SECOND)
    certify(cluster.machines, DAY_S, DAY_S, DAY_S)
    cluster.world.run(2 * SECOND)
    return cluster


def test_expired_node_that_wins_an_election_hands_over_until_it_is_renewed():
    cluster = with_certificates()
    expired = cluster.followers[0]
    for left_s, leads in ((0, False), (DAY_S, True)):
        certify([expired], left_s)
        cluster.leader.call(lambda: cluster.leader.up.transfer(expired.spec.name))
        cluster.world.run(3 * SECOND)
        assert (cluster.leader is expired) is leads
    assert expired.logged("transferring leadership") == 1


@pytest.mark.parametrize("position", [0, 1])
def test_planned_stop_avoids_a_certificate_that_ends_soon(position):
    cluster = with_certificates()
    leader, followers = cluster.leader, cluster.followers
    certify([followers.pop(position)], 50)
    cluster.world.run(100 * MS)
    leader.call(leader.up.begin_stop)
    cluster.world.run(500 * MS)
    assert cluster.serving() == followers


def test_leader_logs_an_expired_peer_once_although_the_first_report_is_lost():
    cluster = with_certificates()
    leader = cluster.leader
    leader.drops = lambda _name, kind, _payload: kind == PeerKind.CERTIFICATE
    certify(cluster.followers, 0, DAY_S)
    cluster.world.run(100 * MS)
    leader.drops = lambda *_frame: False
    cluster.world.run(4 * SECOND)
    assert [each.logged("peer certificate invalid") for each in (leader, *cluster.followers)] == [1, 0, 0]


def test_report_does_not_outlive_a_rollback_to_a_version_that_sends_none():
    cluster = with_certificates()
    rolled_back = cluster.followers[0]
    certify(cluster.followers, 0, 0)
    cluster.world.run(100 * MS)
    rolled_back.call(rolled_back.up.begin_stop)
    cluster.world.until(lambda: rolled_back.node is None)
    assert rolled_back.start().local.resumes
    certify([cluster.leader], 0)
    cluster.world.until(lambda: cluster.serving() == [rolled_back], 5 * SECOND)
