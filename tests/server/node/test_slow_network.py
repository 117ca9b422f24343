"""The round trip that docs/operations/place-the-nodes.md says the default timing tolerates."""

from tests.server.node import fake_shell
from ticketing.common.units import MS, SECOND
from ticketing.protocol import frames


def test_a_cluster_keeps_and_replaces_its_leader_at_a_round_trip_of_200_ms(monkeypatch):
    monkeypatch.setattr(fake_shell, "LATENCY_NS", 100 * MS)
    cluster = fake_shell.formed()
    leader, term = cluster.leader, cluster.leader.up.raft.term
    cluster.world.run(20 * SECOND)
    assert cluster.leader.up.raft.term == term
    assert sorted(member.response_ms for member in leader.up.status().raft.members) == [0, 200, 200]
    leader.kill()
    cluster.settle()
    assert cluster.request(cluster.connect(cluster.leader), frames.encode_q(10, 10, 1 << 40, b"k"), b"G")
