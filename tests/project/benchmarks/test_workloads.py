"""The benchmarks can still start real servers and measure them. No test here judges their speed."""

import contextlib
import itertools
import os
from pathlib import Path

import pytest

from benchmarks import capacity, failover, load
from benchmarks.load import Workload, measure
from benchmarks.support.delayed_network import DelayedNetwork
from benchmarks.systems.ours import NO_DIRECT, UNCONFIRMED, Standalone, ThreeNodes
from tests.support.needs import missing, need_namespaces

pytestmark = pytest.mark.process
DELAY_S = 0.002
TASKS = Workload("", "tasks", 4)
PROCESSES = Workload("", "processes", 2)


@pytest.mark.parametrize("workload", [TASKS, PROCESSES], ids=lambda workload: workload.style)
def test_postgres_serves_both_styles(database, workload):
    assert measure(database, "", workload, 0.5)["server_cpu_us"] > 0


def test_the_capacity_counts_only_the_leader_and_refuses_a_run_with_an_election(monkeypatch):
    with Standalone() as node:
        # This process stands in for a follower.
        monkeypatch.setattr(node, "pids", lambda: [node.processes[0].pid, os.getpid()])
        monkeypatch.setattr(load, "cpu_ns", lambda pids: len(pids) * next(readings))
        readings = iter([0] * 3 + [10**9] * 3)
        stats = capacity.measure(node, NO_DIRECT, PROCESSES, 1)
        assert stats["leader_cpu_us"] == round(1e6 / stats["pairs"], 1) < stats["server_cpu_us"]
        monkeypatch.setattr(node, "term", itertools.count().__next__)
        monkeypatch.setattr(load, "measure", lambda *_, **__: stats)
        with pytest.raises(RuntimeError, match="held an election"):
            capacity.measure(node, NO_DIRECT, PROCESSES, 1)


def test_one_failover_trial_loses_no_grant():
    assert [record["errors"] for record in failover.trial(failover.SIGKILL)] == [0, 0]


def test_workers_pay_the_round_trips_and_leave_no_namespace():
    need_namespaces()
    if not Path("/dev/net/tun").exists():
        missing("the delayed network needs /dev/net/tun")
    before = Path("/proc/thread-self/ns/net").readlink()
    with contextlib.ExitStack() as stack:
        network = DelayedNetwork(stack, DELAY_S)
        assert min(network.ping() for _ in range(10)) >= 2 * DELAY_S
        nodes = stack.enter_context(ThreeNodes(network.servers, network.prefix))
        # An acquire takes one round trip to the leader, and one to a follower.
        assert measure(nodes, UNCONFIRMED, PROCESSES, 0.5)["p50_us"] >= 4 * DELAY_S * 1e6
    assert Path("/proc/thread-self/ns/net").readlink() == before
    assert not list(Path("/run/netns").glob(f"ticketing-test-{os.getpid()}.*"))
