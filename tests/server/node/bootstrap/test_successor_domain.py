"""A successor domain that includes surviving processes."""

from functools import partial

import pytest

from tests.server.node.fake_shell import OWNER, Machine, VirtualCluster, formed
from tests.server.node.steps import voter
from ticketing.common.units import MS, SECOND
from ticketing.protocol import frames
from ticketing.server.node.bootstrap.messages import Formed, decode_bootstrap
from ticketing.server.node.peers.framing import PeerKind
from ticketing.server.raft import messages


def successor_domain() -> tuple[VirtualCluster, str]:
    """Lose three of five nodes, then form a domain from the survivors and three new processes."""
    cluster = formed(5)
    survivor = cluster.machines[0]
    former = survivor.up.state
    assert former is not None
    for _ in range(3):
        before = cluster.leader
        assert before.up.transfer(None) is None
        before.end_iteration()
        cluster.world.until(lambda before=before: cluster.serving() not in ([], [before]))  # type: ignore[misc]
        cluster.settle()
    for machine in cluster.machines[2:]:
        machine.kill()
    cluster.world.run(2 * SECOND)
    for machine in cluster.machines[2:]:
        machine.start()
    cluster.world.run(32 * SECOND)
    node = survivor.up
    refusal: list[str | None] = []
    client = cluster.connect(survivor)
    survivor.call(lambda: refusal.append(node.form(first=True, first_token=0)))
    cluster.world.run(0)
    assert refusal == [None]
    cluster.settle()
    assert client.closed  # Its banner named the old domain.
    assert client.opcodes() == "E"
    return cluster, former.domain.domain_id


@pytest.mark.costly
def test_survivor_joins_a_domain_with_higher_tokens() -> None:
    cluster, former = successor_domain()
    states = [machine.up.state for machine in cluster.machines]
    assert len({state.domain.domain_id for state in states if state is not None}) == 1
    assert states[0] is not None
    assert states[0].domain.domain_id != former
    client = cluster.connect(cluster.leader)
    grant = cluster.request(client, frames.encode_q(0, 10, OWNER + 1, b"k"), b"G")
    assert grant[1] >= states[0].domain.first_token


@pytest.mark.costly
def test_survivor_can_redial_in_the_new_domain() -> None:
    """The survivor's lower term in the new domain must not look like a rollback."""
    cluster, _former = successor_domain()

    def cut_and_heal(machine: Machine) -> None:
        machine.cut = True
        cluster.world.run(5 * SECOND)
        machine.cut = False
        cluster.world.run(8 * SECOND)  # Wait for the failed dials to be retried.

    cut_and_heal(cluster.machines[0])
    cluster.settle()
    for machine in cluster.machines:
        assert machine.up.peers.missing() == []
        assert len(machine.up.peers.reachable()) == 4


def test_survivor_without_a_leader_refuses_requests() -> None:
    cluster = formed()
    survivor = cluster.machines[0]
    client = cluster.connect(survivor)
    for machine in cluster.machines[1:]:
        machine.kill()
    cluster.world.run(2 * SECOND)
    client.send(frames.encode_q(5, 5, OWNER + 1, b"k"))
    cluster.world.run(50 * MS)
    assert client.opcodes()[-1] == "V"
    client.send(frames.encode_release(7, b"k"))
    cluster.world.run(50 * MS)
    assert client.replies[-1][0] == frames.ERROR
    assert client.replies[-1][4] == b"no_leader"


def test_only_the_recorded_domain_completes_bootstrap() -> None:
    cluster = VirtualCluster()
    first, second = cluster.machines[0], cluster.machines[1]

    def hides_domain(_place: str, kind: int, payload: bytes) -> bool:
        """Drop every message that would show that the domain exists."""
        return kind == PeerKind.RAFT or (
            kind == PeerKind.FORMING and isinstance(decode_bootstrap(payload), Formed)
        )

    second.drops = hides_domain
    cluster.start()
    cluster.world.until(lambda: first.up.raft is not None)
    cluster.world.run(50 * MS)
    assert second.up.raft is None
    peer = next(peer for peer in second.up.peers.reachable() if peer.place == first.spec.name)
    message = messages.encode(messages.StaleTerm(3))
    second.call(lambda: second.up.raft_inbox.receive(peer, b"another." + message, cluster.world.now_ns))
    cluster.world.run(0)
    assert second.up.raft is None
    assert first.up.state is not None
    domain = bytes.fromhex(first.up.state.domain.domain_id)
    second.call(lambda: second.up.raft_inbox.receive(peer, domain + message, cluster.world.now_ns))
    cluster.world.run(0)
    assert second.up.state is not None
    assert second.up.state.domain.domain_id == first.up.state.domain.domain_id


@pytest.mark.costly
def test_domain_without_lease_bounds_serves_after_the_longest_lease() -> None:
    cluster = formed()
    for machine in cluster.machines:
        machine.kill()
        machine.lease_bound = None
    cluster.world.run(SECOND)
    for machine in cluster.machines:
        machine.start()
    cluster.world.run(5 * SECOND)
    first = cluster.machines[0]
    first.call(lambda: first.up.form(first=False, first_token=0))
    cluster.world.until(lambda: any(machine.up.lead is not None for machine in cluster.machines), 10 * SECOND)
    formed_ns = cluster.world.now_ns
    cluster.world.run(SECOND)
    (leader,) = [machine for machine in cluster.machines if machine.up.lead is not None]
    clients = [cluster.connect(machine) for machine in cluster.machines]
    for client in clients:
        client.send(frames.encode_q(9, 9, OWNER + 1, b"k"))
        cluster.world.run(20 * MS)
        assert client.opcodes() == "V"
    stray = cluster.connect(leader)
    stray.send(frames.encode_release(7, b"k"))
    cluster.world.run(20 * MS)
    assert stray.opcodes() == "E"
    # A process that joins now inherits the remaining wait.
    late = next(machine for machine in cluster.machines if machine is not leader)
    late.kill()
    cluster.world.run(2 * SECOND)
    late.start()
    cluster.world.run(10 * SECOND)
    state = late.up.state
    assert state is not None
    assert state.quarantine_left_ns(formed_ns + 249 * SECOND)
    cluster.world.run(formed_ns + 249 * SECOND - cluster.world.now_ns)
    assert cluster.serving() == []
    assert not any(client.replies_with(frames.LEADER) for client in clients)
    cluster.world.run(2 * SECOND)
    cluster.settle()
    survivors = [client for client in clients if client.machine is not late]
    assert all(client.replies_with(frames.LEADER) for client in survivors)
    assert cluster.request(cluster.connect(cluster.leader), frames.encode_q(0, 9, OWNER + 2, b"k"), b"GT")[
        0
    ] == (frames.GRANTED_WAITED)


@pytest.mark.costly(quick=1)
@pytest.mark.parametrize("redialled", [False, True])
def test_process_that_left_a_surviving_domain_must_restart(*, redialled: bool) -> None:
    """The outage ends during `form`: the proposer has left the old domain when the others elect a leader in it."""
    cluster = formed()
    if redialled:
        for machine in cluster.machines:
            machine.call(partial(machine.up.peers.redial, cluster.world.now_ns))
            cluster.world.run(2 * SECOND)
        cluster.settle()
    first, *others = cluster.machines
    for machine in cluster.machines:
        machine.drops = lambda _place, kind, _payload: kind == PeerKind.RAFT
    cluster.world.run(35 * SECOND)
    first.stores_after_ns = SECOND // 2
    first.call(lambda: first.up.form(first=False, first_token=0))
    cluster.world.until(lambda: first.up.bootstrap.protocol.storing)
    former = first.up.member
    for machine in cluster.machines:
        machine.drops = lambda *_: False
    cluster.world.until(lambda: first.node is None, 60 * SECOND)
    assert first.stopped is not None
    assert first.stopped[0] == 1
    assert cluster.leader in others
    first.start()
    cluster.world.until(lambda: voter(first))
    assert first.up.member.node_id > former.node_id


@pytest.mark.costly
def test_tokens_exceed_a_domain_that_the_nodes_only_joined() -> None:
    """Every node has rejoined with an empty directory, so only `JoinAccepted` told it the first token."""
    cluster = VirtualCluster(permit="")
    cluster.start()
    cluster.world.run(5 * SECOND)
    first, *others = cluster.machines

    def form(first_token: int) -> int:
        first.call(lambda: first.up.form(first=True, first_token=first_token))
        cluster.world.run(SECOND)
        cluster.settle()
        state = first.up.state
        assert state is not None
        return state.domain.first_token

    former = form(1 << 60)
    for machine in cluster.machines:
        machine.kill()
        machine.disk.clear()
        cluster.world.run(2 * SECOND)
        machine.start()
        cluster.world.until(partial(voter, machine))
        cluster.settle()
    for machine in others:
        machine.kill()
        machine.disk.clear()
    cluster.world.run(2 * SECOND)
    for machine in others:
        machine.start()
    cluster.world.run(32 * SECOND)
    assert form(0) > former


def test_standalone_tokens_rise_after_many_grants_and_a_clock_step() -> None:
    cluster = formed(1)
    (machine,) = cluster.machines
    for _ in range(5):
        assert machine.up.state is not None
        machine.up.state.table.next_token += 1 << 19  # Stands for that many grants.
        cluster.world.run(SECOND)
    last = cluster.request(cluster.connect(machine), frames.encode_q(0, 9, OWNER + 1, b"k"), b"G")[1]
    machine.kill()
    machine.wall_offset_ns = -3_600 * SECOND
    machine.start()
    cluster.settle()
    assert cluster.request(cluster.connect(machine), frames.encode_q(0, 9, OWNER + 2, b"k"), b"G")[1] > last
