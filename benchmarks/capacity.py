"""Measure the leader's CPU time for each acquire-release pair, for pure Python and the compiled build.

Both clusters have three nodes with TLS on loopback. They stay running and are measured alternately. The clients use
`lock()` of the pure Python library. Run `make compiled` first.
"""

import sys

from benchmarks import load
from benchmarks.figure import Runs, markdown, ratio, with_range
from benchmarks.results import Results
from benchmarks.systems.ours import NO_DIRECT, ThreeNodes, ThreeNodesCompiled
from tests.project.compiled.runs import COMPILED, is_current

PART = "capacity"
ROUNDS = 4
"""Even, so that each build goes first equally often."""
WORKLOADS = {
    load.Workload("16 processes with blocking calls", "processes", 16, warm_up_s=2.0): "",
    # Each is only just busy enough to dial a direct connection, so their handshakes would go on after the warm-up.
    load.Workload("200 processes with blocking calls", "processes", 200, warm_up_s=2.0): NO_DIRECT,
    load.Workload("256 asyncio tasks in one process", "tasks", 256, warm_up_s=1.0): "",
}
"""The client of each workload."""
BUILDS = {ThreeNodes.name: "Pure Python", ThreeNodesCompiled.name: "Compiled"}
CPU = "leader_cpu_us"


def require_compiled_build() -> None:
    if not is_current(COMPILED):
        sys.exit("The compiled build is missing, out of date or for another Python. Run `make compiled`.")


def measure(nodes: ThreeNodes, client: str, workload: load.Workload, seconds: float) -> dict[str, float]:
    """Return the statistics of one run, with the leader's µs of CPU time per pair."""
    term, leader = nodes.term(), nodes.leader()
    if leader is not None:
        stats = load.measure(nodes, client, workload, seconds, leader_pid=nodes.pids()[leader])
        if nodes.term() == term:
            return stats
    raise RuntimeError(
        "the nodes held an election, so no one node did all the work; repeat on an idle machine"
    )


def run(results: Results, rounds: int, seconds: float) -> None:
    """Run each workload on both builds, in reversed order every other round."""
    with ThreeNodes() as pure, ThreeNodesCompiled() as compiled:
        for index in range(rounds):
            for workload, client in WORKLOADS.items():
                for nodes in (compiled, pure) if index % 2 else (pure, compiled):
                    stats = measure(nodes, client, workload, seconds)
                    labels = {"workload": workload.name, "system": nodes.name, "client": client}
                    results.add("runs", PART, labels | {"round": index, "seconds": seconds} | stats)
                    title = f"{index + 1}/{rounds} {workload.name}, {BUILDS[nodes.name]}"
                    print(f"{title}: {stats[CPU]} µs at {stats['rate']:,.0f}/s", flush=True)


def _runs(results: Results) -> dict[str, list[Runs]]:
    """Return each workload's runs on each of `BUILDS`."""
    groups = results.grouped("runs", "part", "workload", "system")
    names = dict.fromkeys(workload for part, workload, _ in groups if part == PART)
    return {name: [groups[PART, name, build] for build in BUILDS] for name in names}


def _titles(unit: str) -> list[str]:
    return [f"{build}, {unit}" for build in BUILDS.values()]


def measured_table(results: Results) -> str:
    rows = []
    for workload, (pure, compiled) in _runs(results).items():
        times = (with_range([run[CPU] for run in runs]) for runs in (pure, compiled))
        rates = (with_range([run["rate"] for run in runs]) for runs in (pure, compiled))
        rows.append([workload, *times, ratio(compiled, pure, CPU), *rates])
    return markdown(["Clients", *_titles("µs"), "Compiled to pure Python", *_titles("pairs/s")], rows)
