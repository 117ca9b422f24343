"""Steps that the tests of recovery share."""

import msgspec
import pytest

from tests.server.node.fake_shell import OWNER, VirtualCluster
from ticketing.common.units import MS, SECOND
from ticketing.protocol import frames

every_size = pytest.mark.parametrize("size", [1, 3, 5])


def configure(machine, *, majority):
    machine.settings = msgspec.structs.replace(
        machine.settings, auto_recover=True, recover_with_majority=majority
    )


def started(size=3, *, majority=True):
    """Return a serving cluster with `auto_recover`, by default by a majority."""
    cluster = VirtualCluster(size, resume_ns=900 * SECOND)
    for machine in cluster.machines:
        configure(machine, majority=majority)
    cluster.start()
    cluster.settle()
    return cluster


def acquire(cluster, lease_s, key=b"seat"):
    client = cluster.connect(cluster.leader)
    return client, cluster.request(client, frames.encode_q(0, lease_s, OWNER, key), b"G")[1]


def stop(machine):
    machine.up.begin_stop(force=True)
    machine.kill()


def kill(machine):
    machine.kill()


def end_all(cluster, end):
    for machine in cluster.machines:
        end(machine)


def waits_s(cluster):
    return [machine.up.status().serves_in_s for machine in cluster.machines]


def form(cluster):
    """Start the stopped nodes, form a new domain, and return the wait that all nodes agree on."""
    earlier = {None, *(machine.up.status().domain for machine in cluster.machines if machine.node)}
    for machine in cluster.machines:
        if machine.node is None:
            machine.start()
    proposer = cluster.machines[0]
    proposer.call(lambda: proposer.up.form(first=False, first_token=0))
    cluster.world.until(lambda: proposer.up.state and proposer.up.status().domain not in earlier, 40 * SECOND)
    cluster.world.run(50 * MS)
    waits = waits_s(cluster)
    assert max(waits) - min(waits) < 1
    return min(waits)


def rejoin(cluster, machine):
    machine.kill()
    machine.start()
    cluster.world.run(6 * SECOND)
    assert machine.up.raft.configuration.is_voter(machine.up.member)


def grant_many(cluster, count):
    """Advance every table as `count` grants would, at about 100,000 a second."""
    for _ in range(count >> 14):
        for machine in cluster.machines:
            machine.up.state.table.next_token += 1 << 14
        cluster.world.run(160 * MS)
