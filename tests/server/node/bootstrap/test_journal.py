"""What the lease journal inherits, reports and writes, with a disk that the test controls."""

from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from tests.server.node.bootstrap.lone_node import ID, OTHER_ID, SETTINGS, STATE
from tests.server.node.bootstrap.model import START_WALL_MS
from ticketing.common.units import MS, SECOND
from ticketing.server.node.bootstrap.journal import TRANSFER_NS, LeaseJournal
from ticketing.server.node.state_files import Cover, Epoch, LeaseBound, StoredCover

PREDECESSOR, OWN, PEER = 16, 48, 80
BOUND = LeaseBound(Epoch(ID, (1, 2), 2, (PREDECESSOR, PEER)), 1, 100 * SECOND, lineage=(PREDECESSOR,))
COVER = StoredCover(0, Cover((1, 1, 1), {"node-2": 1}, 10, 99))


def member_among(*incarnations):
    """Return the state of a member without locks, which has applied these members."""
    records = [
        SimpleNamespace(node_id=number, incarnation=each) for number, each in enumerate(incarnations, 1)
    ]
    state = SimpleNamespace(
        domain=SimpleNamespace(domain_id=ID),
        members=SimpleNamespace(records=records, highest=len(records)),
        table=SimpleNamespace(longest_lease=0, last_expiry_ns=lambda: 0),
        applied_index=5,
        quarantine_left_ns=lambda _: 0,
    )
    return SimpleNamespace(state=state, raft=SimpleNamespace(me=SimpleNamespace(node_id=3), last_index=5))


class Process:
    """A journal and its shell. The clocks stand still, and a write lasts until `sync`."""

    def __init__(self, **settings):
        settings = replace(SETTINGS, **{"lease_bound": BOUND} | settings)
        self.local = SimpleNamespace(settings=settings, incarnation=OWN, member=None)
        self.writes, self.fault = [], ""
        shell = SimpleNamespace(
            wall_ns=lambda: START_WALL_MS * MS,
            elapsed_ns=lambda: 0,
            disk_fault=lambda: self.fault,
            store_lease_bound=lambda bound, done, final: self.writes.append((bound, done)),
        )
        self.journal = LeaseJournal(self.local, shell, lambda: 0)

    def join(self, *incarnations, saved_epoch=None):
        self.local.member = member_among(*incarnations)
        self.journal.joined(self.local.member, saved_epoch)
        return self.local.member

    def sync(self):
        bound, done = self.writes.pop(0)
        done()
        return bound


@pytest.mark.parametrize(
    ("settings", "domain", "waits"),
    [
        ({}, ID, True),
        ({}, OTHER_ID, False),
        ({"lease_bound": replace(BOUND, successor=Epoch(OTHER_ID, (1, 2), 2))}, "", True),
        ({"stored_cover": COVER}, OTHER_ID, True),
        ({"stored_cover": COVER}, "", False),
        ({"lease_bound": replace(BOUND, lineage=())}, ID, False),
        ({"state_doubt": "its files were copied"}, ID, False),
    ],
)
def test_a_process_enters_a_trusted_lineage_before_a_domain_can_admit_it(settings, domain, waits):
    process = Process(**settings)
    assert process.journal.announce([domain], 0) == (not waits)
    if waits:
        assert process.sync().lineage == (PREDECESSOR, OWN)
    assert process.journal.announce([domain], 0)


@pytest.mark.parametrize(
    ("settings", "resumed", "inherits"),
    [
        ({}, False, True),
        ({"state_doubt": "its files are shared"}, False, False),
        ({"state_doubt": "its files are shared"}, True, True),
        ({"lease_bound": replace(BOUND, lineage=())}, False, False),
        ({"lease_bound": replace(BOUND, epoch=replace(BOUND.epoch, domain_id=OTHER_ID))}, False, False),
    ],
)
def test_a_member_speaks_only_for_proven_predecessors_in_its_domain(settings, resumed, inherits):
    process = Process(**settings)
    process.join(PREDECESSOR, PEER, saved_epoch=BOUND.epoch if resumed else None)
    bound = process.journal.latest(0)
    assert (bound.lineage, bound.remaining_ns) == (
        ((PREDECESSOR, OWN), BOUND.remaining_ns) if inherits else ((OWN,), 0)
    )


def test_an_inherited_bound_lasts_until_the_member_has_applied_its_own_admission():
    process = Process()
    process.journal.tick(process.join(PREDECESSOR, PEER), 0)
    assert process.journal.latest(0).remaining_ns == BOUND.remaining_ns
    process.journal.members_changed(member_among(PREDECESSOR, PEER, OWN))
    assert process.journal.latest(0).remaining_ns == 0


def test_a_learner_that_inherited_nothing_reports_each_epoch_before_its_own_admission():
    process = Process(lease_bound=None)
    process.join(PREDECESSOR, PEER)
    process.journal.members_changed(member_among(PEER))
    assert process.journal.latest(0).epoch.incarnations == (PEER,)


def test_a_resumed_member_reports_its_saved_epoch_and_not_the_applied_one():
    process, saved = Process(), Epoch(ID, (1, 2), 2, (OWN, PEER))
    process.join(OWN, saved_epoch=saved)
    assert process.journal.latest(0).epoch == saved


@pytest.mark.parametrize("role", ["initial voter", "learner", "resumed"])
def test_only_an_initial_voter_offers_its_bound_to_shorten_the_quarantine(role):
    process, member = Process(), member_among(OWN, PEER)
    member.state.applied_index = 0 if role == "learner" else 1
    process.journal.joined(member, BOUND.epoch if role == "resumed" else None)
    assert process.journal.previous(0) == (BOUND if role == "initial voter" else None)


def test_writes_never_overlap():
    process = Process()
    process.join(OWN, PEER)
    assert not process.journal.covers(10)
    assert not process.journal.covers(20)
    assert len(process.writes) == 1
    assert [process.sync().remaining_ns for _ in range(2)] == [10 * SECOND, 20 * SECOND]


def test_a_change_of_members_is_written_at_once():
    process = Process()
    process.join(OWN)
    process.journal.members_changed(member_among(OWN, PEER))
    assert process.sync().epoch.incarnations == (OWN, PEER)


def test_a_full_disk_that_still_takes_the_bound_refuses_no_lease():
    process = Process()
    member = process.join(OWN, PEER)
    process.journal.rewrite()
    process.sync()
    process.fault = "the disk is full"
    process.journal.tick(member, TRANSFER_NS)
    assert not process.journal.covers(10)
    process.sync()
    assert process.journal.covers(10)


def test_nothing_overwrites_the_final_bound():
    process = Process()
    process.journal.close(process.join(OWN, PEER))
    assert process.sync().is_exact
    process.journal.rewrite()
    process.journal.announce_recovery(STATE, 0)
    assert not process.writes


@pytest.mark.parametrize("stopped", [False, True])
def test_a_written_cover_is_acknowledged_only_until_the_final_bound(stopped):
    process, acknowledged = Process(stored_cover=COVER), []
    process.journal.on_cover_written = acknowledged.append
    member = process.join(OWN, PEER)
    process.journal.rewrite()
    if stopped:
        process.journal.close(member)
    process.sync()
    assert bool(acknowledged) == (not stopped)


@pytest.mark.parametrize(
    ("domain", "incarnation", "valid"),
    [(ID, OWN, True), (OTHER_ID, OWN, True), ("third", OWN, False), (ID, PREDECESSOR, False)],
)
def test_a_bound_stays_valid_only_beside_its_last_writers_record_of_a_domain_it_names(
    domain, incarnation, valid
):
    bound = replace(BOUND, lineage=(PREDECESSOR, OWN), successor=Epoch(OTHER_ID, (1, 2), 2))
    assert bound.announced(domain, incarnation) == valid


@pytest.mark.parametrize("doubt", ["", "its files were copied"])
def test_a_clean_stop_does_not_adopt_a_doubtful_bound(doubt):
    process = Process(state_doubt=doubt)
    process.journal.close(None)
    assert bool(process.writes) == (not doubt)


@pytest.mark.parametrize(("resume_s", "down_s", "exact"), [(60, 61, False), (0, 61, True), (60, None, True)])
def test_an_exact_bound_expires_with_the_saved_state_after_a_reboot(resume_s, down_s, exact):
    stopped_ms = 0 if down_s is None else START_WALL_MS - 1000 * down_s
    bound = replace(BOUND, exact_index=5, recent_ns=200 * SECOND, stopped_ms=stopped_ms)
    assert Process(lease_bound=bound, resume_ns=resume_s * SECOND).journal.latest(0).is_exact == exact


def test_a_lease_that_the_disks_cover_is_accepted_while_they_fail():
    process = Process()
    member = process.join(OWN, PEER)
    process.journal.covers(10)
    process.sync()
    process.fault = "the disk hangs"
    process.journal.rewrite()
    process.journal.tick(member, TRANSFER_NS)
    process.journal.limit_leases(10, overdue=True)
    assert (process.journal.covers(10), process.journal.covers(11)) == (True, False)


@pytest.mark.parametrize(
    ("lease_s", "hung_ns", "waits"), [(10, 0, True), (10, TRANSFER_NS, False), (0, 0, False)]
)
def test_requests_wait_only_for_a_longer_bound_and_not_for_long(lease_s, hung_ns, waits):
    process = Process()
    member = process.join(OWN, PEER)
    process.journal.covers(lease_s)
    process.fault = "the disk hangs"
    process.journal.tick(member, hung_ns)
    assert process.journal.growing == waits


def test_a_node_that_never_had_a_bound_stops_without_one():
    process = Process(lease_bound=None)
    process.journal.close(None)
    assert not process.writes


def test_a_write_that_ends_after_the_member_has_left_starts_no_other():
    process = Process()
    member = process.join(OWN, PEER)
    process.journal.covers(10)
    process.journal.covers(20)
    process.journal.left(member)
    process.local.member = None
    process.sync()
    assert not process.writes
