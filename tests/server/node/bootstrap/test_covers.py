"""The rules of covers, one at a time: the leader's limits, its roster, and a member's acknowledgements."""

import pytest

from tests.server.node.bootstrap.steps import acquire, configure, grant_many, started
from tests.server.node.fake_shell import OWNER, VirtualCluster
from ticketing.common.units import MS, SECOND
from ticketing.protocol import frames
from ticketing.protocol.fields import LEASE_MAX, TOKEN_LIMIT
from ticketing.server.node import incarnation as features
from ticketing.server.node.bootstrap.covers import CoverAck, OwnCover
from ticketing.server.node.bootstrap.records import TOKENS_RESERVED
from ticketing.server.node.leader.covers import CLOSED_NS, TermCovers, common_roster
from ticketing.server.node.peers.framing import PeerKind
from ticketing.server.node.state.members import MemberRecord
from ticketing.server.node.state_files import Cover, StoredCover
from ticketing.server.raft.types import Configuration


def process(name, node_id, directory):
    """Return a member. With the directory 0, it keeps no covers."""
    incarnation = features.new_incarnation((node_id << 16).to_bytes(8))
    incarnation = features.in_directory(incarnation, directory) if directory else incarnation
    return MemberRecord(name, node_id, incarnation, "", "", "")


A, B, C, D, E = (process(name, number, number) for number, name in enumerate("abcde", 1))
A_RESTARTED, A_EMPTIED, A_WITHOUT_COVERS = process("a", 6, 1), process("a", 7, 9), process("a", 8, 0)
EVERYONE = [A, B, C, D, E, A_RESTARTED, A_EMPTIED, A_WITHOUT_COVERS]
ROSTER = {"a": 1, "b": 2, "c": 3}
TOKEN = 1000
MARK = TOKEN + TOKENS_RESERVED
UNLIMITED = (LEASE_MAX, TOKEN_LIMIT)


def acknowledge(covers, *members, lease_s=None, mark=None, synced=True, cover=None, roster=ROSTER):
    """Let these members acknowledge a cover, by default all of the newest. Return the leader's limits."""
    cover = cover or covers.newest
    limits = (cover.lease_s if lease_s is None else lease_s, cover.mark if mark is None else mark)
    for member in members:
        covers.acknowledged(member.incarnation, CoverAck(cover.version, *limits, synced))
    covers.count(roster, EVERYONE)
    return covers.lease_s, covers.mark


def in_force(lease_s):
    covers = TermCovers(7, 2)
    covers.open(ROSTER, lease_s, TOKEN)
    assert acknowledge(covers, A, B) == (lease_s, MARK)
    return covers


# --- the leader's limits


@pytest.mark.parametrize("voters", [[A, B, C], [A, B, C, D], [A, B, C, D, E]], ids=len)
def test_limits_rise_with_the_disk_that_completes_a_majority(voters):
    covers, roster = TermCovers(7, 2), {each.place: each.node_id for each in voters}
    covers.open(roster, 30, TOKEN)
    assert acknowledge(covers, *voters[: len(voters) // 2], roster=roster) == (0, 0)
    assert not covers.in_force
    assert acknowledge(covers, voters[-1], roster=roster) == (30, MARK)
    assert covers.in_force


def test_each_limit_is_the_highest_that_a_majority_guarantees():
    covers = TermCovers(7, 2)
    covers.open(ROSTER, 30, TOKEN)
    acknowledge(covers, A, lease_s=30, mark=1, synced=False)
    assert acknowledge(covers, B, lease_s=5, mark=3, synced=False) == (5, 1)
    assert acknowledge(covers, C, lease_s=10, mark=2, synced=False) == (10, 2)


@pytest.mark.parametrize("short", [{"lease_s": 29}, {"mark": MARK - 1}])
def test_cover_is_not_in_force_while_either_limit_is_short(short):
    covers = TermCovers(7, 2)
    covers.open(ROSTER, 30, TOKEN)
    acknowledge(covers, A, B, synced=False, **short)
    assert not covers.in_force


@pytest.mark.parametrize("closed", [False, True])
@pytest.mark.parametrize("second", [A_RESTARTED, D], ids=["same directory", "learner"])
def test_only_distinct_directories_of_voters_count(second, closed):
    covers = TermCovers(7, 2)
    covers.close() if closed else covers.open(ROSTER, 30, TOKEN)
    assert acknowledge(covers, A, second) == (0, 0)


def test_emptied_directory_does_not_count_for_its_node():
    covers = TermCovers(7, 2)
    covers.open(ROSTER, 30, TOKEN)
    assert acknowledge(covers, A_EMPTIED, B) == (0, 0)
    assert acknowledge(covers, A_RESTARTED) == (30, MARK)


def test_lower_lease_applies_at_once_and_a_higher_one_waits():
    covers = in_force(30)
    covers.open(ROSTER, 10, TOKEN)
    assert covers.lease_s == 10
    covers.open(ROSTER, 60, TOKEN)
    assert acknowledge(covers, A) == (10, MARK)
    assert acknowledge(covers, B, lease_s=0, mark=0, synced=False) == (10, MARK)


def test_acknowledgements_of_an_earlier_cover_do_not_count():
    covers = in_force(30)
    earlier = covers.newest
    covers.open(ROSTER, 10, TOKEN)
    assert acknowledge(covers) == (10, MARK)
    assert acknowledge(covers, A, B, cover=earlier) == (10, MARK)


def test_cover_changes_only_with_its_roster_its_lease_or_half_of_its_reserve():
    covers, half = in_force(30), TOKEN + TOKENS_RESERVED // 2
    assert covers.open(ROSTER, 30, half) == Cover((7, 2, 1), ROSTER, 30, MARK)
    assert covers.not_synced([A, B, C]) == [C.incarnation]
    assert covers.open(ROSTER, 31, half) == Cover((7, 2, 2), ROSTER, 31, MARK)
    assert covers.open(ROSTER, 31, half + 1) == Cover((7, 2, 3), ROSTER, 31, half + 1 + TOKENS_RESERVED)
    assert covers.mark == MARK
    assert covers.open(ROSTER | {"a": 9}, 31, half + 1).version == (7, 2, 4)


def test_closing_lifts_the_limits_once_a_majority_has_synced():
    covers = in_force(30)
    assert covers.close().closed
    assert acknowledge(covers, A, B, C, synced=False) == acknowledge(covers, A) == (30, MARK)
    assert (covers.unlimited, covers.in_force) == (False, False)
    assert acknowledge(covers, C) == UNLIMITED
    assert covers.close().version == (7, 2, 2)
    assert covers.unlimited
    assert covers.in_force


def test_reopening_limits_grants_before_any_disk_answers():
    covers = in_force(30)
    covers.close()
    acknowledge(covers, A, B)
    assert not covers.open(ROSTER, 5, TOKEN + 1).closed
    assert (covers.unlimited, covers.lease_s, covers.mark) == (False, 5, MARK + 1)


def test_cover_is_repeated_to_members_that_keep_covers_until_they_have_synced():
    covers = in_force(30)
    acknowledge(covers, C, synced=False)
    assert covers.not_synced([A, B, C, D, A_WITHOUT_COVERS]) == [C.incarnation, D.incarnation]


# --- the roster


def configuration(voters, outgoing=(), learners=()):
    return Configuration(*(tuple(each.member for each in group) for group in (voters, outgoing, learners)))


@pytest.mark.parametrize(
    ("other", "roster"),
    [
        (configuration([A, B, C]), ROSTER),
        (configuration([A, B, C], learners=[A_EMPTIED]), ROSTER),
        (configuration([A_RESTARTED, B, C], [A, B, C]), ROSTER),
        (configuration([A_EMPTIED, B, C], [A, B, C]), None),
        (configuration([A, B, C], [A_EMPTIED, B, C]), None),
        (configuration([A_EMPTIED, B, C]), None),
        (configuration([A, B, C, D, E], [A, B, C]), None),
        (configuration([A, B, C], learners=[A_WITHOUT_COVERS]), None),
    ],
)
def test_roster_must_be_true_of_every_half_of_both_configurations(other, roster):
    plain = configuration([A, B, C])
    assert common_roster(EVERYONE, plain, other) == common_roster(EVERYONE, other, plain) == roster


# --- a member's acknowledgements


def cover(serial, lease_s, mark=MARK, roster=ROSTER):
    return Cover((7, 2, serial), roster, lease_s, mark)


def holding(first):
    own = OwnCover(A.incarnation, None)
    own.accept(first)
    own.written(first)
    return own


def test_member_vouches_only_for_limits_that_hold_before_and_after_its_write():
    own = holding(cover(1, 30, 50))
    assert own.ack == CoverAck((7, 2, 1), 30, 50, synced=True)
    own.accept(cover(2, 10, 90))
    assert own.ack == CoverAck((7, 2, 2), 10, 50, synced=False)
    own.accept(cover(3, 60, 40))
    own.written(cover(2, 10, 90))
    assert (own.ack, own.stored) == (CoverAck((7, 2, 3), 10, 40, synced=False), cover(2, 10, 90))


def test_limits_of_another_roster_guarantee_nothing():
    own = holding(cover(1, 30))
    own.accept(cover(2, 30, roster=ROSTER | {"b": 9}))
    assert own.ack == CoverAck((7, 2, 2), 0, 0, synced=False)


@pytest.mark.parametrize("version", [(7, 2, 5), (7, 2, 4), (7, 1, 9), (6, 9, 9)])
def test_directory_never_goes_back(version):
    own = holding(cover(5, 30))
    own.accept(Cover(version, ROSTER, 1, 1))
    assert (own.newest, own.ack.synced) == (cover(5, 30), True)


def test_new_process_keeps_its_directorys_cover_but_vouches_for_nothing():
    stored = StoredCover(1, cover(1, 30))
    own = OwnCover(A_RESTARTED.incarnation, stored)
    assert (own.stored, own.ack) == (stored.cover, CoverAck((7, 2, 1), 0, 0, synced=False))
    assert OwnCover(A_EMPTIED.incarnation, stored).stored is None


def test_write_in_flight_does_not_bring_a_void_cover_back():
    own = holding(cover(1, 30))
    own.void()
    own.written(cover(1, 30))
    assert own.stored is own.ack is None


# --- the issuer, on whole nodes


def test_change_of_roster_waits_for_a_majority_of_disks_and_the_cover_reopens_without_it():
    cluster = started()
    leader, world = cluster.leader, cluster.world
    issuer, smaller = leader.up.leadership.covers, Configuration(leader.up.raft.configuration.voters[:2])

    def allowed_within(for_ns):
        answers = []
        for _ in range(for_ns // (100 * MS)):
            answers.append(issuer.allows(smaller, world.now_ns))
            world.run(100 * MS)
        return any(answers)

    assert issuer.allows(leader.up.raft.configuration, world.now_ns)
    for machine in cluster.followers:
        machine.disk_fails = True
    assert not allowed_within(2 * SECOND)
    cluster.followers[0].disk_fails = False
    assert allowed_within(SECOND)
    world.run(CLOSED_NS + 200 * MS)
    assert not leader.up.journal.cover.stored.closed


def test_new_leader_issues_no_cover_before_it_has_applied_its_predecessors_grants():
    cluster = started()
    old, (new, other) = cluster.leader, cluster.followers
    old.call(lambda: old.up.transfer(new.spec.name))
    cluster.world.until(lambda: new.up.lead)
    new.drops = lambda _name, kind, _payload: kind == PeerKind.RAFT
    cluster.world.run(200 * MS)
    assert new.up.lead
    assert {each.up.journal.cover.newest.version[1] for each in (old, new, other)} == {new.up.raft.term - 1}
    assert new.up._records.stored_mark == 0
    assert not new.up.journal.covers(1)


def test_deposed_leader_issues_no_cover():
    cluster = started()
    old = cluster.leader.up
    issuer, token_raise = old.leadership.covers, old.lead.token_raise
    cluster.leader.call(lambda: old.transfer(None))
    cluster.world.until(lambda: old.lead is None)
    before = old.journal.cover.newest
    token_raise.floor = before.mark  # A leader would need a higher mark for this.
    issuer.step(cluster.world.now_ns)
    assert old.journal.cover.newest == before


def test_new_leader_serves_only_with_its_first_limits_or_when_they_are_overdue():
    cluster = started()
    old, new = cluster.leader, cluster.followers[0]
    new.drops = lambda _name, kind, _payload: kind == PeerKind.COVER
    old.call(lambda: old.up.transfer(new.spec.name))
    cluster.world.run(2 * SECOND)
    assert not new.up.lead.serving
    cluster.world.run(1500 * MS)
    assert new.up.lead.serving


def test_fencing_tokens_stay_below_the_mark_of_a_majority():
    cluster = started()
    cluster.world.run(100 * MS)
    leader, mark = cluster.leader.up, cluster.leader.up.journal.cover.stored.mark
    for machine in cluster.followers:
        machine.disk_fails = True
    grant_many(cluster, TOKENS_RESERVED * 3 // 4)
    assert leader._records.mark > leader._records.stored_mark == mark


def test_cover_includes_a_raise_of_the_fencing_tokens_before_it_is_proposed():
    cluster = started()
    leader = cluster.leader.up
    leader.lead.token_raise.floor = floor = leader.state.table.next_token + 10 * TOKENS_RESERVED
    cluster.world.run(100 * MS)
    assert leader.journal.cover.stored.mark > floor


def test_leader_grants_without_limits_beside_a_member_that_keeps_no_covers():
    cluster = VirtualCluster()
    for machine in cluster.machines:
        configure(machine, majority=machine is cluster.machines[0])
    cluster.start()
    cluster.settle()
    acquire(cluster, 250)
    assert cluster.leader.up.journal.cover.stored.closed


def test_follower_stores_a_closed_cover_beside_a_member_that_keeps_no_covers():
    cluster = VirtualCluster()
    for machine in cluster.machines:
        configure(machine, majority=machine is not cluster.machines[2])
    cluster.start()
    cluster.settle()
    cluster.world.run(300 * MS)
    assert cluster.followers[0].up.journal.cover.stored.closed


def test_cover_stays_closed_until_the_new_roster_is_committed():
    cluster = started()
    leader, emptied = cluster.leader.up, cluster.followers[0]
    emptied.kill()
    emptied.disk, emptied.lease_bound = {}, None
    emptied.start()
    cluster.world.until(
        lambda: leader.raft.committed_configuration.joint and not leader.raft.configuration.joint
    )
    cluster.leader.drops = lambda _name, kind, _payload: kind == PeerKind.RAFT
    cluster.world.run(200 * MS)
    assert leader.journal.cover.newest.closed
    cluster.leader.drops = lambda *_: False
    cluster.world.run(SECOND)
    assert leader.journal.cover.stored.roster[emptied.spec.name] == emptied.up.journal.cover.directory


def test_grant_waits_for_a_lost_cover_to_be_repeated_and_gets_busy_if_that_takes_too_long():
    cluster = started()
    client = cluster.connect(cluster.leader)
    for machine in cluster.followers:
        machine.drops = lambda _name, kind, _payload: kind == PeerKind.COVER
    client.send(frames.encode_q(0, 20, OWNER, b"seat"))
    cluster.world.run(2 * SECOND)
    assert "B" not in client.opcodes()
    cluster.world.run(1500 * MS)
    assert client.opcodes().endswith("B")
    cluster.followers[0].drops = lambda *_: False
    cluster.world.run(500 * MS)
    acquire(cluster, 20)


def test_cover_rounds_its_lease_up():
    cluster = started()
    cluster.leader.up.journal.crash_wait_ns = lambda _now_ns: 20 * SECOND + 1
    cluster.world.run(100 * MS)
    assert cluster.leader.up.journal.cover.stored.lease_s == 21
