"""What stops an elected leader from granting. The clock gate has its own tests."""

import pytest

from tests.server.node.bootstrap.steps import acquire, started
from tests.server.node.fake_shell import OWNER, formed
from ticketing.common.native import is_compiled
from ticketing.common.units import MS, SECOND
from ticketing.protocol import frames
from ticketing.server.node.leader import transitions
from ticketing.server.node.leader.summaries import QueueSummary, ReceivedSummary
from ticketing.server.node.peers.framing import PeerKind


def try_acquire(cluster, client):
    """Return the opcodes of the responses that arrive within 100 ms."""
    client.replies.clear()
    client.send(frames.encode_q(0, 5, OWNER + 1, b"free"))
    cluster.world.run(100 * MS)
    return client.opcodes().replace("L", "")


def transfer(cluster, successor):
    old = cluster.leader
    old.call(lambda: old.up.transfer(successor.spec.name))
    cluster.world.until(lambda: successor.up.lead)


def owe_raise(machine):
    """Leave a member as a resume does: it must raise the fencing tokens before it grants."""
    machine.up.local.member.token_floor = machine.up.state.table.next_token + 1


@pytest.mark.parametrize(("left", "expected"), [(1, "G"), (0, "B")])
def test_leader_grants_only_fencing_tokens_that_its_disk_has_reserved(left, expected):
    cluster = formed(1)
    client, _ = acquire(cluster, 5)
    cluster.leader.disk_fails = True
    cluster.leader.up.state.table.next_token = cluster.leader.up._records.stored_mark - left
    assert try_acquire(cluster, client) == expected


@pytest.mark.parametrize("majority", [False, True])
def test_stalled_leader_proposes_no_grant_until_it_is_confirmed(majority):
    cluster = started(majority=majority)
    leader, (client, _) = cluster.leader, acquire(cluster, 5)
    before = leader.up.raft.last_index
    leader.pause()
    cluster.world.run(450 * MS)
    leader.drops = lambda _name, kind, _payload: kind == PeerKind.RAFT
    leader.resume()
    assert (try_acquire(cluster, client), leader.up.raft.last_index) == ("", before)


def test_stalled_leader_hands_nothing_over_under_its_earlier_clock_gate():
    cluster = formed()
    leader, (client, token) = cluster.leader, acquire(cluster, 5)
    client.send(frames.encode_q(9, 5, OWNER + 1, b"seat"))
    client.send(frames.encode_extend(token, 5, b"seat") + frames.encode_release(token, b"seat"))
    leader.drops = lambda _name, kind, _payload: kind == PeerKind.RAFT
    cluster.world.run(10 * MS)  # The release waits for the extension, which cannot commit.
    leader.pause()
    cluster.world.run(450 * MS)
    leader.resume()
    leader.wall_offset_ns += 2 * SECOND
    leader.drops = lambda *_: False
    cluster.world.until(lambda: "R" in client.opcodes())
    assert not leader.up.state.table.held


@pytest.mark.skipif(is_compiled(), reason="replaces a method")
def test_grant_that_raft_refused_is_proposed_again_without_another_request(monkeypatch):
    cluster = formed(1)
    client, _ = acquire(cluster, 5)
    monkeypatch.setattr(type(cluster.leader.up.raft), "propose", lambda *_, **__: 0)
    assert try_acquire(cluster, client) == ""
    monkeypatch.undo()
    cluster.world.run(200 * MS)
    assert "G" in client.opcodes()


@pytest.mark.skipif(is_compiled(), reason="replaces a method")
def test_leader_decides_no_grant_behind_one_that_raft_refused(monkeypatch):
    cluster = formed(1)
    client, _ = acquire(cluster, 5)
    monkeypatch.setattr(type(cluster.leader.up.raft), "propose", lambda *_, **__: 0)
    assert try_acquire(cluster, client) == ""
    client.send(frames.encode_q(9, 5, OWNER + 2, b"next"))
    cluster.world.run(10 * MS)
    assert cluster.leader.up.lead.lock_manager.waiting == 1


def test_leader_serves_again_only_after_it_has_refused_its_earlier_waiters(monkeypatch):
    monkeypatch.setattr(transitions, "STEP_DOWN_SLICE", 1)
    cluster = formed(1)
    node, (client, _) = cluster.leader.up, acquire(cluster, 5)
    for owner in (1, 2, 3):
        client.send(frames.encode_q(9, 5, OWNER + owner, b"seat"))
    cluster.world.run(10 * MS)
    node.leadership.step_down(node.local.member, cluster.world.now_ns)
    node.leadership.sync(node.local.member, cluster.world.now_ns)  # Raft leads, as after another election.
    assert not cluster.serving()
    cluster.world.run(200 * MS)
    assert cluster.serving()
    assert client.opcodes().count("V") == 3


def elect_with_raise_owed(cluster):
    """Return a new leader that owes a raise, and commits nothing until its `drops` is reset."""
    new = cluster.followers[0]
    new.drops = lambda _name, kind, _payload: kind == PeerKind.QUEUES
    cluster.world.run(100 * MS)
    owe_raise(new)
    transfer(cluster, new)
    new.drops = lambda _name, kind, _payload: kind in (PeerKind.QUEUES, PeerKind.RAFT)
    assert new.up.lead.token_raise.pending
    return new


def test_leader_proposes_no_raise_before_it_has_applied_the_earlier_terms():
    cluster = formed()
    raft = elect_with_raise_owed(cluster).up.raft
    cluster.world.run(100 * MS)
    assert raft.last_index == raft.commit_index + 1  # Only the term's first entry.


def test_late_report_of_a_raise_spares_an_elected_leader_its_own():
    cluster = formed()
    _, token = acquire(cluster, 5)
    new = elect_with_raise_owed(cluster)
    summary = QueueSummary(new.up.state.domain.domain_id, new.up.raft.term - 1, True, True, {}, True)
    new.up.leadership.summary_received(summary, cluster.world.now_ns)
    new.drops = lambda *_: False
    cluster.settle()
    assert acquire(cluster, 5, b"next")[1] == token + 1


@pytest.mark.parametrize("obstacle", ["own disk", "other disks", "clock"])
def test_leader_that_cannot_raise_its_fencing_tokens_releases_but_does_not_grant(obstacle):
    cluster = started() if obstacle == "other disks" else formed()
    new, (_, token) = cluster.followers[0], acquire(cluster, 60)
    if obstacle == "clock":
        for machine in cluster.machines:
            machine.up.clock_source(synchronised=False, detail="")
    cluster.world.run(1_100 * MS)
    owe_raise(new)
    for machine in cluster.machines:
        machine.wall_offset_ns += 86_400 * SECOND  # The raise goes beyond the reserved tokens.
        machine.disk_fails = obstacle == "own disk" or (obstacle == "other disks" and machine is not new)
    new.drops = lambda _name, kind, _payload: kind == PeerKind.QUEUES
    transfer(cluster, new)
    cluster.world.run(3_500 * MS if obstacle == "other disks" else 300 * MS)
    client = cluster.connect(new)
    assert try_acquire(cluster, client) == "B"
    cluster.request(client, frames.encode_release(token, b"seat"), b"R")


@pytest.mark.parametrize(
    ("current", "other_domain", "owed"), [(True, "", False), (False, "", True), (True, "other", True)]
)
def test_only_a_raise_in_its_own_domain_spares_a_member_the_raise(current, other_domain, owed):
    cluster = formed()
    follower = cluster.followers[0]
    owe_raise(follower)
    node = follower.up
    summary = QueueSummary(
        other_domain or node.state.domain.domain_id, node.raft.term, True, True, {}, current
    )
    node.leadership.summary_received(summary, cluster.world.now_ns)
    assert bool(node.local.member.token_floor) is owed


@pytest.mark.parametrize(
    ("complete", "terms_ago", "exact"), [(True, 0, True), (False, 0, False), (True, 1, False)]
)
def test_only_the_last_leaders_complete_summary_rules_out_other_waiters(complete, terms_ago, exact):
    cluster, received = formed(), ReceivedSummary()
    member = cluster.followers[0].up.local.member
    received.receive(
        member, QueueSummary(member.state.domain.domain_id, member.raft.term - terms_ago, True, complete, {})
    )
    assert received.is_exact(member, cluster.world.now_ns) is exact
