"""What real `state/` directories prove after an interrupted recovery, a long stop or a move."""

from random import Random

import msgspec
import pytest

from tests.server.node.bootstrap.real_files import use_real_files
from tests.server.node.bootstrap.steps import acquire, end_all, kill, stop, waits_s
from tests.server.node.fake_shell import VirtualCluster
from tests.server.node.steps import voter
from ticketing.common.units import MS, SECOND
from ticketing.protocol import frames

LEASE_S = 60
WRITES = 18
"""Each of three nodes writes its old bound, the floor, the record, the floor again, and its new bound twice."""


@pytest.fixture
def cluster(monkeypatch, tmp_path):
    use_real_files(monkeypatch)
    cluster = VirtualCluster()
    for host in cluster.machines:
        host.install(tmp_path)
        host.settings = msgspec.structs.replace(host.settings, auto_recover=True)
    cluster.start()
    cluster.settle()
    return cluster


def run_writes(cluster, count):
    goal = sum(host.writes for host in cluster.machines) + count
    cluster.world.until(lambda: sum(host.writes for host in cluster.machines) >= goal, 40 * SECOND)


def reboot(hosts):
    for host in hosts:
        host.kill()
        host.boots += 1
    for host in hosts:
        host.start()


def await_leader(cluster, within_s):
    cluster.world.until(
        lambda: all(voter(host) and host.up.raft.leader for host in cluster.machines), within_s * SECOND
    )
    cluster.world.run(50 * MS)


def check_wait(cluster, granted_ns, token):
    left_s = LEASE_S - (cluster.world.now_ns - granted_ns) / SECOND
    assert all(left_s <= wait_s <= LEASE_S + 1 for wait_s in waits_s(cluster))
    assert all(host.up.state.table.next_token > token for host in cluster.machines)


@pytest.mark.costly(quick=2)
@pytest.mark.parametrize("crashing", ["abc", "a", "c"])
@pytest.mark.parametrize("writes", range(1, WRITES + 1))
def test_a_crash_after_any_write_of_a_recovery_costs_no_operator_and_no_longer_wait(
    cluster, writes, crashing
):
    granted_ns, (_, token) = cluster.world.now_ns, acquire(cluster, LEASE_S)
    reboot(cluster.machines)
    run_writes(cluster, writes)
    if writes == WRITES:
        assert not any(host._writes for host in cluster.machines), "raise WRITES"
        assert all(map(voter, cluster.machines))
    reboot([host for host in cluster.machines if host.spec.name in crashing])
    await_leader(cluster, 8)
    check_wait(cluster, granted_ns, token)


@pytest.mark.costly(quick=1)
@pytest.mark.parametrize("seed", range(8))
def test_a_crash_loop_ends_in_a_recovery(cluster, seed):
    rng = Random(seed)
    granted_ns, (_, token) = cluster.world.now_ns, acquire(cluster, LEASE_S)
    reboot(cluster.machines)
    for _ in range(3):
        for host in cluster.machines:
            host.stores_after_ns = rng.choice((1, 5, 40)) * MS
        for crashing in (rng.sample(cluster.machines, 1), cluster.machines):
            run_writes(cluster, rng.randrange(WRITES))
            reboot(crashing)
    await_leader(cluster, 8)
    check_wait(cluster, granted_ns, token)


def test_a_lease_counts_although_only_its_leader_has_a_bound_for_the_recovered_domain(cluster):
    reboot(cluster.machines)
    cluster.world.until(lambda: cluster.machines[0].up.state)
    for host in cluster.machines[1:]:
        host.disk_fails = True
    cluster.settle()
    granted_ns, (_, token) = cluster.world.now_ns, acquire(cluster, LEASE_S)
    reboot(cluster.machines)
    assert len({host.settings.lease_bound.epoch.domain_id for host in cluster.machines}) == 2
    for host in cluster.machines:
        host.disk_fails = False
    await_leader(cluster, 8)
    check_wait(cluster, granted_ns, token)


@pytest.mark.parametrize(
    ("boots", "moves", "down_s", "resume_s", "waits"),
    [
        (0, 0, 3600, 900, False),
        (1, 0, 100, 900, False),
        (1, 0, 100, 0, False),
        (1, 0, 100, 50, True),
        (1, 0, 3600, 0, True),
        (1, 0, -100, 900, True),
        (1, 1, 5, 900, True),
    ],
)
def test_a_clean_stop_that_may_be_a_restored_snapshot_waits_for_the_longest_recent_lease(
    cluster, boots, moves, down_s, resume_s, waits
):
    client, token = acquire(cluster, LEASE_S)
    cluster.request(client, frames.encode_release(token, b"seat"), b"R")
    end_all(cluster, stop)
    for host in cluster.machines:
        host.boots, host.moves, host.wall_offset_ns = boots, moves, down_s * SECOND
        host.settings = msgspec.structs.replace(host.settings, resume_ns=resume_s * SECOND)
    for end in (kill, stop):  # A start that forms no domain must not lose the doubt.
        cluster.start()
        end_all(cluster, end)
    cluster.start()
    await_leader(cluster, 8)
    assert waits_s(cluster) == pytest.approx([LEASE_S * waits] * 3, abs=1)
