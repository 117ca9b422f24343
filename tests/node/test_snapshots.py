"""Snapshots from one whole node to another (spec 6, 7, 9)."""

from __future__ import annotations

import msgspec
import pytest

from tests.node.fake_shell import OWNER, Cluster, FakeLink, Machine, formed
from ticketing.locks.table.restore import BadSnapshot, SnapshotLoader
from ticketing.locks.table.table import LockTable
from ticketing.node.peers.framing import PeerKind, encode_frame
from ticketing.node.peers.links import LinkState
from ticketing.node.snapshots import stream as snapshots
from ticketing.node.state.members import Members
from ticketing.node.state.replicated import DomainInfo
from ticketing.protocol import frames
from ticketing.raft.types import Base, Configuration, Member, RaftSettings
from ticketing.units import MS, SECOND

SMALL_LOG = RaftSettings(log_keep_bytes=2_000)


def hold(cluster: Cluster, keys: range, lease: int = 100) -> None:
    """Has these keys held by a client of the leader."""
    client = cluster.connect(cluster.leader)
    for n in keys:
        client.send(frames.encode_q(0, lease, OWNER + 1 + n, b"k%d" % n))
        cluster.world.run(MS)
    cluster.world.run(50 * MS)
    assert len(client.said(frames.GRANTED_WAITED)) == len(keys)


def rejoined(machine: Machine) -> bool:
    raft = machine.up.raft
    return raft is not None and raft.configuration.is_voter(raft.me) and not raft.configuration.joint


def restarted(cluster: Cluster, machine: Machine) -> None:
    """Kills a process and starts the next one of its place; until it is a voter."""
    machine.kill()
    cluster.world.run(2 * SECOND)
    machine.start()
    cluster.world.until(lambda: rejoined(machine), 20 * SECOND)


def same_state(cluster: Cluster) -> bool:
    sums = {m.up.state.checksum() for m in cluster.machines if m.node is not None and m.up.state is not None}
    return len(sums) == 1


def test_a_process_that_starts_again_is_a_voter_within_seconds_and_holds_the_same_state() -> None:
    cluster = formed(raft=SMALL_LOG)
    hold(cluster, range(100))
    follower = cluster.followers[0]
    former = follower.up.member
    restarted(cluster, follower)
    cluster.world.run(SECOND)
    assert follower.up.member.node_id == 4
    assert former not in cluster.leader.up.raft.configuration.members()  # type: ignore[union-attr]
    assert same_state(cluster)


def test_stamps_that_came_by_snapshot_are_never_before_the_grant_and_hardly_after_it() -> None:
    cluster = formed(raft=SMALL_LOG)
    hold(cluster, range(100))
    leader, follower = cluster.leader, cluster.followers[0]
    restarted(cluster, follower)
    assert leader.up.state is not None
    assert follower.up.state is not None
    now_ns = cluster.world.now_ns
    for key, held in leader.up.state.table.held.items():
        late_ns = follower.up.state.table.held[key].stamp_ns - held.stamp_ns
        assert 0 <= late_ns <= (now_ns - held.stamp_ns) * 2 // 1000 + 100 * MS


def test_a_snapshot_whose_link_leads_to_another_process_is_begun_again() -> None:
    cluster = formed(raft=SMALL_LOG)
    hold(cluster, range(100))
    leader, (follower, other) = cluster.leader, cluster.followers
    follower.kill()
    cluster.world.run(2 * SECOND)
    wrong = True
    dial = leader.dial

    def misled(address: str, purpose: str) -> FakeLink:
        return dial(other.place.peer if wrong and purpose == "snapshot" else address, purpose)

    leader.dial = misled  # type: ignore[method-assign]
    follower.start()
    cluster.world.run(5 * SECOND)
    assert not rejoined(follower)
    wrong = False
    cluster.world.until(lambda: rejoined(follower), 20 * SECOND)


def test_a_snapshot_that_does_not_move_is_given_up_and_its_link_closed() -> None:
    cluster = formed(raft=SMALL_LOG)
    hold(cluster, range(100))
    leader, follower = cluster.leader, cluster.followers[0]
    follower.kill()
    cluster.world.run(2 * SECOND)
    leader.buffered = lambda link: 1 << 30 if link.purpose == "snapshot" else 0  # type: ignore[method-assign]
    follower.start()
    cluster.world.until(lambda: leader.logged("snapshot stalled"), 30 * SECOND)
    del leader.buffered
    cluster.world.until(lambda: rejoined(follower), 30 * SECOND)
    cluster.world.run(3 * SECOND)
    assert [link for link in leader.links if link.purpose == "snapshot"] == []


def sent_to(leader: Machine) -> str:
    """The place that is being sent a snapshot, or empty."""
    sender, state = leader.up.snapshots.sender, leader.up.state
    if sender is None or state is None:
        return ""
    record = state.members.find(sender.member)
    return record.place if record is not None else ""


def both_want_one(cluster: Cluster, *, first: Machine, second: Machine) -> None:
    """Has two followers lag behind the log; the first one is being sent its snapshot, and its answers end then."""
    leader = cluster.leader
    first.cut = second.cut = True
    hold(cluster, range(300), lease=250)
    leader.buffered = lambda link: 1 << 30 if link.purpose == "snapshot" else 0  # type: ignore[method-assign]
    first.cut = False
    cluster.world.until(lambda: sent_to(leader) == first.place.name)
    second.cut = False
    cluster.world.until(lambda: leader.up.peers.is_up(second.up.incarnation))


def test_a_snapshot_to_a_member_that_has_fallen_silent_is_given_up_for_another_that_waits() -> None:
    cluster = formed(5, raft=SMALL_LOG)
    leader, (first, second, *_) = cluster.leader, cluster.followers
    both_want_one(cluster, first=first, second=second)
    cluster.world.run(2 * SECOND)
    assert sent_to(leader) == first.place.name
    first.cut = True
    cluster.world.until(lambda: sent_to(leader) == second.place.name, 4 * SECOND)


def test_a_member_that_stands_still_now_and_then_gets_its_snapshot_where_nobody_else_waits(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(snapshots, "SLICE_RECORDS", 10)
    cluster = formed(raft=SMALL_LOG, snapshot_bytes_per_s=1_000)
    leader, follower = cluster.leader, cluster.followers[0]
    follower.kill()
    hold(cluster, range(300), lease=250)
    follower.start()
    cluster.world.until(lambda: sent_to(leader) == follower.place.name)
    while not follower.logged("snapshot installed"):
        cluster.world.run(2 * SECOND)
        follower.pause()
        cluster.world.run(snapshots.SILENT_NS + SECOND // 3)
        follower.resume()
    assert leader.logged("sending a snapshot") == 1


def test_a_member_that_stands_still_amid_a_snapshots_first_message_counts_leases_from_their_grants() -> None:
    """Which tells the ages of all that follows, and comes in pieces where it is large."""
    cluster = formed(raft=SMALL_LOG)
    leader, follower = cluster.leader, cluster.followers[0]
    follower.cut = True
    hold(cluster, range(100), lease=250)
    arrives = leader._arrives

    def in_two(end: FakeLink, frame: bytes) -> None:
        if end.purpose != "snapshot" or end.machine is not follower:
            arrives(end, frame)
            return
        leader._arrives = arrives  # type: ignore[method-assign]
        arrives(end, frame[:100])
        cluster.world.after(MS // 10, follower.pause)
        cluster.world.after(MS // 5, lambda: arrives(end, frame[100:]))

    leader._arrives = in_two  # type: ignore[method-assign]
    follower.cut = False
    cluster.world.until(lambda: follower.paused)
    cluster.world.run(50 * SECOND)
    follower.resume()
    cluster.world.until(
        lambda: same_state(cluster) and bool(follower.logged("snapshot installed")), 5 * SECOND
    )
    assert leader.up.state is not None
    assert follower.up.state is not None
    for key, held in leader.up.state.table.held.items():
        assert follower.up.state.table.held[key].stamp_ns - held.stamp_ns < 1 * SECOND


def test_a_learner_waits_for_a_voter_that_a_majority_cannot_do_without(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(snapshots, "SLICE_RECORDS", 10)
    cluster = formed(5, raft=SMALL_LOG, snapshot_bytes_per_s=500)
    leader, (living, lagging, dying, dead) = cluster.leader, cluster.followers
    dead.kill()
    lagging.cut = True
    hold(cluster, range(300), lease=250)
    dead.start()
    cluster.world.until(lambda: sent_to(leader) == dead.place.name)
    lagging.cut = False
    cluster.world.until(lambda: leader.up.peers.is_up(lagging.up.incarnation))
    cluster.world.run(2 * SECOND)
    assert sent_to(leader) == dead.place.name, "three voters live without it"
    leader.up.local.settings = msgspec.structs.replace(leader.up.settings, snapshot_bytes_per_s=64 << 20)
    dying.kill()
    cluster.world.until(lambda: sent_to(leader) == lagging.place.name, 4 * SECOND)
    client = cluster.connect(leader)
    cluster.ask(client, frames.encode_q(5, 10, OWNER + 999, b"new"), b"G")
    assert living.node is not None


def told_to_stop_during_a_snapshot(monkeypatch: pytest.MonkeyPatch) -> tuple[Cluster, Machine, Machine]:
    """Three voters; the one that was told to stop, and the one that is being sent a snapshot for some seconds more."""
    monkeypatch.setattr(snapshots, "SLICE_RECORDS", 10)
    cluster = formed(raft=SMALL_LOG, snapshot_bytes_per_s=4_000)
    leader, (leaving, lagging) = cluster.leader, cluster.followers
    lagging.cut = True
    hold(cluster, range(300), lease=250)
    lagging.cut = False
    cluster.world.until(lambda: sent_to(leader) == lagging.place.name)
    leaving.call(leaving.up.begin_stop)
    cluster.world.run(2 * SECOND)
    return cluster, leaving, lagging


def test_a_voter_that_waits_for_a_snapshot_in_order_to_stop_keeps_its_turn(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """It will stop in any case, so the other one must not; and with a second one waiting there is no time to lose."""
    cluster, leaving, lagging = told_to_stop_during_a_snapshot(monkeypatch)
    assert not cluster.leader.up.operations.can_stop(lagging.place.name)["can_stop"]
    lagging.call(lagging.up.begin_stop)
    cluster.world.run(SECOND)
    assert lagging.stopped is None
    assert leaving.stopped is not None


def test_a_voter_that_is_told_to_stop_waits_for_the_snapshot_of_one_that_a_majority_would_need(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """That one answers, and so lives; but nothing could be committed until it has its snapshot."""
    cluster, leaving, lagging = told_to_stop_during_a_snapshot(monkeypatch)
    leader = cluster.leader
    hold(cluster, range(300, 303))
    assert f"{lagging.place.name} needs a snapshot" in leaving.up.shutdown.waiting_for
    cluster.world.until(lambda: leaving.stopped is not None, 20 * SECOND)
    assert lagging.logged("snapshot installed")
    assert leader.logged(f"leave to stop given to {leaving.place.name}")


def test_a_snapshot_is_over_when_the_member_follows_though_its_word_of_that_was_lost() -> None:
    cluster = formed(5, raft=SMALL_LOG)
    leader, (first, second, *_) = cluster.leader, cluster.followers
    leader.drops = lambda place, kind, _payload: place == first.place.name and kind == PeerKind.SNAPSHOT
    both_want_one(cluster, first=first, second=second)
    del leader.buffered
    cluster.world.until(lambda: first.logged("snapshot installed"))
    cluster.world.until(lambda: sent_to(leader) == second.place.name, SECOND)


def test_a_snapshot_in_slices_of_a_slow_link_is_not_disturbed_by_grants() -> None:
    cluster = formed(raft=SMALL_LOG, snapshot_bytes_per_s=100_000)
    hold(cluster, range(600))
    leader, follower = cluster.leader, cluster.followers[0]
    follower.kill()
    cluster.world.run(2 * SECOND)
    follower.start()
    cluster.world.until(lambda: leader.up.snapshots.sender is not None, 10 * SECOND)
    hold(cluster, range(600, 700))
    cluster.world.until(lambda: rejoined(follower), 20 * SECOND)
    cluster.world.run(SECOND)
    assert same_state(cluster)


def test_word_of_an_earlier_snapshot_does_not_end_the_present_one() -> None:
    cluster = formed(raft=SMALL_LOG, snapshot_bytes_per_s=100_000)
    hold(cluster, range(600))
    leader, follower = cluster.leader, cluster.followers[0]
    follower.kill()
    cluster.world.run(2 * SECOND)
    follower.start()
    traffic = leader.up.snapshots
    cluster.world.until(lambda: traffic.sender is not None and traffic.sender.sent_records > 0, 10 * SECOND)
    sender = traffic.sender
    word = snapshots.encode(snapshots.Installed(1))
    follower.call(lambda: follower.up.peers.send(leader.up.incarnation, PeerKind.SNAPSHOT, word))
    cluster.world.run(5 * MS)
    assert traffic.sender is sender
    cluster.world.until(lambda: rejoined(follower), 20 * SECOND)


def begin(domain_id: str, members: bytes) -> snapshots.Begin:
    table = LockTable(1 << 40)
    domain = DomainInfo(domain_id, 1 << 40, 0, 0, 0)
    return snapshots.Begin(
        snapshots.FORMAT,
        domain,
        Base(1_000_000, 900, Configuration((Member(1, 7),))),
        members,
        0,
        0,
        table.begin_snapshot().header(),
    )


def test_a_snapshot_of_another_domain_is_not_taken() -> None:
    receiver = snapshots.SnapshotReceiver("00000000000000aa")
    with pytest.raises(BadSnapshot):
        receiver.receive(begin("00000000000000bb", Members().encode()), 0)


def send_snapshot(to: Machine, sender: Machine, message: snapshots.Begin) -> None:
    """A whole snapshot without keys, on a link of its own from `sender`."""
    link = sender.dial(to.place.peer, "snapshot")
    node = sender.up
    node.iteration.begin()
    link.logic = LinkState(None, sender.world.now_ns)
    node.peers._snapshots[link] = None
    host = node.router.snapshot_link_up

    def up(peer: object, at: object) -> None:
        del peer, at
        for part in (message, snapshots.End()):
            sender.send(link, encode_frame(PeerKind.SNAPSHOT, snapshots.encode(part)))

    node.router.snapshot_link_up = up  # type: ignore[assignment,method-assign]
    sender.end_turn()
    sender.world.run(100 * MS)
    node.router.snapshot_link_up = host  # type: ignore[method-assign]


def test_a_snapshot_with_members_that_cannot_be_read_closes_its_link_and_nothing_more() -> None:
    cluster = formed()
    leader, follower = cluster.leader, cluster.followers[0]
    assert leader.up.state is not None
    send_snapshot(follower, leader, begin(leader.up.state.domain.domain_id, b"\xc1"))
    assert follower.logged("a peer's message cannot be read") == 1
    assert follower.up.snapshots.receivers == {}


def test_a_leader_takes_no_snapshot() -> None:
    """Its log holds everything; its desk stands on the table that it has."""
    cluster = formed()
    leader, follower = cluster.leader, cluster.followers[0]
    state = leader.up.state
    assert state is not None
    send_snapshot(leader, follower, begin(state.domain.domain_id, state.members.encode()))
    assert leader.up.state is state
    hold(cluster, range(3))


@pytest.mark.parametrize("takes_s", [11, 15])
def test_a_table_that_takes_long_to_be_put_together_is_taken_up(
    monkeypatch: pytest.MonkeyPatch, takes_s: int
) -> None:
    """Extended keys are merged in slices, behind the last byte: for longer than a link may say nothing."""
    finish, began_ns = SnapshotLoader.finish_slice, 0

    def slow(loader: SnapshotLoader) -> LockTable | None:
        nonlocal began_ns
        began_ns = began_ns or cluster.world.now_ns
        return finish(loader) if cluster.world.now_ns - began_ns > takes_s * SECOND else None

    monkeypatch.setattr(SnapshotLoader, "finish_slice", slow)
    cluster = formed(raft=SMALL_LOG)
    hold(cluster, range(200))
    leader, follower = cluster.leader, cluster.followers[0]
    follower.kill()
    cluster.world.run(2 * SECOND)
    follower.start()
    cluster.world.until(lambda: rejoined(follower))
    assert leader.logged("sending a snapshot") == 1
