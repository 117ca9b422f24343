"""Snapshots between whole nodes."""

import msgspec
import pytest

from tests.server.node.fake_shell import OWNER, FakeLink, Machine, VirtualCluster, formed
from tests.server.node.steps import SMALL_LOG, hold
from ticketing.common.native import is_compiled
from ticketing.common.units import MS, SECOND
from ticketing.protocol import frames
from ticketing.server.locks.table.restore import BadSnapshot, SnapshotLoader
from ticketing.server.locks.table.table import LockTable
from ticketing.server.node.peers.framing import PeerKind, encode_frame
from ticketing.server.node.peers.links import LinkState
from ticketing.server.node.snapshots import stream as snapshots
from ticketing.server.node.state.members import Members
from ticketing.server.node.state.replicated import DomainInfo
from ticketing.server.raft.types import Base, Configuration, Member


def rejoined(machine: Machine) -> bool:
    raft = machine.up.raft
    return raft is not None and raft.configuration.is_voter(raft.me) and not raft.configuration.joint


def restarted(cluster: VirtualCluster, machine: Machine) -> None:
    """Restart a node and wait until it is a voter."""
    machine.kill()
    cluster.world.run(2 * SECOND)
    machine.start()
    cluster.world.until(lambda: rejoined(machine), 20 * SECOND)


def same_state(cluster: VirtualCluster) -> bool:
    sums = {m.up.state.checksum() for m in cluster.machines if m.node is not None and m.up.state is not None}
    return len(sums) == 1


def test_restarted_node_rejoins_with_equal_state() -> None:
    cluster = formed(raft=SMALL_LOG)
    hold(cluster, range(100))
    follower = cluster.followers[0]
    former = follower.up.member
    restarted(cluster, follower)
    cluster.world.run(SECOND)
    assert follower.up.member.node_id == 4
    assert former not in cluster.leader.up.raft.configuration.members()  # type: ignore[union-attr]
    assert same_state(cluster)


def test_restored_timestamps_are_never_early() -> None:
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


def test_snapshot_to_the_wrong_process_is_retried() -> None:
    cluster = formed(raft=SMALL_LOG)
    hold(cluster, range(100))
    leader, (follower, other) = cluster.leader, cluster.followers
    follower.kill()
    cluster.world.run(2 * SECOND)
    wrong = True
    dial = leader.dial

    def misled(address: str, purpose: str) -> FakeLink:
        return dial(other.spec.peer if wrong and purpose == "snapshot" else address, purpose)

    leader.dial = misled  # type: ignore[method-assign]
    follower.start()
    cluster.world.run(5 * SECOND)
    assert not rejoined(follower)
    wrong = False
    cluster.world.until(lambda: rejoined(follower), 20 * SECOND)


def test_stalled_snapshot_is_abandoned() -> None:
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
    """Return the name of the node that is receiving a snapshot, or ""."""
    sender, state = leader.up.snapshots.sender, leader.up.state
    if sender is None or state is None:
        return ""
    record = state.members.find(sender.member)
    return record.place if record is not None else ""


def make_both_lag(cluster: VirtualCluster, *, first: Machine, second: Machine) -> None:
    """Make two followers need a snapshot, and block the first one's transfer."""
    leader = cluster.leader
    first.cut = second.cut = True
    hold(cluster, range(300), lease=250)
    leader.buffered = lambda link: 1 << 30 if link.purpose == "snapshot" else 0  # type: ignore[method-assign]
    first.cut = False
    cluster.world.until(lambda: sent_to(leader) == first.spec.name)
    second.cut = False
    cluster.world.until(lambda: leader.up.peers.is_up(second.up.incarnation))


def test_snapshot_to_a_silent_member_yields() -> None:
    cluster = formed(5, raft=SMALL_LOG)
    leader, (first, second, *_) = cluster.leader, cluster.followers
    make_both_lag(cluster, first=first, second=second)
    cluster.world.run(2 * SECOND)
    assert sent_to(leader) == first.spec.name
    first.cut = True
    cluster.world.until(lambda: sent_to(leader) == second.spec.name, 4 * SECOND)


@pytest.mark.costly
def test_pausing_member_keeps_its_snapshot_if_none_waits(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(snapshots, "SLICE_RECORDS", 10)
    cluster = formed(raft=SMALL_LOG, snapshot_bytes_per_s=1_000)
    leader, follower = cluster.leader, cluster.followers[0]
    follower.kill()
    hold(cluster, range(300), lease=250)
    follower.start()
    cluster.world.until(lambda: sent_to(leader) == follower.spec.name)
    while not follower.logged("snapshot installed"):
        cluster.world.run(2 * SECOND)
        follower.pause()
        cluster.world.run(snapshots.SILENT_NS + SECOND // 3)
        follower.resume()
    assert leader.logged("sending a snapshot") == 1


@pytest.mark.costly
def test_pause_during_the_header_does_not_extend_leases() -> None:
    """The header determines all lease ages, and a large one arrives in pieces."""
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


@pytest.mark.costly
def test_learner_yields_to_a_needed_voter(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(snapshots, "SLICE_RECORDS", 10)
    cluster = formed(5, raft=SMALL_LOG, snapshot_bytes_per_s=500)
    leader, (living, lagging, dying, dead) = cluster.leader, cluster.followers
    dead.kill()
    lagging.cut = True
    hold(cluster, range(300), lease=250)
    dead.start()
    cluster.world.until(lambda: sent_to(leader) == dead.spec.name)
    lagging.cut = False
    cluster.world.until(lambda: leader.up.peers.is_up(lagging.up.incarnation))
    cluster.world.run(2 * SECOND)
    assert sent_to(leader) == dead.spec.name, "a majority is up to date without the lagging voter"
    leader.up.local.settings = msgspec.structs.replace(leader.up.settings, snapshot_bytes_per_s=64 << 20)
    dying.kill()
    cluster.world.until(lambda: sent_to(leader) == lagging.spec.name, 4 * SECOND)
    client = cluster.connect(leader)
    cluster.request(client, frames.encode_q(5, 10, OWNER + 999, b"new"), b"G")
    assert living.node is not None


def stop_during_a_snapshot(monkeypatch: pytest.MonkeyPatch) -> tuple[VirtualCluster, Machine, Machine]:
    """Return a cluster, a stopping voter, and a voter that is receiving a slow snapshot."""
    monkeypatch.setattr(snapshots, "SLICE_RECORDS", 10)
    cluster = formed(raft=SMALL_LOG, snapshot_bytes_per_s=4_000)
    leader, (leaving, lagging) = cluster.leader, cluster.followers
    lagging.cut = True
    hold(cluster, range(300), lease=250)
    lagging.cut = False
    cluster.world.until(lambda: sent_to(leader) == lagging.spec.name)
    leaving.call(leaving.up.begin_stop)
    cluster.world.run(2 * SECOND)
    return cluster, leaving, lagging


def test_delayed_stop_keeps_its_queue_position(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The first voter will stop anyway, so the second must not. Once both wait, the delay ends."""
    cluster, leaving, lagging = stop_during_a_snapshot(monkeypatch)
    assert not cluster.leader.up.operations.can_stop(lagging.spec.name)["can_stop"]
    lagging.call(lagging.up.begin_stop)
    cluster.world.run(SECOND)
    assert lagging.stopped is None
    assert leaving.stopped is not None


@pytest.mark.costly
def test_stop_waits_for_a_needed_voters_snapshot(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The lagging voter is alive, but cannot help to commit until it has the snapshot."""
    cluster, leaving, lagging = stop_during_a_snapshot(monkeypatch)
    leader = cluster.leader
    hold(cluster, range(300, 303))
    assert f"{lagging.spec.name} needs a snapshot" in leaving.up.shutdown.waiting_for
    cluster.world.until(lambda: leaving.stopped is not None, 20 * SECOND)
    assert lagging.logged("snapshot installed")
    assert leader.logged(f"leave to stop given to {leaving.spec.name}")


@pytest.mark.costly
def test_lost_installed_message_does_not_block_the_next_snapshot() -> None:
    cluster = formed(5, raft=SMALL_LOG)
    leader, (first, second, *_) = cluster.leader, cluster.followers
    leader.drops = lambda place, kind, _payload: place == first.spec.name and kind == PeerKind.SNAPSHOT
    make_both_lag(cluster, first=first, second=second)
    del leader.buffered
    cluster.world.until(lambda: first.logged("snapshot installed"))
    cluster.world.until(lambda: sent_to(leader) == second.spec.name, SECOND)


def test_grants_during_a_slow_snapshot_are_replicated() -> None:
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


def test_stale_installed_message_is_ignored() -> None:
    cluster = formed(raft=SMALL_LOG, snapshot_bytes_per_s=100_000)
    hold(cluster, range(600))
    leader, follower = cluster.leader, cluster.followers[0]
    follower.kill()
    cluster.world.run(2 * SECOND)
    follower.start()
    manager = leader.up.snapshots
    cluster.world.until(lambda: manager.sender is not None and manager.sender.sent_records > 0, 10 * SECOND)
    sender = manager.sender
    installed = snapshots.encode(snapshots.Installed(1))
    follower.call(lambda: follower.up.peers.send(leader.up.incarnation, PeerKind.SNAPSHOT, installed))
    cluster.world.run(5 * MS)
    assert manager.sender is sender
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


def test_snapshot_of_another_domain_is_refused() -> None:
    receiver = snapshots.SnapshotReceiver("00000000000000aa")
    with pytest.raises(BadSnapshot):
        receiver.receive(begin("00000000000000bb", Members().encode()), 0)


def send_snapshot(to: Machine, sender: Machine, message: snapshots.Begin) -> None:
    """Send an empty snapshot on a new link."""
    if is_compiled():
        pytest.skip("replaces a method")
    link = sender.dial(to.spec.peer, "snapshot")
    node = sender.up
    node.iteration.begin()
    link.logic = LinkState(None, sender.world.now_ns)
    node.peers._snapshots[link] = None
    host = node.snapshots.link_up

    def up(peer: object, at: object) -> None:
        del peer, at
        for part in (message, snapshots.End()):
            sender.send(link, encode_frame(PeerKind.SNAPSHOT, snapshots.encode(part)))

    node.snapshots.link_up = up  # type: ignore[assignment,method-assign]
    sender.end_iteration()
    sender.world.run(100 * MS)
    node.snapshots.link_up = host  # type: ignore[method-assign]


def test_unreadable_members_close_only_the_link() -> None:
    cluster = formed()
    leader, follower = cluster.leader, cluster.followers[0]
    assert leader.up.state is not None
    send_snapshot(follower, leader, begin(leader.up.state.domain.domain_id, b"\xc1"))
    assert follower.logged("a peer's message cannot be read") == 1
    assert follower.up.snapshots.receivers == {}


@pytest.mark.skipif(is_compiled(), reason="replaces a method")
def test_snapshot_on_a_link_of_the_previous_domain_raises_no_alarm(monkeypatch: pytest.MonkeyPatch) -> None:
    """A recovery can form the next domain between the link's handshake and its first frame."""
    cluster, previous = formed(), "00000000000000bb"
    leader, follower = cluster.leader, cluster.followers[0]
    receive, links = follower.up.snapshots.receive, []

    def receive_late(peer, link, *frame):
        links.append(link)
        facts = msgspec.structs.replace(peer.facts, domain=previous)
        receive(msgspec.structs.replace(peer, facts=facts), link, *frame)

    monkeypatch.setattr(follower.up.snapshots, "receive", receive_late)
    lines = len(follower.lines)
    send_snapshot(follower, leader, begin(previous, Members().encode()))
    assert (len(links), follower.lines[lines:], follower.up.snapshots.receivers) == (1, [], {})


def test_leader_discards_a_snapshot() -> None:
    """Its log is complete, and its lock manager refers to the current table."""
    cluster = formed()
    leader, follower = cluster.leader, cluster.followers[0]
    state = leader.up.state
    assert state is not None
    send_snapshot(leader, follower, begin(state.domain.domain_id, state.members.encode()))
    assert leader.up.state is state
    hold(cluster, range(3))


@pytest.mark.costly
@pytest.mark.parametrize("takes_s", [11, 15])
def test_slow_table_build_completes(monkeypatch: pytest.MonkeyPatch, takes_s: int) -> None:
    """Building the table after the last byte may outlast the link's idle timeout."""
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
