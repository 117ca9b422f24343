"""Acknowledgements on the leader's own link. design/architecture.md#reply-links has the invariants."""

import msgspec
import pytest

from tests.server.node.fake_shell import KIND_AT, OWNER
from tests.server.node.tokens import files, log_in, reply_to, start
from ticketing.common.units import MS, SECOND
from ticketing.protocol import frames
from ticketing.protocol.reports.revocations import fingerprint
from ticketing.server.node.peers.framing import PeerKind, encode_frame
from ticketing.server.raft import messages

FILES = files(1, "kept", "leaked") | {"listed_revoked": ()}


@pytest.fixture
def cluster():
    cluster = start(FILES, FILES, FILES)
    cluster.cover_all_leases()
    cluster.world.run(SECOND)
    return cluster


def link_of(machine, other, *, inbound):
    return next(
        link
        for link in machine.links
        if link.inbound == inbound and link.logic.peer and link.logic.peer.place == other.spec.name
    )


def watch(machine, hold=lambda link: False):
    """Return a growing list of what the machine sends, as (link, frame). Frames on a held link do not arrive."""
    sent, send = [], machine.send

    def record(link, frame):
        sent.append((link, frame))
        if not hold(link):
            send(link, frame)

    machine.send = record
    return sent


def raft_links(sent):
    """Return whether each Raft frame took an inbound link."""
    return {link.inbound for link, frame in sent if frame[KIND_AT] == PeerKind.RAFT}


def test_followers_acknowledge_on_the_leaders_link_and_send_no_more_markers(cluster):
    sent = [watch(machine) for machine in cluster.followers]
    assert reply_to(cluster, log_in(cluster.leader, "kept"), b"k") == "G"
    cluster.world.run(SECOND)
    for each in sent:
        assert raft_links(each) == {True}
        assert {frame[KIND_AT] for link, frame in each if link.inbound} == {PeerKind.RAFT}
        assert PeerKind.MARKER not in {frame[KIND_AT] for _, frame in each}


def test_before_version_3_only_the_dialer_sends():
    cluster = start(*[FILES | {"cluster_version": 2}] * 3)
    sent = watch(cluster.followers[0])
    cluster.world.run(SECOND)
    assert raft_links(sent) == {False}
    assert PeerKind.MARKER not in {frame[KIND_AT] for _, frame in sent}


@pytest.mark.parametrize("late_echo", [False, True])
def test_an_acknowledgement_does_not_overtake_a_revocation(cluster, late_echo):
    leader, (sender, absent) = cluster.leader, cluster.followers
    absent.pause()
    client = log_in(leader, "leaked")
    sent = watch(sender, hold=lambda link: not link.inbound)
    marker = sender.up.peers._marker
    sender.call(lambda: sender.up.revocations.learn([fingerprint("leaked")], "a test"))
    if late_echo:
        echo = encode_frame(PeerKind.ECHO, msgspec.msgpack.encode(marker))
        sender.call(lambda: sender.up.link_data(link_of(sender, leader, inbound=True), echo))
    client.send(frames.encode_q(0, 60, OWNER + 1, b"k"))
    cluster.world.run(50 * MS)
    assert not client.replies
    assert raft_links(sent) == {False}

    del sender.send
    for link, frame in sent:
        sender.send(link, frame)
    cluster.world.run(200 * MS)
    assert client.closed
    assert [reply[0] for reply in client.replies] == [frames.ERROR]
    sent = watch(sender)
    cluster.world.run(200 * MS)
    assert raft_links(sent) == {True}


def test_a_follower_without_its_own_link_acknowledges_nothing(cluster):
    """It could not pass on a revocation."""
    leader, follower = cluster.leader, cluster.followers[0]
    own = link_of(follower, leader, inbound=False)
    own.other = None  # The leader does not notice.
    sent = watch(follower, hold=lambda link: not link.inbound)
    follower.call(lambda: follower.up.peers.close(own, cluster.world.now_ns))
    cluster.world.run(300 * MS)
    assert raft_links(sent) == set()


def test_a_replaced_link_takes_its_unread_acknowledgements_with_it(cluster):
    leader, (follower, absent) = cluster.leader, cluster.followers
    absent.pause()
    client = log_in(leader, "kept")
    sent = watch(follower, hold=lambda link: link.inbound)
    client.send(frames.encode_q(0, 60, OWNER + 1, b"k"))
    cluster.world.run(10 * MS)
    unread = b"".join(frame for link, frame in sent if link.inbound)
    assert unread

    leader.drops = lambda _place, kind, _payload: kind in (PeerKind.RAFT, PeerKind.MARKER)
    del follower.send
    old, reply_link = link_of(leader, follower, inbound=True), link_of(leader, follower, inbound=False)
    own, old.other.other = old.other, None  # Its FIN does not arrive.
    follower.call(lambda: follower.up.peers.close(own, cluster.world.now_ns))
    cluster.world.until(lambda: not old.open)
    leader.call(lambda: leader.up.link_data(reply_link, unread))
    cluster.world.run(10 * MS)
    assert reply_link.open
    assert not client.replies

    leader.drops = lambda *_: False
    cluster.world.run(200 * MS)
    assert [reply[0] for reply in client.replies] == [frames.GRANTED_WAITED]


def test_other_data_on_an_outbound_link_closes_it(cluster):
    leader, follower = cluster.leader, cluster.followers[0]
    stale = encode_frame(
        PeerKind.RAFT, leader.up.local.member.domain_tag, messages.encode(messages.StaleTerm(9))
    )
    for machine, other, data in (
        (leader, follower, encode_frame(PeerKind.DISK, b"") + stale),
        (follower, cluster.followers[1], stale),
    ):
        link = link_of(machine, other, inbound=False)
        machine.call(lambda machine=machine, link=link, data=data: machine.up.link_data(link, data))
        cluster.world.run(SECOND)
        assert not link.open
        assert machine.logged("peer link closed") == 1
    assert cluster.leader is leader
    assert leader.up.raft.term < 9
