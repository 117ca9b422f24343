"""Every leadership transfer chooses its target by the same rule."""

import pytest

from tests.server.node.fake_shell import formed
from tests.server.node.membership.model import ModelCluster
from tests.server.node.tokens import FIRST, SECOND_FILES, push, start
from ticketing.common.units import MS, SECOND
from ticketing.server.node.peers.framing import PeerKind


@pytest.mark.parametrize(
    "flaw", [{"linked": False}, {"can_lead": False}, {"answered_ns": 0}, "leaving", "stopping"]
)
def test_most_up_to_date_eligible_voter_comes_first(flaw):
    model = ModelCluster()
    behind, ahead = model.voter(2), model.voter(3)
    model.processes[ahead].match += 1
    view = model.view()
    assert view.successors(model.now) == [ahead, behind]
    if isinstance(flaw, dict):
        view.peers[ahead] = view.peers[ahead]._replace(**flaw)
    else:
        view = view._replace(**{flaw: (ahead,)})
    assert view.successors(model.now) == [behind]


@pytest.mark.parametrize("cause", ["operator", "shutdown", "clock"])
def test_transfer_skips_a_linked_voter_that_does_not_respond(cause):
    cluster = formed()
    leader, (silent, healthy) = cluster.leader, cluster.followers
    silent.drops = lambda _name, kind, _payload: kind == PeerKind.RAFT
    cluster.world.run(3 * SECOND)
    if cause == "clock":
        leader.wall_offset_ns = 2 * SECOND
    else:
        leader.call(leader.up.begin_stop if cause == "shutdown" else lambda: leader.up.transfer(None))
    cluster.world.until(lambda: cluster.serving() == [healthy], 500 * MS)


@pytest.mark.parametrize("position", [0, 1])
def test_voter_with_the_current_tokens_comes_first(position):
    cluster = start(FIRST, FIRST, FIRST)
    leader, followers = cluster.leader, cluster.followers
    push([leader, followers[position]], SECOND_FILES)
    cluster.world.run(SECOND)
    leader.call(lambda: leader.up.transfer(None))
    cluster.world.run(500 * MS)
    assert cluster.leader is followers[position]


@pytest.mark.parametrize("lag_ms", [0, 5])
def test_followers_name_the_new_leader_before_its_next_heartbeat(lag_ms):
    """A follower that lags is still being probed when the leader begins to serve."""
    cluster = formed()
    former, (successor, lagging) = cluster.leader, cluster.followers
    if lag_ms:
        lagging.pause()
    former.call(lambda: former.up.transfer(successor.spec.name))
    cluster.world.run(5 * MS)
    assert cluster.serving() == [successor]
    cluster.world.run(lag_ms * MS)
    lagging.resume()
    cluster.world.run(5 * MS)
    assert {machine.up.clients.leader_address for machine in cluster.machines} == {successor.spec.client}
