"""A new domain starts above all earlier fencing tokens, and only as far above as the evidence requires."""

import pytest

from tests.node.bootstrap.test_recovery import acquire, end_all, form, kill, rejoin, stop
from tests.node.fake_shell import formed
from ticketing.units import SECOND


def first_token(cluster):
    return cluster.machines[0].up.state.domain.first_token


@pytest.mark.parametrize("size", [3, 5])
@pytest.mark.parametrize("end", [stop, kill])
def test_repeated_restarts_keep_the_domain_date_close_to_the_clock(size, end):
    cluster = formed(size)
    start = first_token(cluster)
    for _ in range(7):
        _, token = acquire(cluster, 1)
        end_all(cluster, end)
        cluster.world.run(6 * SECOND)
        form(cluster)
        cluster.settle()
        assert first_token(cluster) > token
    assert (first_token(cluster) - start) >> 20 < 86_400


@pytest.mark.parametrize("end", [stop, kill])
@pytest.mark.parametrize("leader_state", ["kept", "lost", "outdated"])
def test_tokens_rise_after_a_domain_that_granted_more_than_the_margin(end, leader_state):
    cluster = formed()
    leader = cluster.leader
    outdated = leader.lease_bound
    if leader_state == "outdated":
        rejoin(cluster, cluster.followers[0])
    for machine in cluster.machines:
        machine.up.state.table.next_token += 1 << 36
    _, token = acquire(cluster, 5)
    # Only the leader's bound knows the recent tokens.
    for follower in cluster.followers:
        kill(follower)
    end(leader)
    leader.lease_bound = {"kept": leader.lease_bound, "lost": None, "outdated": outdated}[leader_state]
    form(cluster)
    assert first_token(cluster) > token
