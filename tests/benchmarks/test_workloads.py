"""The multi-process workload, the delayed network and the report's handling of failed parts."""

import contextlib
import os
import sys
from pathlib import Path

import pytest

from benchmarks import plan, report
from benchmarks.figure import Figure
from benchmarks.load.process import LoadProcess
from benchmarks.results import Results
from benchmarks.support.delayed_network import SERVERS, DelayedNetwork
from benchmarks.systems.ours import ThreeNodes
from tests.operations.needs import missing, need_namespaces

DELAY_S = 0.002


@pytest.mark.process
def test_blocking_workers_pay_the_round_trip_and_leave_no_namespace():
    need_namespaces()
    if not Path("/dev/net/tun").exists():
        missing("the delayed network needs /dev/net/tun")
    before = Path("/proc/thread-self/ns/net").readlink()
    with contextlib.ExitStack() as stack:
        network = DelayedNetwork(stack, DELAY_S)
        assert min(network.ping() for _ in range(10)) >= 2 * DELAY_S
        nodes = stack.enter_context(ThreeNodes(SERVERS, network.prefix))
        load = stack.enter_context(
            contextlib.closing(LoadProcess(nodes, plan.CLIENTS[nodes.name]["blocking"]))
        )
        load.ready()
        stats = load.closed(workers=4, keys=1, seconds=2, warm_up_s=0)
    # One key changes hands at most once per round trip, however many workers wait.
    assert 0 < stats["rate"] <= 1 / (2 * DELAY_S)
    assert stats["p50_us"] >= 2 * DELAY_S * 1e6
    assert Path("/proc/thread-self/ns/net").readlink() == before
    assert not list(Path("/run/netns").glob(f"ticketing-bench-{os.getpid()}-*"))


def test_a_failed_part_loses_its_old_results_and_no_others(tmp_path, monkeypatch):
    path = tmp_path / "results.json"
    with Results.extend(path) as results:
        for part in ("turn", "sizing"):
            results.add_figure(part, Figure("old", 1))
            results.finish(part)
    monkeypatch.setattr(report, "python_module", lambda _, name, *rest: ["test", name, "!=", "turn"])
    assert report.run_parts(["turn", "scale"], path, quick=True) == ["turn"]
    results = Results.read(path)
    assert (results.figures("turn"), results.figures("sizing")) == ([], [Figure("old", 1)])
    assert list(results.facts["finished"]) == ["sizing"]


def test_a_part_that_hangs_is_stopped(monkeypatch):
    monkeypatch.setattr(report, "CLEAN_UP_S", 0.01)
    assert not report.run_within([sys.executable, "-c", "import signal; signal.pause()"], 0.01)
