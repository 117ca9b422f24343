"""Fencing tokens rise with a right clock or with intact files. `test_state_sequences.py` mixes the faults."""

import pytest

from tests.server.node.bootstrap.steps import acquire, end_all, every_size, form, grant_many, kill, stop
from tests.server.node.fake_shell import formed
from ticketing.common.units import MS, SECOND
from ticketing.server.node.state.initial import clock_token

DAY_NS = 86_400 * SECOND


def first_token(cluster):
    return cluster.machines[0].up.state.domain.first_token


def set_clocks(cluster, offset_ns):
    for machine in cluster.machines:
        machine.wall_offset_ns = offset_ns


@pytest.mark.costly(quick=1)
@every_size
@pytest.mark.parametrize("end", [stop, kill])
def test_immediate_restarts_never_put_tokens_ahead_of_the_clock(size, end):
    cluster = formed(size)
    for _ in range(7):
        before = first_token(cluster)
        end_all(cluster, end)
        form(cluster)
        assert before < first_token(cluster) <= clock_token(cluster.machines[0].wall_ns() // MS)


@pytest.mark.costly(quick=1)
@pytest.mark.parametrize(("size", "leader_state"), [(1, "kept"), (3, "kept"), (3, "lost")])
def test_tokens_rise_under_a_clock_that_was_set_back(size, leader_state):
    cluster = formed(size)
    leader = cluster.leader
    grant_many(cluster, 1 << 22)
    _, token = acquire(cluster, 5)
    end_all(cluster, kill)
    if leader_state == "lost":
        leader.disk.clear()
    set_clocks(cluster, -DAY_NS)
    form(cluster)
    assert token < first_token(cluster) < token + (1 << 21)


def test_an_estimate_for_old_files_ends_when_the_node_has_rejoined():
    cluster = formed()
    upgraded = cluster.followers[0]
    kill(upgraded)
    upgraded.disk["floor.json"] = b'{"first_token": "%d", "formed": "0"}' % first_token_of(cluster.leader)
    upgraded.wall_offset_ns = -DAY_NS
    upgraded.start()
    assert upgraded.up.bootstrap.token_mark() > first_token_of(cluster.leader) + (1 << 39)
    upgraded.wall_offset_ns = 0
    cluster.world.run(6 * SECOND)
    end_all(cluster, kill)
    form(cluster)
    assert first_token(cluster) <= clock_token(upgraded.wall_ns() // MS)


def first_token_of(machine):
    return machine.up.state.domain.first_token
