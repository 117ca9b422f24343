"""Whole nodes whose wall clocks are stepped. The gate closes at once, and only new samples open it."""

import pytest

from tests.server.node.fake_shell import OWNER, formed
from ticketing.common.units import MS, SECOND
from ticketing.protocol import frames
from ticketing.server.node.clock.gate import RECHECK_NS
from ticketing.server.node.peers.framing import PeerKind


def serving(size=3):
    cluster = formed(size)
    cluster.cover_all_leases()
    cluster.world.run(2 * SECOND)
    return cluster, cluster.connect(cluster.leader)


def step(machines, size_ns):
    for machine in machines:
        machine.wall_offset_ns += size_ns


def try_acquire(cluster, client, key=b"seat"):
    """Return the response's opcode and how long it took."""
    began_ns = cluster.world.now_ns
    reply = cluster.request(client, frames.encode_q(0, 5, OWNER, key), b"GBTV")
    return chr(reply[0]), cluster.world.now_ns - began_ns


@pytest.mark.costly
@pytest.mark.parametrize("size", [3, 5])
def test_nodes_on_one_clock_grant_a_free_key_right_after_a_step(size):
    cluster, client = serving(size)
    leader = cluster.leader
    for number in range(40):  # The steps meet every phase of the probes and of the housekeeping.
        step(cluster.machines, (-1) ** number * 2 * SECOND)
        cluster.world.run(number % 4 * 20 * MS)
        opcode, took_ns = try_acquire(cluster, client, b"seat/%d" % number)
        assert (opcode, took_ns < 10 * MS) == ("G", True)
        cluster.world.run(333 * MS)
        assert {machine.up.status().clock.gate for machine in cluster.machines} == {"open"}
    assert cluster.leader is leader
    assert set(client.opcodes()) <= {"G", "L"}


def test_leader_that_steps_alone_grants_nothing():
    cluster, client = serving()
    step([cluster.leader], 2 * SECOND)
    opcode, took_ns = try_acquire(cluster, client)
    assert (opcode, took_ns < 10 * MS) == ("B", True)


def test_gate_stays_closed_without_new_samples_and_requests_wait_only_briefly():
    cluster, client = serving()
    cluster.leader.drops = lambda _name, kind, _payload: kind == PeerKind.CLOCK
    step(cluster.machines, 2 * SECOND)
    opcode, took_ns = try_acquire(cluster, client)
    assert opcode == "B"
    assert RECHECK_NS <= took_ns < RECHECK_NS + 100 * MS


def test_grant_decided_just_before_a_step_is_not_held_over_into_a_closed_gate():
    cluster, client = serving()
    leader = cluster.leader
    leader.drops = lambda _name, kind, _payload: kind == PeerKind.CLOCK
    before = leader.up.raft.last_index

    def one_iteration():
        leader.up.session_data(client.session, frames.encode_q(0, 5, OWNER, b"seat"))
        step([leader], 2 * SECOND)
        leader.up._housekeeping(cluster.world.now_ns)

    leader.call(one_iteration)
    cluster.world.run(1)
    assert (leader.up.leadership.serving, leader.up.raft.last_index) == (None, before + 1)


def test_recheck_does_not_wait_for_a_frozen_follower():
    cluster, client = serving()
    cluster.followers[0].pause()
    step(cluster.machines, 2 * SECOND)
    opcode, took_ns = try_acquire(cluster, client)
    assert (opcode, took_ns < 10 * MS) == ("G", True)


def test_clock_that_keeps_stepping_away_costs_no_further_probes():
    cluster, _ = serving()
    follower, frames_seen = cluster.followers[0], []
    cluster.leader.drops = lambda *frame: frames_seen.append(frame[:2])
    for _ in range(100):
        step([follower], SECOND)
        cluster.world.run(50 * MS)
    assert frames_seen.count((follower.spec.name, PeerKind.CLOCK)) <= 13  # A probe and a reply each second.
