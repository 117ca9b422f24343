"""State checksums at a requested index."""

import pytest

from tests.server.node.fake_shell import OWNER, Machine, VirtualCluster, formed
from ticketing.common.units import MS, SECOND
from ticketing.protocol import frames
from ticketing.server.node.errors import CannotError
from ticketing.server.node.state.checksums import REACH_NS, REQUESTS_MAX, StateChecksum

Results = dict[str, StateChecksum | None]


def request_all(cluster: VirtualCluster, index: int) -> Results:
    results: Results = {}

    def request(machine: Machine) -> None:
        machine.call(
            lambda: machine.up.operations.checksum(
                index, lambda found: results.__setitem__(machine.spec.name, found)
            )
        )

    for machine in cluster.machines:
        request(machine)
    return results


def state_of(machine: Machine) -> tuple[int, int]:
    state = machine.up.state
    assert state is not None
    return state.applied_index, state.checksum()


def grants(cluster: VirtualCluster, count: int) -> None:
    """Acquire locks with one log entry each."""
    client = cluster.connect(cluster.leader)
    for number in range(count):
        client.send(frames.encode_acquire(0, 60, OWNER | number + 1, b"key-%d" % number))
        cluster.world.run(3 * MS)


def test_idle_nodes_use_their_current_index() -> None:
    cluster = formed()
    grants(cluster, 5)
    cluster.world.run(SECOND)
    results = request_all(cluster, 0)
    cluster.world.until(lambda: len(results) == 3)
    ((index, checksum),) = {state_of(machine) for machine in cluster.machines}
    assert set(results.values()) == {StateChecksum(index, checksum, 5)}


def test_busy_nodes_use_the_requested_index() -> None:
    cluster = formed()
    grants(cluster, 3)
    before = max(state_of(machine)[0] for machine in cluster.machines)
    results = request_all(cluster, before + 5)
    cluster.world.run(2 * MS)
    assert results == {}
    grants(cluster, 20)
    cluster.world.until(lambda: len(results) == 3)
    (found,) = set(results.values())
    assert found is not None
    assert found.applied_index == before + 5
    assert all(state_of(machine)[1] != found.checksum for machine in cluster.machines), (
        "the nodes have advanced"
    )


def test_request_for_a_distant_index_times_out() -> None:
    cluster = formed()
    index, checksum = state_of(cluster.leader)
    results = request_all(cluster, index + 1000)
    cluster.world.run(REACH_NS - 100 * MS)
    assert results == {}
    seen_ns = cluster.world.now_ns
    assert cluster.leader.up.next_deadline_ns() > seen_ns + MS, "waiting must not poll"
    cluster.world.run(SECOND)
    assert set(results.values()) == {StateChecksum(index, checksum, 0)}


def test_diverged_state_has_a_different_checksum() -> None:
    cluster = formed()
    grants(cluster, 3)
    cluster.world.run(SECOND)
    odd = cluster.followers[0]
    state = odd.up.state
    assert state is not None
    next(iter(state.table.held.values())).granted_wall_ms += 1
    results = request_all(cluster, 0)
    cluster.world.until(lambda: len(results) == 3)
    assert len({found.applied_index for found in results.values() if found is not None}) == 1
    sums = {place: found.checksum for place, found in results.items() if found is not None}
    assert sums.pop(odd.spec.name) not in sums.values()
    assert len(set(sums.values())) == 1


def test_requests_are_bounded_and_fail_without_membership() -> None:
    cluster = formed()
    operations = cluster.leader.up.operations
    results: list[StateChecksum | None] = []
    for _ in range(REQUESTS_MAX):
        operations.checksum(1 << 60, results.append)
    with pytest.raises(CannotError, check=lambda error: error.code == "busy"):
        operations.checksum(0, results.append)
    cluster.leader.up._leave_for(cluster.leader.up.bootstrap.protocol.recorded)
    assert results == [None] * REQUESTS_MAX
    with pytest.raises(CannotError, check=lambda error: error.code == "no_leader"):
        operations.checksum(0, results.append)
