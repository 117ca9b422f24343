"""Which TLS certificates are valid for which node name, including when a node moves to another host."""

from collections.abc import Callable

import msgspec
import pytest

from tests.server.node.fake_shell import FakeLink, Machine, VirtualCluster, formed
from tests.server.node.steps import moved, voter
from ticketing.common.units import MS, SECOND
from ticketing.server.node.membership.address_book import MOVES_VALID_NS
from ticketing.server.node.membership.messages import DialMe, JoinResponse, JoinVerdict, Moves, encode
from ticketing.server.node.membership.node_lists import HAND_OVER_NS
from ticketing.server.node.membership.replacement import Replacement
from ticketing.server.node.peers.framing import PeerKind, encode_frame
from ticketing.server.node.settings import NodeSpec

Certify = Callable[[Machine, tuple[str, ...]], None]


@pytest.fixture
def certify(monkeypatch: pytest.MonkeyPatch) -> Certify:
    """Give a machine a certificate for these hosts. A machine without one is not checked."""
    hosts: dict[Machine, tuple[str, ...]] = {}

    def certifies(link: FakeLink, address: str) -> bool:
        if link.other is None or link.other.machine not in hosts:
            return True
        return address.rpartition(":")[0] in hosts[link.other.machine]

    monkeypatch.setattr(FakeLink, "certifies", certifies)
    return hosts.__setitem__


def has_inbound_link(at: Machine, place: str) -> bool:
    """Return whether the named node has an authenticated inbound link to this machine."""
    return any(
        link.inbound and link.logic.peer is not None and link.logic.peer.place == place for link in at.links
    )


def test_certificate_of_another_node_is_refused_and_both_ends_log_it(certify: Certify) -> None:
    cluster = VirtualCluster()
    a, b, c = cluster.machines
    for machine in (a, b, c):
        certify(machine, (machine.spec.name,))
    certify(c, ("b",))  # stolen from b, or copied there by mistake
    cluster.start()
    cluster.world.run(5 * SECOND)
    assert not has_inbound_link(a, "c")
    assert not cluster.serving()
    assert a.logged("peer link refused")
    logged = [facts for _, event, facts in a.lines if event == "peer link refused"]
    assert any(f["reason"] == "other_certificate" and "c:6225" in str(f["detail"]) for f in logged)
    theirs = [facts for _, event, facts in c.lines if event == "peer link refused"]
    assert any(facts["reason"] == "other_certificate" for facts in theirs)
    certify(c, ("c",))
    cluster.world.until(cluster.serving)


def test_node_moves_with_a_certificate_that_also_names_its_old_host(certify: Certify) -> None:
    cluster = formed()
    follower = cluster.followers[0]
    place = follower.spec.name
    new = moved(cluster, place, "new")
    certify(new, ("new", place))
    new.start()
    cluster.world.until(lambda: follower.stopped is not None)
    assert follower.stopped is not None
    assert follower.stopped[0] == 12
    cluster.world.run(2 * SECOND)
    assert new.up.raft is not None
    assert new.up.raft.configuration.is_voter(new.up.raft.me)

    # The new host is now known, so the next certificate can drop the old one.
    certify(new, ("new",))
    for link in [link for link in new.links if not link.inbound]:
        new.up.peers.close(link, cluster.world.now_ns)
    new.end_iteration()
    cluster.world.run(2 * SECOND)
    assert has_inbound_link(cluster.leader, place)


def announce(cluster, spec):
    leader, command_id = cluster.leader, f"move {spec.name}"
    leader.call(
        lambda: leader.up.operations.replace(spec.name, command_id=command_id, who="", why="", peer=spec.peer)
    )


@pytest.mark.parametrize("role", ["leader", "follower", "dead"])
def test_announced_move_needs_only_the_new_hosts_name(certify: Certify, role: str) -> None:
    cluster = formed()
    old = cluster.leader if role == "leader" else cluster.followers[0]
    if role == "dead":
        old.kill()
    new = moved(cluster, old.spec.name, "new", generation=1)
    certify(new, ("new",))
    announce(cluster, new.spec)
    cluster.world.run(2 * MOVES_VALID_NS)
    new.start()
    cluster.world.until(lambda: voter(new))
    assert not [facts for _, _, facts in new.lines if facts.get("reason") == "other_certificate"]


def test_announcement_covers_one_node_and_host_until_it_is_undone() -> None:
    cluster = formed()
    leader, (old, other) = cluster.leader, cluster.followers
    name = old.spec.name
    announce(cluster, old.spec._replace(peer="new:6225"))
    cluster.world.run(SECOND)
    assert other.up.addresses.addresses_of(name) == [old.spec.peer, "new:6225"]
    assert other.up.addresses.addresses_of(leader.spec.name) == [leader.spec.peer]
    leader.call(lambda: leader.up.operations.undo(name, command_id="", who="", why=""))
    cluster.world.run(MOVES_VALID_NS + SECOND)
    assert [each.up.addresses.addresses_of(name) for each in (leader, other)] == [[old.spec.peer]] * 2


def test_only_the_leader_can_announce_a_move() -> None:
    cluster = formed()
    sender, receiver = cluster.followers
    spec = cluster.leader.spec
    payload = encode(Moves({spec.name: sender.spec.peer}))
    assert sender.up.peers.send(receiver.up.incarnation, PeerKind.MOVES, payload)
    cluster.world.run(SECOND)
    assert receiver.up.addresses.addresses_of(spec.name) == [spec.peer]


def test_node_moves_to_a_host_that_another_node_has_left() -> None:
    """The other nodes' configuration files still have the original addresses of both."""
    cluster = formed()
    leader, (first, second) = cluster.leader, cluster.followers
    host = first.spec.name
    spare = moved(cluster, host, "spare")
    spare.start()
    cluster.world.until(lambda: first.stopped is not None)
    first.kill()
    cluster.settle()
    new = moved(cluster, second.spec.name, host, 78)
    places = (spare.spec if known.name == host else known for known in new.settings.places)
    new.settings = msgspec.structs.replace(new.settings, places=tuple(places))
    new.start()
    cluster.world.until(lambda: second.stopped is not None)
    cluster.world.until(
        lambda: new.up.raft is not None and new.up.raft.configuration.is_voter(new.up.raft.me)
    )
    assert leader is cluster.leader
    assert new.spec.peer == first.spec.peer


def test_voter_that_missed_a_move_can_still_elect_the_moved_node(
    certify: Certify, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A living majority must be able to elect even if the leader did not wait for this voter."""
    monkeypatch.setattr(Replacement, "_other_voter_missing", lambda *_: None)
    cluster = formed()
    teller, (moving, asleep) = cluster.leader, cluster.followers
    place = moving.spec.name
    for machine in cluster.machines:
        certify(machine, (machine.spec.name,))
    asleep.pause()
    asleep.cut = True
    new = moved(cluster, place, "new")
    certify(new, ("new", place))
    new.start()
    cluster.world.until(lambda: moving.stopped is not None)
    teller.kill()
    asleep.cut = False
    asleep.resume()
    cluster.world.until(lambda: new.up.lead is not None and new.up.lead.serving)
    assert asleep.up.handshakes.addresses_of(place) == [moving.spec.peer, new.spec.peer]


def test_dial_back_address_must_match_the_certificate(certify: Certify) -> None:
    cluster = formed()
    leader, follower = cluster.leader, cluster.followers[0]
    place, incarnation = follower.spec.name, follower.up.incarnation
    certify(follower, (place,))
    link = next(link for link in leader.links if link.inbound and link.logic.peer.place == place)

    def dials_after(address: str, incarnation: int = incarnation) -> bool:
        logged = encode(DialMe(place, incarnation, address))
        leader.call(lambda: leader.up.link_data(link, encode_frame(PeerKind.MEMBERSHIP, logged)))
        cluster.world.run(100 * MS)
        return address in leader.up.addresses.learned_targets()

    assert not dials_after("elsewhere:6225")
    assert leader.logged("asks to be dialled at an address that it has no certificate for") == 1
    certify(follower, (place, "elsewhere"))
    assert not dials_after("elsewhere:6225", incarnation + 1)
    assert dials_after("elsewhere:6225")


def test_node_cannot_move_by_its_own_claim(certify: Certify) -> None:
    """A self-reported address proves nothing, because every node's certificate names some host."""
    cluster = formed()
    follower = cluster.followers[0]
    new = moved(cluster, follower.spec.name, "new")
    certify(new, ("new",))
    new.start()
    cluster.world.run(10 * SECOND)
    assert follower.stopped is None
    assert new.up.raft is None
    assert cluster.leader.logged("peer link refused")


def test_join_address_must_match_the_certificate(certify: Certify) -> None:
    cluster = formed()
    follower = cluster.followers[0]
    place = follower.spec.name
    new = moved(cluster, place, "new")
    certify(new, (place,))
    new.start()
    cluster.world.run(10 * SECOND)
    assert follower.stopped is None
    assert cluster.leader.logged("asks for its place at an address that it has no certificate for")


def test_moved_leader_is_found_by_a_process_with_its_old_address(
    certify: Certify,
) -> None:
    """A node with outdated configuration restarts while the moved node is the leader."""
    cluster = formed()
    moving, other = cluster.followers
    place = moving.spec.name
    for machine in cluster.machines:
        certify(machine, (machine.spec.name,))
    new = moved(cluster, place, "new")
    certify(new, ("new", place))
    new.start()
    cluster.world.until(lambda: moving.stopped is not None)
    cluster.world.run(2 * SECOND)
    certify(new, ("new",))  # the certificate has been reissued
    former = cluster.leader
    former.call(lambda: former.up.transfer(place))
    cluster.world.until(lambda: new.node is not None and new.node.lead is not None and new.node.lead.serving)
    other.kill()
    assert [known.peer for known in other.settings.places if known.name == place] == [f"{place}:6225"]
    process = other.start()
    cluster.world.until(
        lambda: process.raft is not None and process.raft.configuration.is_voter(process.raft.me)
    )
    assert other.logged("dialling the leader where it is said to be") == 1
    assert process.peers.missing() == [], "a node is missing only if all its addresses are unreachable"


def test_leader_hint_expires_once_the_members_are_known(certify: Certify) -> None:
    """Otherwise a host that the node has since left could impersonate it."""
    cluster = formed()
    leader, (teller, other) = cluster.leader, cluster.followers
    place = leader.spec.name
    other.kill()
    process = other.start()
    cluster.world.until(lambda: len(process.peers.reachable()) == 2)
    peer = next(peer for peer in process.peers.reachable() if peer.place == teller.spec.name)
    told = JoinResponse(process.incarnation, JoinVerdict.NOT_LEADING, "", place, "passing:6225")
    link = FakeLink(other, "", inbound=True, purpose="peer")
    other.call(
        lambda: process.router.peer_message(
            peer, link, PeerKind.MEMBERSHIP, encode(told), cluster.world.now_ns
        )
    )
    cluster.world.run(MS)
    assert "passing:6225" in process.handshakes.addresses_of(place)
    cluster.world.until(
        lambda: process.raft is not None and process.raft.configuration.is_voter(process.raft.me)
    )
    assert "passing:6225" not in process.handshakes.addresses_of(place)


def test_hinted_leader_must_authenticate_like_any_peer(
    certify: Certify,
) -> None:
    cluster = formed()
    leader, (teller, other) = cluster.leader, cluster.followers
    stray = moved(cluster, leader.spec.name, "stray")
    stray.settings = msgspec.structs.replace(stray.settings, peer_secrets=(b"another secret",))
    stray.start()
    other.kill()
    process = other.start()
    cluster.world.until(lambda: len(process.peers.reachable()) == 2)
    peer = next(peer for peer in process.peers.reachable() if peer.place == teller.spec.name)
    lie = JoinResponse(process.incarnation, JoinVerdict.NOT_LEADING, "", leader.spec.name, "stray:6225")
    link = FakeLink(other, "", inbound=True, purpose="peer")
    other.call(
        lambda: process.router.peer_message(
            peer, link, PeerKind.MEMBERSHIP, encode(lie), cluster.world.now_ns
        )
    )
    cluster.world.until(
        lambda: process.raft is not None and process.raft.configuration.is_voter(process.raft.me)
    )
    refused = [facts for _, event, facts in other.lines if event == "peer link refused"]
    assert {(facts["remote"], facts["reason"]) for facts in refused} == {("stray:6225", "wrong_secret")}


def test_retired_host_exits_although_its_certificate_is_no_longer_known(certify: Certify) -> None:
    cluster = formed()
    old = cluster.followers[0]
    name = old.spec.name
    old.kill()
    new = moved(cluster, name, "elsewhere", generation=1)
    certify(old, (name,))
    certify(new, (name, "elsewhere"))
    new.start()
    cluster.world.until(lambda: cluster.leader.up.addresses.addresses_of(name) == ["elsewhere:6225"])
    cluster.world.run(SECOND)
    old.start()
    cluster.world.until(lambda: old.node is None, HAND_OVER_NS + SECOND)
    assert old.stopped[0] == 12


def test_only_a_planned_resize_makes_a_new_nodes_certificate_valid(certify: Certify) -> None:
    cluster = formed()
    leader = cluster.leader
    added = [NodeSpec(name, f"{name}:5225", f"{name}:6225", f"{name}:7225", 1) for name in "de"]
    places = (*leader.settings.places, *added)
    new = Machine(
        cluster.world, msgspec.structs.replace(leader.settings, place="d", places=places, permit=""), 9
    )
    certify(new, ("d",))
    new.start()
    cluster.world.run(2 * SECOND)
    assert not has_inbound_link(leader, "d")
    leader.call(lambda: leader.up.operations.resize(added, (), generation=1, who="kim", why=""))
    cluster.world.until(lambda: new.up.raft is not None)
