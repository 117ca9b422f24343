"""Reboots and power cuts in both recovery modes. After the set-up, nobody starts a node or forms a domain.

The load runs during each test. Its history must show one holder at a time, rising fencing tokens and true replies.
"""

import contextlib
import shutil
import time

import pytest

from tests.deploy.lab import layers
from tests.deploy.lab.emulated.load import under_load
from tests.deploy.lab.emulated.machines import EMULATOR, SLOW_S, EmulatedMachine, emulated_machines
from tests.deploy.lab.machines import running_machines, wait_for
from tests.deploy.lab.operator import HOSTS, OPERATOR, Operator

NAMES = list(HOSTS.values())[:3]
LEASE_S = 60
"""Longer than a boot on a slow host, so that nodes which forgot the lease would grant too early."""
MAJORITY_S = LEASE_S + 15
"""The manual's limit for a recovery by a majority."""


@pytest.fixture(scope="module", params=["majority", "all"])
def mode(request):
    return request.param


@pytest.fixture(scope="module")
def operator(mode, installation, tmp_path_factory):
    for program in (EMULATOR, "qemu-img", "mkfs.ext4"):
        if not shutil.which(program):
            pytest.fail(f"emulated machines need {program}; run `.ci/install-packages machines`")
    folder, stack = tmp_path_factory.mktemp("machines"), [layers.kernel(), *installation()]
    with (
        running_machines(folder, [OPERATOR], stack) as own,
        emulated_machines(folder, NAMES, own[OPERATOR]) as emulated,
    ):
        operator = Operator(own | emulated)
        operator.within_s = operator.wait_s = SLOW_S
        operator.poll_s = 4  # Each request costs every node a TLS handshake.
        option = " --recover-with majority" if mode == "majority" else ""
        operator.follow("set-up", "Create the configuration", {"ticketing init": f"ticketing init{option}"})
        for name in NAMES:
            operator.follow("set-up", "Prepare each host", {"a.example": name})
            emulated[name].check("sync")  # This keeps the unit. The product must sync its later files itself.
        operator.follow("set-up", "Start the cluster", {"sleep 1": "sleep 5"})
        yield operator


@pytest.fixture
def hosts(operator, request):
    hosts, failures = [operator.machines[name] for name in NAMES], request.session.testsfailed
    yield hosts
    if request.session.testsfailed > failures:
        for host in hosts:
            if host.is_on:
                print(host.run("journalctl --lines 60 --unit 'ticketing@*' --unit clock", quiet=True).stdout)
            else:
                host.boot()


@pytest.fixture(autouse=True)
def load(operator, tmp_path):
    with under_load(operator.machine, tmp_path) as progress:
        next_grant(progress, 0)
        operator.healthy()
        yield progress
        next_grant(progress, time.monotonic())


def next_grant(load, moment):
    """Wait for the first grant of a request that was made after `moment`."""
    return wait_for(
        lambda: next((grant for grant in load.grants if grant.asked_at > moment), None), "a grant", SLOW_S
    )


def state_is(operator, state, running):
    def reached(status):
        reachable = sum(node["reachable"] for node in status["nodes"])
        return not status["served"] and (status["diagnosis"]["state"], reachable) == (state, running)

    operator.wait_for(reached, f"{running} nodes report {state}")


def counts_down(status):
    """The state may be `majority_lost` too, because a majority does not wait for a node that starts later."""
    reachable = all(node["reachable"] for node in status["nodes"])
    return reachable and not status["served"] and status["diagnosis"]["remaining_s"]


@contextlib.contextmanager
def power_cut(operator, hosts, load):
    """Cut all power just after a grant. The block boots machines, which must wait out that lease and then serve."""
    domain = operator.healthy()["domain"]
    asked_at = time.monotonic()
    token = operator.run(f"acquire seat --wait 30 --lease {LEASE_S}")["token"]
    EmulatedMachine.power_off(*hosts)
    cut_at = time.monotonic()
    yield
    grant = next_grant(load, cut_at)
    print(f"The first grant came {grant.granted_at - cut_at:.0f} s after the power cut.")
    assert grant.granted_at > asked_at + LEASE_S
    assert grant.token > int(token)
    assert operator.wait_for(lambda status: status["served"], "the cluster serves")["domain"] != domain
    # The old lock is gone, and its key is free.
    operator.run(f"release seat {operator.run('acquire seat --wait 10 --lease 10')['token']}")


def test_cluster_recovers_from_a_power_cut_that_loses_unsynced_data(operator, hosts, load):
    hosts[0].check("echo kept > synced; sync synced .; echo lost > unsynced")
    with power_cut(operator, hosts, load):
        EmulatedMachine.boot(*hosts)
    operator.healthy()
    assert hosts[0].run("cat synced unsynced").stdout == "kept\n"


def test_cluster_recovers_from_a_second_power_cut_during_its_recovery(operator, hosts, load):
    with power_cut(operator, hosts, load):
        EmulatedMachine.boot(*hosts)
        operator.wait_for(counts_down, "the nodes wait for the old lease")
        EmulatedMachine.power_off(*hosts)
        EmulatedMachine.boot(*hosts)
    operator.healthy()


def test_two_machines_recover_only_in_majority_mode(operator, hosts, load, mode):
    late, *others = hosts
    with power_cut(operator, hosts, load):
        cut_at = time.monotonic()
        EmulatedMachine.boot(*others)
        if mode == "all":
            state_is(operator, "majority_lost", running=2)
            time.sleep(MAJORITY_S)  # Nothing may happen, so there is no condition to wait for.
            assert all(grant.asked_at < cut_at for grant in load.grants)
            late.boot()
    if mode == "majority":
        with operator.client():
            late.boot()
            operator.healthy()
    operator.healthy()


def test_reboot_and_power_cut_of_the_leader_lose_no_lock(operator):
    def leader():
        return operator.machines[HOSTS[operator.healthy()["leader"]]]

    with operator.client():
        leader().reboot()
        host = leader()
        host.power_off()
        operator.wait_for(lambda status: status["served"], "the other two serve")
        operator.fencing_token()
        host.boot()
        operator.healthy()


def test_lock_survives_a_reboot_of_all_machines(operator, hosts):
    """This comes last, because a recovery after it would wait for the long lease."""
    with operator.resuming():
        EmulatedMachine.reboot(*hosts)
