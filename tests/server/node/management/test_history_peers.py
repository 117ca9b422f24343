"""Which peers a node may copy the history from."""

from tests.server.node.fake_shell import VirtualCluster
from ticketing.common.units import MS
from ticketing.protocol.releases import FINISHED, WEIGHTS


def test_follower_asks_the_leader_last_and_only_with_cluster_version_3():
    cluster = VirtualCluster()
    for machine in cluster.machines:
        machine.start()
    cluster.settle()
    leader = cluster.leader
    follower = next(each for each in cluster.machines if each is not leader)
    asking, answering, heard = follower.up.history_peers, leader.up.history_peers, []
    answering.on_frame = lambda _incarnation, payload: heard.append(payload)
    for version in FINISHED, WEIGHTS:
        follower.up.local.cluster_version = leader.up.local.cluster_version = version
        names = [peer.name for peer in asking.sources()]
        assert names[1:] == [leader.spec.name] if version == FINISHED else not names
        asking.send(leader.up.local.incarnation, b"%d" % version)
        cluster.world.run(100 * MS)
    assert heard == [b"3"]
