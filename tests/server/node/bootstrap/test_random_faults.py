"""Bootstrap under random crashes, broken links, slow disks and clock drift.

The model checks its invariants after every step. At the end all faults are healed, and every node must be in one
domain.
"""

from collections.abc import Callable
from random import Random

import pytest

from tests.server.node.bootstrap.model import BootstrapCluster
from tests.support.sampling import sample
from ticketing.common.units import SECOND

Event = Callable[[BootstrapCluster, Random], object]
SEEDS = sample(range(50), range(10))


def deliver(cluster: BootstrapCluster, rng: Random) -> None:
    if pairs := cluster.busy_links():
        cluster.deliver(*rng.choice(pairs))


def store(cluster: BootstrapCluster, rng: Random) -> None:
    if storing := cluster.storing():
        rng.choice(storing).finish_store()


def kill(cluster: BootstrapCluster, rng: Random) -> None:
    if running := cluster.processes():
        cluster.kill(rng.choice(running).machine.name)


def start(cluster: BootstrapCluster, rng: Random) -> None:
    if dead := [name for name, machine in cluster.machines.items() if machine.process is None]:
        cluster.start(rng.choice(dead))


def any_two(cluster: BootstrapCluster, rng: Random) -> tuple[str, str]:
    names = list(cluster.machines)
    return rng.choice(names), rng.choice(names)


def drift(cluster: BootstrapCluster, rng: Random) -> None:
    rng.choice(list(cluster.machines.values())).wall_offset_ms = rng.choice((0, 0, 100, 700))


def wait_long(cluster: BootstrapCluster, rng: Random) -> None:
    for _ in range(66):
        cluster.tick()


def heal_and_form(cluster: BootstrapCluster, rng: Random) -> None:
    heal(cluster)
    form(cluster)
    wait_long(cluster, rng)


EVENTS: dict[Event, int] = {
    deliver: 36,
    store: 12,
    kill: 4,
    start: 8,
    drift: 1,
    wait_long: 1,
    lambda cluster, rng: cluster.tick(rng.randrange(SECOND // 20, SECOND)): 10,
    lambda cluster, rng: cluster.connect(*any_two(cluster, rng)): 4,
    lambda cluster, rng: cluster.connect_all(): 5,
    lambda cluster, rng: cluster.cut(*any_two(cluster, rng)): 5,
    lambda cluster, rng: cluster.raft_message(*any_two(cluster, rng)): 3,
    lambda cluster, rng: cluster.admit(any_two(cluster, rng)[0]): 4,
}
OPERATOR_EVENTS: dict[Event, int] = {
    **EVENTS,
    wait_long: 4,
    heal_and_form: 2,
    lambda cluster, rng: form(cluster): 5,
    lambda cluster, rng: cluster.tick(260 * SECOND): 1,
}


def disturb(cluster: BootstrapCluster, rng: Random, events: dict[Event, int]) -> None:
    (event,) = rng.choices(list(events), list(events.values()))
    event(cluster, rng)
    cluster.check()


def form(cluster: BootstrapCluster) -> None:
    proposer = next(iter(cluster.machines.values())).process
    if proposer is not None:
        proposer.bootstrap.operator_form(first=False, first_token=0, now_ns=cluster.now_ns)
        proposer.execute()


def heal(cluster: BootstrapCluster) -> None:
    for name, machine in cluster.machines.items():
        machine.wall_offset_ms = 0
        if machine.process is None:
            cluster.start(name)
    cluster.connect_all()
    cluster.settle()
    cluster.run(2)


def recover(cluster: BootstrapCluster) -> None:
    """Run `form` and rejoins until the cluster is whole."""
    for _ in range(4):
        if not cluster.leading_domains():
            form(cluster)
        cluster.run(33)
        for name in cluster.machines:
            cluster.admit(name)
        for left in cluster.machines:
            for right in cluster.machines:
                cluster.raft_message(left, right)
        cluster.settle()


@pytest.mark.parametrize("count", [3, 5])
@pytest.mark.parametrize("seed", SEEDS)
def test_permits_form_one_domain_at_most(count: int, seed: int) -> None:
    rng = Random(f"permit {count} {seed}")
    cluster = BootstrapCluster(count, rng)
    cluster.start()
    for _ in range(rng.randrange(20, 150)):
        disturb(cluster, rng, EVENTS)
        assert len(cluster.formed) <= 1
    heal(cluster)
    assert len(cluster.formed) <= 1
    if not any(machine.history for machine in cluster.machines.values()):
        raise AssertionError("a healthy cluster did not start bootstrap")
    recover(cluster)
    (domain,) = {process.joined for process in cluster.processes()}
    assert domain in cluster.formed


@pytest.mark.costly(quick=2)
@pytest.mark.parametrize("count", [3, 5])
@pytest.mark.parametrize("seed", SEEDS)
def test_operator_domains_never_overlap(count: int, seed: int) -> None:
    rng = Random(f"operator {count} {seed}")
    cluster = BootstrapCluster(count, rng, permit=rng.choice(("permit", "")), age_s=rng.choice((60, 4000)))
    cluster.start()
    for _ in range(rng.randrange(50, 300)):
        disturb(cluster, rng, OPERATOR_EVENTS)
    heal(cluster)
    recover(cluster)
    (domain,) = {process.joined for process in cluster.processes()}
    assert domain in cluster.formed


@pytest.mark.slow
def test_seeds_cover_the_interesting_cases() -> None:
    """The seeds must produce half-formed domains, successive domains and rejoins."""
    half = chains = served = rejoins = 0
    for seed in range(60):
        rng = Random(f"operator 3 {seed}")
        cluster = BootstrapCluster(3, rng, permit=rng.choice(("permit", "")), age_s=rng.choice((60, 4000)))
        cluster.start()
        for _ in range(rng.randrange(50, 300)):
            disturb(cluster, rng, OPERATOR_EVENTS)
        histories = [machine.history for machine in cluster.machines.values()]
        recorded = {state.domain_id for history in histories for state in history}
        half += any(domain not in cluster.formed for domain in recorded)
        chains += len(cluster.formed) > 1
        served += len(cluster.served_ns) > 1
        rejoins += len(cluster.rejoins) > 0
    assert half > 5
    assert chains > 5
    assert served > 1
    assert rejoins > 5
