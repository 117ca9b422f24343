"""Which addresses are dialled, where files, records and what processes say of themselves differ (spec 9)."""

from __future__ import annotations

from collections.abc import Callable

import msgspec
import pytest

from tests.node.fake_shell import Cluster, FakeLink, Machine, formed
from tests.node.test_certified_links import moved
from tests.node.test_leaving import voter
from tests.node.test_snapshots import SMALL_LOG, hold
from ticketing.node.membership.address_book import CLAIM_NS, DIAL_ME_NS
from ticketing.node.membership.replacement import Replacement
from ticketing.node.snapshots import stream as snapshots
from ticketing.units import MS, SECOND

Dialled = Callable[[], int]


@pytest.fixture
def dialled(monkeypatch: pytest.MonkeyPatch) -> Dialled:
    """Counts the links between nodes that were dialled since it was asked last."""
    count = 0
    dial = Machine.dial

    def counting(machine: Machine, address: str, purpose: str) -> FakeLink:
        nonlocal count
        count += 1
        return dial(machine, address, purpose)

    def since() -> int:
        nonlocal count
        counted, count = count, 0
        return counted

    monkeypatch.setattr(Machine, "dial", counting)
    return since


def restart_at(cluster: Cluster, machine: Machine, peer: str, **others: str) -> None:
    """Starts a place anew whose file has another peer address for it, and perhaps for others."""
    machine.kill()
    cluster.world.run(2 * SECOND)
    others[machine.place.name] = peer
    places = [place._replace(peer=others.get(place.name, place.peer)) for place in machine.settings.places]
    machine.settings = msgspec.structs.replace(machine.settings, places=tuple(places))
    machine.place = next(place for place in places if place.name == machine.place.name)
    machine.start()


def test_a_process_that_is_reached_at_two_addresses_keeps_one_link(dialled: Dialled) -> None:
    """Its own file spells its address otherwise than the files of the others do."""
    cluster = formed()
    machine = cluster.followers[0]
    former = machine.place.peer
    restart_at(cluster, machine, "10.0.0.2:6225")
    cluster.world.machines[former] = machine
    cluster.world.until(lambda: voter(machine))
    cluster.world.run(3 * SECOND)
    dialled()
    cluster.world.run(10 * SECOND)
    assert dialled() == 0
    assert len(cluster.leader.up.peers.reachable()) == 2


@pytest.mark.parametrize("before_ms", [3.5, 4.5, 5.5])
def test_a_process_whose_other_address_is_taken_away_is_not_taken_for_gone(before_ms: float) -> None:
    """Its own link breaks for a moment just when the other address refuses."""
    cluster = formed()
    leader, machine = cluster.leader, cluster.followers[0]
    former = machine.place.peer
    restart_at(cluster, machine, "10.0.0.2:6225")
    cluster.world.machines[former] = machine
    cluster.world.until(lambda: voter(machine))
    cluster.world.run(3 * SECOND)
    peers, incarnation = leader.up.peers, machine.up.incarnation

    def break_link() -> None:
        link = peers._own[incarnation].link
        assert link is not None
        peers.close(link, cluster.world.now_ns)

    while peers._own[incarnation].address == former:
        leader.call(break_link)
        cluster.world.run(2 * SECOND)
    del cluster.world.machines[former]
    cluster.world.run(leader.up._housekeeping_ns - cluster.world.now_ns + 50 * MS - int(before_ms * MS))
    leader.call(break_link)
    cluster.world.run(10 * SECOND)
    assert peers.is_up(incarnation)
    assert incarnation in leader.up.clock._peers


def test_a_former_address_that_is_pointed_at_the_new_host_costs_a_few_links(dialled: Dialled) -> None:
    cluster = formed()
    follower = cluster.followers[0]
    new = moved(cluster, follower.place.name, "new")
    new.start()
    cluster.world.until(lambda: follower.stopped is not None)
    cluster.world.run(5 * SECOND)
    cluster.world.machines[follower.place.peer] = new
    dialled()
    cluster.world.run(10 * SECOND)
    assert dialled() < 10


def test_nobody_is_dialled_as_another_place_where_its_own_process_is() -> None:
    """A file has the addresses of two places exchanged, and the process that has read it asks for its place."""
    cluster = formed()
    leader, (sound, wrong) = cluster.leader, cluster.followers
    address = sound.place.peer
    restart_at(cluster, wrong, address, **{sound.place.name: "nowhere:6225"})
    cluster.world.machines[address] = sound
    for _ in range(100):
        cluster.world.run(SECOND // 10)
        assert cluster.serving() == [leader]
    assert leader.up.peers.is_up(sound.up.incarnation)


def test_an_address_is_dialled_as_a_place_that_has_come_there_though_another_asked_from_it_before() -> None:
    cluster = formed(5)
    leader, (gone, wrong, *_) = cluster.leader, cluster.followers
    address = gone.place.peer
    gone.kill()
    restart_at(cluster, wrong, address, **{gone.place.name: "nowhere:6225"})
    del cluster.world.machines[address]
    cluster.world.run(3 * SECOND)
    assert leader.up.addresses.learned_targets() == {address: wrong.place.name}
    gone.start()
    cluster.world.until(lambda: voter(gone))
    assert leader.up.peers.is_up(gone.up.incarnation)


@pytest.mark.parametrize("reused", [False, True])
def test_who_asked_to_be_dialled_is_for_as_long_as_nothing_else_tells_where_it_is(
    monkeypatch: pytest.MonkeyPatch, *, reused: bool
) -> None:
    """The snapshot that would tell takes longer than an asker is dialled in vain, and a majority waits for it. Its host
    may once have been another place's, as an old file still has it.
    """
    monkeypatch.setattr(Replacement, "_other_voter_missing", lambda *_: None)
    monkeypatch.setattr(snapshots, "SLICE_RECORDS", 10)
    cluster = formed(raft=SMALL_LOG)
    teller, (moving, asleep) = cluster.leader, cluster.followers
    if reused:
        known = asleep.settings.places
        former = [p._replace(peer="new:6225") if p.name == teller.place.name else p for p in known]
        asleep.up.local.settings = msgspec.structs.replace(asleep.settings, places=tuple(former))
        asleep.call(asleep.up.addresses.set_targets)
    asleep.cut = True
    hold(cluster, range(300), lease=250)
    new = moved(cluster, moving.place.name, "new")
    new.start()
    cluster.world.until(lambda: moving.stopped is not None)
    new.up.local.settings = msgspec.structs.replace(new.settings, snapshot_bytes_per_s=1_000)
    teller.kill()
    asleep.cut = False
    cluster.world.until(lambda: new.logged("sending a snapshot"))
    began_ns = cluster.world.now_ns
    cluster.world.until(lambda: asleep.logged("snapshot installed"))
    assert cluster.world.now_ns - began_ns > CLAIM_NS + DIAL_ME_NS
    assert new.logged("sending a snapshot") == 1
    cluster.world.until(lambda: new.up.lead is not None and new.up.lead.serving, SECOND)
    cluster.world.run(CLAIM_NS + SECOND)
    assert asleep.up.addresses.learned_targets() == {}
