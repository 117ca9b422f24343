"""The tables of docs/performance/rush.md."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from benchmarks.figure import markdown, number, with_range
from benchmarks.results import Results
from benchmarks.rush import plan
from benchmarks.systems.ours import ThreeNodes
from benchmarks.systems.postgres import Postgres

Runs = list[dict[str, Any]]
ON_SCHEDULE_PERCENT = 95


def grouped(results: Results, part: str, *fields: str) -> dict[tuple[Any, ...], Runs]:
    return {
        key[1:]: runs for key, runs in results.grouped("rushes", "part", *fields).items() if key[0] == part
    }


def _shortfall(runs: Runs) -> str:
    """Say so if the load generator did not deliver the planned load."""
    arrived = min(run["arrived_percent"] for run in runs)
    return f"; only {arrived:.0f} % arrived" if arrived < ON_SCHEDULE_PERCENT else ""


def _sales(runs: Runs) -> str:
    return with_range([run["sales_per_s"] for run in runs]) + _shortfall(runs)


def _ratio(runs: Runs, baseline: Runs) -> str:
    pairs = [(run["sales_per_s"], other["sales_per_s"]) for run, other in zip(runs, baseline, strict=True)]
    if not all(other for _, other in pairs):
        return "undefined"
    return with_range([one / other for one, other in pairs], "{:.2f}".format)


def peers(results: Results) -> str:
    runs = grouped(results, plan.PEERS, "rate", "system")
    rows = [
        [
            f"{rate:,}",
            *(_sales(runs[rate, system.name]) for system in plan.CHART_SYSTEMS),
            _ratio(runs[rate, ThreeNodes.name], runs[rate, Postgres.name]),
        ]
        for (rate,) in grouped(results, plan.PEERS, "rate")
    ]
    titles = (system.title for system in plan.CHART_SYSTEMS)
    return markdown(["Buyers/s", *titles, "ticketing to PostgreSQL"], rows)


def clients(results: Results) -> str:
    runs = grouped(results, plan.CLIENTS, "client", "wait_s")
    waits_s = sorted({wait_s for _, wait_s in runs} - {plan.CALM.wait_s})
    rows = []
    for client in plan.ALL_CLIENTS:
        if calm := runs.get((client.name, plan.CALM.wait_s)):
            rushes = [runs[client.name, wait_s] for wait_s in waits_s]
            unused = max(run["unused_percent"] for rush in rushes for run in rush)
            shares = (_ratio(rush, calm) + _shortfall(rush) for rush in rushes)
            rows.append([client.title, _sales(calm), f"{rushes[0][0]['rate']:,}", *shares, number(unused)])
    titles = (f"Share, wait {wait_s:g} s" for wait_s in waits_s)
    return markdown(["Client", "Calm sales/s", "Buyers/s", *titles, "Unused grants, %"], rows)


def cpu(results: Results) -> str:
    """Try-acquires leave no queue behind, so all their CPU time falls into the rush itself."""
    runs = grouped(results, plan.CLIENTS, "client", "wait_s")
    warm_up_s, cores = plan.Load(0, 0).warm_up_s, "{:.2f}".format
    rows = [
        [
            client.title,
            with_range([run["client_cpu_us"] for run in rush]),
            with_range([run["client_cpu_us"] * run["rate"] / 1e6 for run in rush], cores),
            with_range([run["server_cpu_s"] / (warm_up_s + run["seconds"]) for run in rush], cores),
        ]
        for client in plan.ALL_CLIENTS
        if (rush := runs.get((client.name, 0)))
    ]
    return markdown(["Client", "CPU per buyer, µs", "Cores for the buyers", "Cores for the nodes"], rows)


def free_keys(results: Results) -> str:
    rows = []
    for runs in grouped(results, plan.FREE_KEYS, "round").values():
        peak = max(runs, key=lambda run: run["sales_per_s"])
        rows += [
            [
                f"{run['rate']:,}",
                _sales([run]),
                _ratio([run], [peak]),
                f"{run['timeout']:,}",
                f"{run['busy']:,}",
                number(run["busy_p99_ms"]) if run["busy"] else "",
            ]
            for run in sorted(runs, key=lambda run: run["rate"])
        ]
    titles = ["Buyers/s", "Sales/s", "Share of the peak", "Timed out", "Refused", "p99 time to a refusal, ms"]
    return markdown(titles, rows)


def crash(results: Results) -> str:
    runs = grouped(results, plan.CRASH, "rate", "wait_s")
    rows = [[f"{rate:,}", f"{wait_s:g}", _sales(each)] for (rate, wait_s), each in runs.items()]
    return markdown(["Buyers/s", "Wait, s", "Sales/s"], rows)


def side_effects(results: Results) -> str:
    """Add up all of ticketing's rushes of each kind."""
    kinds = {plan.FREE_KEYS: "Free keys", plan.CRASH: "Leader killed"}
    columns: dict[str, Runs] = {}
    for (part, system), runs in results.grouped("rushes", "part", "system").items():
        if system == ThreeNodes.name:
            columns.setdefault(kinds.get(part, "4 seats"), []).extend(runs)

    def total(*names: str) -> Callable[[Runs], float]:
        return lambda runs: sum(run[name] for run in runs for name in names)

    lines = {
        "Buyers": total("served", "timeout", "busy", "unavailable", "other_errors"),
        "Buyers told of an outage": total("unavailable"),
        "Buyers with another error, such as a lost lease": total("other_errors"),
        "Elections": total("elections"),
        "Leases that the bystander lost": total("leases_lost"),
        "Failed calls of the bystander": total("bystander_errors"),
        "Its longest wait for a free key, ms": lambda runs: max(run["bystander_max_ms"] for run in runs),
        "Longest time from the last buyer's deadline to the last answer, ms": lambda runs: max(
            0, *(run["last_answer_ms"] - run["wait_s"] * 1000 for run in runs)
        ),
    }
    rows = [[title, *(f"{value(runs):,.0f}" for runs in columns.values())] for title, value in lines.items()]
    return markdown(["Measurement", *columns], rows if columns else [])


BY_PART = {plan.PEERS: peers, plan.CLIENTS: clients, plan.FREE_KEYS: free_keys, plan.CRASH: crash}
