"""Which addresses are dialed when the configuration, the member records and a peer's claims differ."""

from collections.abc import Callable

import msgspec
import pytest

from tests.server.node.fake_shell import FakeLink, Machine, VirtualCluster, formed
from tests.server.node.steps import SMALL_LOG, hold, moved, voter
from ticketing.common.units import MS, SECOND
from ticketing.server.node.membership.address_book import CLAIM_NS, DIAL_ME_NS
from ticketing.server.node.membership.replacement import Replacement
from ticketing.server.node.snapshots import stream as snapshots

Dialled = Callable[[], int]


@pytest.fixture
def dialled(monkeypatch: pytest.MonkeyPatch) -> Dialled:
    """Return a function that counts the dials since its previous call."""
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


def restart_at(cluster: VirtualCluster, machine: Machine, peer: str, **others: str) -> None:
    """Restart a node with different peer addresses in its configuration."""
    machine.kill()
    cluster.world.run(2 * SECOND)
    others[machine.spec.name] = peer
    places = [place._replace(peer=others.get(place.name, place.peer)) for place in machine.settings.places]
    machine.settings = msgspec.structs.replace(machine.settings, places=tuple(places))
    machine.spec = next(place for place in places if place.name == machine.spec.name)
    machine.start()


def test_process_with_two_addresses_keeps_one_link(dialled: Dialled) -> None:
    """The node's configuration spells its address differently from the other configurations."""
    cluster = formed()
    machine = cluster.followers[0]
    former = machine.spec.peer
    restart_at(cluster, machine, "10.0.0.2:6225")
    cluster.world.machines[former] = machine
    cluster.world.until(lambda: voter(machine))
    cluster.world.run(3 * SECOND)
    dialled()
    cluster.world.run(10 * SECOND)
    assert dialled() == 0
    assert len(cluster.leader.up.peers.reachable()) == 2


@pytest.mark.costly(quick=1)
@pytest.mark.parametrize("before_ms", [3.5, 4.5, 5.5])
def test_losing_a_second_address_does_not_mean_exit(before_ms: float) -> None:
    """The working link breaks just as the other address starts to refuse connections."""
    cluster = formed()
    leader, machine = cluster.leader, cluster.followers[0]
    former = machine.spec.peer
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


def test_old_address_pointing_at_the_new_host_causes_few_dials(dialled: Dialled) -> None:
    cluster = formed()
    follower = cluster.followers[0]
    new = moved(cluster, follower.spec.name, "new")
    new.start()
    cluster.world.until(lambda: follower.stopped is not None)
    cluster.world.run(5 * SECOND)
    cluster.world.machines[follower.spec.peer] = new
    dialled()
    cluster.world.run(10 * SECOND)
    assert dialled() < 10


def test_claim_for_a_live_nodes_address_is_ignored() -> None:
    """The rejoining process has two nodes' addresses swapped in its configuration."""
    cluster = formed()
    leader, (healthy, wrong) = cluster.leader, cluster.followers
    address = healthy.spec.peer
    restart_at(cluster, wrong, address, **{healthy.spec.name: "nowhere:6225"})
    cluster.world.machines[address] = healthy
    for _ in range(100):
        cluster.world.run(SECOND // 10)
        assert cluster.serving() == [leader]
    assert leader.up.peers.is_up(healthy.up.incarnation)


def test_owner_of_an_address_overrides_an_earlier_claim() -> None:
    cluster = formed(5)
    leader, (gone, wrong, *_) = cluster.leader, cluster.followers
    address = gone.spec.peer
    gone.kill()
    restart_at(cluster, wrong, address, **{gone.spec.name: "nowhere:6225"})
    del cluster.world.machines[address]
    cluster.world.run(3 * SECOND)
    assert leader.up.addresses.learned_targets() == {address: wrong.spec.name}
    gone.start()
    cluster.world.until(lambda: voter(gone))
    assert leader.up.peers.is_up(gone.up.incarnation)


@pytest.mark.costly
@pytest.mark.parametrize("reused", [False, True])
def test_claim_lasts_while_a_link_depends_on_it(monkeypatch: pytest.MonkeyPatch, *, reused: bool) -> None:
    """The snapshot with the address takes longer than `CLAIM_NS`. With `reused`, an old configuration assigns that
    address to another node.
    """
    monkeypatch.setattr(Replacement, "_other_voter_missing", lambda *_: None)
    monkeypatch.setattr(snapshots, "SLICE_RECORDS", 10)
    cluster = formed(raft=SMALL_LOG)
    leader, (moving, asleep) = cluster.leader, cluster.followers
    if reused:
        known = asleep.settings.places
        former = [p._replace(peer="new:6225") if p.name == leader.spec.name else p for p in known]
        asleep.up.local.settings = msgspec.structs.replace(asleep.settings, places=tuple(former))
        asleep.call(asleep.up.addresses.set_targets)
    asleep.cut = True
    hold(cluster, range(300), lease=250)
    new = moved(cluster, moving.spec.name, "new")
    new.start()
    cluster.world.until(lambda: moving.stopped is not None)
    new.up.local.settings = msgspec.structs.replace(new.settings, snapshot_bytes_per_s=1_000)
    leader.kill()
    asleep.cut = False
    cluster.world.until(lambda: new.logged("sending a snapshot"))
    began_ns = cluster.world.now_ns
    cluster.world.until(lambda: asleep.logged("snapshot installed"))
    assert cluster.world.now_ns - began_ns > CLAIM_NS + DIAL_ME_NS
    assert new.logged("sending a snapshot") == 1
    cluster.world.until(lambda: new.up.lead is not None and new.up.lead.serving, SECOND)
    cluster.world.run(CLAIM_NS + SECOND)
    assert asleep.up.addresses.learned_targets() == {}
