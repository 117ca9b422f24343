"""Bootstrap, grants and failover on whole nodes."""

from tests.server.node.fake_shell import OWNER, VirtualCluster, formed
from ticketing.common.units import MS, SECOND
from ticketing.protocol import frames


def test_first_node_leads_without_an_election_timeout() -> None:
    cluster = VirtualCluster()
    cluster.start()
    world = cluster.world
    world.until(lambda: all(machine.up.raft is not None for machine in cluster.machines))
    world.run(50 * MS)
    raft = cluster.machines[0].up.raft
    assert raft is not None
    assert raft.leader == raft.me


def test_a_free_key_is_granted_and_handed_to_the_head_of_its_queue() -> None:
    cluster = formed()
    first, second = cluster.connect(cluster.leader), cluster.connect(cluster.leader)
    grant = cluster.request(first, frames.encode_q(10, 10, OWNER + 1, b"k"), b"G")
    second.send(frames.encode_q(10, 10, OWNER + 2, b"k"))
    cluster.world.run(SECOND)
    assert second.replies == []
    first.send(frames.encode_release(grant[1], b"k"))
    cluster.world.run(20 * MS)
    assert first.opcodes() == "GR"
    (handed,) = second.replies_with(frames.GRANTED_WAITED)
    assert handed[1] == grant[1] + 1
    assert 1_000 <= handed[3] <= 1_010


def test_a_standalone_node_serves() -> None:
    cluster = formed(1)
    client = cluster.connect(cluster.leader)
    assert client.handshake.leader == cluster.leader.spec.client
    cluster.world.run(5 * SECOND)
    assert cluster.request(client, frames.encode_acquire(0, 10, OWNER + 1, b"k"), b"A")[2] == OWNER + 1


def test_standalone_node_defers_requests_until_it_serves() -> None:
    cluster = VirtualCluster(1)
    cluster.start()
    machine = cluster.machines[0]
    client = machine.connect()
    client.machine.world.until(lambda: client.ready)
    assert client.handshake.leader == machine.spec.client
    client.send(frames.encode_q(0, 10, OWNER + 1, b"k"))
    cluster.world.until(lambda: client.replies_with(frames.GRANTED_WAITED))
    assert client.opcodes() == "G"


def test_large_batch_is_split_into_entries() -> None:
    cluster = formed()
    cluster.cover_all_leases()
    client = cluster.connect(cluster.leader)
    count = 4_000
    keys = [b"%0100d" % number for number in range(count)]
    before = cluster.leader.up.raft
    assert before is not None
    index = before.last_index
    client.send(b"".join(frames.encode_q(10, 10, OWNER + n, key) for n, key in enumerate(keys)))
    cluster.world.until(lambda: len(client.replies_with(frames.GRANTED_WAITED)) == count)
    raft = cluster.leader.up.raft
    assert raft is not None
    assert 2 <= raft.last_index - index <= 10
    assert [reply[4] for reply in client.replies] == keys


def test_killed_leader_is_replaced_quickly_and_leases_continue() -> None:
    cluster = formed()
    leader = cluster.leader
    client = cluster.connect(leader)
    token = cluster.request(client, frames.encode_q(0, 10, OWNER + 1, b"k"), b"G")[1]
    granted_ns = cluster.world.now_ns
    leader.kill()
    before_ns = cluster.world.now_ns
    cluster.world.until(lambda: cluster.serving())
    assert cluster.world.now_ns - before_ns < 300 * MS
    cluster.settle()
    other = cluster.connect(cluster.leader)
    grant = cluster.request(other, frames.encode_q(30, 10, OWNER + 2, b"k"), b"G")
    assert grant[1] > token
    assert 10 * SECOND <= cluster.world.now_ns - granted_ns + 10 * MS < 11 * SECOND
