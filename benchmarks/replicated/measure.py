"""The two measurements: speed in alternating rounds, and the pause after the leader fails."""

import contextlib
import itertools
import statistics
import time
from collections.abc import Iterator, Sequence

from benchmarks.native.worker import Worker
from benchmarks.replicated import plan
from benchmarks.replicated.plan import FULL, LOADS, Entrant, Load
from benchmarks.results import Results
from benchmarks.support import jvm
from benchmarks.support.delayed_network import DelayedNetwork, one_ms_apart
from benchmarks.systems.processes import cpu_ns
from benchmarks.systems.system import LEASE_S, System

LEAD_IN_S = 0.5
"""Not measured, because threads that were idle must start again. New keys first get a whole run, as their warm-up."""
WARM_UP_TURNS = 40
LEVEL_GAIN, LEVEL_COMPILING = 1.03, 0.1
"""A warm system's rate rises by less than this factor, and its compilers use less than this share of a core."""


@contextlib.contextmanager
def started(
    entrant: Entrant, network: DelayedNetwork, *, for_fault: bool = False
) -> Iterator[tuple[System, Worker]]:
    with entrant.system(network.servers, network.prefix, entrant.server_options) as system:
        addresses = list(system.addresses)
        if not entrant.finds_leader:
            leader = addresses.pop(system.leader())
            addresses = addresses if for_fault else [leader]
        settings = {"client": entrant.client, "addrs": addresses, "token": getattr(system, "token", "")}
        settings |= {"lease_ms": LEASE_S * 1000, **command(plan.BUSY_KEY if for_fault else FULL)}
        options = (*plan.HEAP, *entrant.client_options, *([plan.QUICK_START] if for_fault else []))
        with contextlib.closing(Worker(jvm.command(jvm.WORKER, *options), settings)) as worker:
            yield system, worker


def command(load: Load, groups: int = 1) -> dict[str, object]:
    keys = [
        f"key{n % load.keys}" + (f"@group{n % groups}" if groups > 1 else "") for n in range(load.callers)
    ]
    return {"keys": keys, "hold_ms": load.hold_ms, "new_keys": load.new_keys}


def warm_up(entrant: Entrant, system: System, worker: Worker) -> float:
    """Run the loads in turns until the rate is level, and return the seconds that this took."""
    began, rates, pids = time.monotonic(), [], [*system.pids(), worker.pid]
    for _ in range(WARM_UP_TURNS):
        turn_began, compiled_s = time.monotonic(), jvm.compiling_s(pids)
        for load in (each for each in entrant.loads if not each.new_keys):
            worker.begin(seconds=1, **command(load, min(entrant.groups[-1], load.keys)))
            worker.result()
        rates.append(worker.measure(5, **command(FULL))["rate"])
        compiling = (jvm.compiling_s(pids) - compiled_s) / (time.monotonic() - turn_began)
        print(f"{entrant.title} warms up: {rates[-1]:,.0f}/s, compiling {compiling:.0%}", flush=True)
        if (
            len(rates) >= 4
            and sum(rates[-2:]) < LEVEL_GAIN * sum(rates[-4:-2])
            and compiling < LEVEL_COMPILING
        ):
            return time.monotonic() - began
    raise RuntimeError(f"the rate of {entrant.title} did not become level; repeat on an idle machine")


def one_run(system: System, worker: Worker, load: Load, groups: int, seconds: float) -> dict[str, float]:
    """Return the worker's statistics, and the CPU time that all servers together use for a pair."""
    before_ns = cpu_ns(system.pids())
    stats = worker.measure(seconds, **command(load, groups))
    used_ns = cpu_ns(system.pids()) - before_ns
    # The servers also serve each caller's last pair, which ends too late for the rate.
    pairs = stats["rate"] * seconds + load.callers
    return stats | {"server_cpu_us": round(used_ns / pairs / 1000, 1)}


def speed(
    results: Results, rounds: int, seconds: float, entrants: Sequence[Entrant] = plan.FOR_SPEED
) -> None:
    """Measure every entrant once in each round of a load, in reversed order every other round."""
    results.versions[plan.SPEED] = jvm.versions("jetcd-core", "zookeeper", "curator-recipes", "hazelcast")
    warm = rounds > 1  # A single round only checks that the benchmark runs.
    with one_ms_apart() as network, contextlib.ExitStack() as stack:
        running = {each: stack.enter_context(started(each, network)) for each in entrants}
        warm_up_s = {each: round(warm_up(each, *running[each])) if warm else 0 for each in entrants}
        for load, number in itertools.product(LOADS, range(rounds)):
            chosen = [each for each in entrants if load in each.loads]
            turns = [(each, groups) for each in chosen for groups in each.groups if groups <= load.keys]
            for entrant, groups in turns[:: -1 if number % 2 else 1]:
                system, worker = running[entrant]
                worker.begin(
                    seconds=seconds if load.new_keys and not number else LEAD_IN_S, **command(load, groups)
                )
                worker.result()
                with network.pinging() as pings:
                    stats = one_run(system, worker, load, groups, seconds)
                labels = {"workload": load.title, "system": entrant.title}
                labels |= {"groups": groups, "round": number, "seconds": seconds}
                stats |= {"warm_up_s": warm_up_s[entrant], "ping_us": round(statistics.median(pings) * 1e6)}
                results.add(plan.SPEED, plan.SPEED, labels | stats)
                print(
                    f"{number + 1}/{rounds} {load.title}, {entrant.title}: {stats['rate']:,.0f}/s", flush=True
                )


def pause_s(entrant: Entrant, fault: str, network: DelayedNetwork) -> float:
    """Fail the leader of a new cluster, and return the longest time between two grants of a busy key."""
    network.silence(None)
    with started(entrant, network, for_fault=True) as (system, worker):
        worker.measure(2, **command(plan.BUSY_KEY))
        leader = system.leader()
        # Each caller ends only after its grant, so the run outlasts a longer pause.
        worker.begin(seconds=2.5, **command(plan.BUSY_KEY))
        time.sleep(0.5)
        if fault == plan.CRASH:
            system.processes[leader].kill()
        else:
            network.silence(system.hosts[leader])
        return round(worker.result()["gap_s"], 4)


def pauses(results: Results, rounds: int, entrants: Sequence[Entrant] = plan.WITH_SHORT_TIMERS) -> None:
    with one_ms_apart() as network:
        for number, fault, entrant in itertools.product(range(rounds), plan.FAULTS, entrants):
            gap_s = pause_s(entrant, fault, network)
            results.add(
                "gaps",
                plan.PAUSES,
                {"fault": fault, "system": entrant.title, "round": number, "gap_s": gap_s},
            )
            print(f"{number + 1}/{rounds} {fault}, {entrant.title}: {gap_s:.2f} s", flush=True)
