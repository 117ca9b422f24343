"""The tables of benchmarks/tables/rush.md."""

import math
from collections.abc import Callable
from functools import partial
from typing import Any

from benchmarks.figure import Runs, markdown, number, with_range
from benchmarks.results import Results
from benchmarks.rush import plan
from benchmarks.systems.ours import ThreeNodes, ThreeNodesLimited

ON_SCHEDULE_PERCENT = 95
TITLES = {system.name: system.title for system in plan.CHART_SYSTEMS}
_hundredths = partial(with_range, show="{:.2f}".format)


def grouped(results: Results, part: str, *fields: str) -> dict[tuple[Any, ...], Runs]:
    groups = results.grouped("rushes", "part", *fields)
    return {key[1:]: runs for key, runs in groups.items() if key[0] == part}


def _sales(runs: Runs) -> str:
    """Also say if the load generator did not deliver the planned load."""
    arrived = min(run["arrived_percent"] for run in runs)
    shortfall = f"; only {arrived:.0f} % arrived" if arrived < ON_SCHEDULE_PERCENT else ""
    return with_range([run["sales_per_s"] for run in runs]) + shortfall


def _buyers_cores(runs: Runs) -> str:
    return _hundredths([run["client_cpu_us"] * run["rate"] * run["arrived_percent"] / 1e8 for run in runs])


def peers(results: Results) -> str:
    rows = []
    for (rate, system, workers), runs in grouped(results, plan.PEERS, "rate", "system", "workers").items():
        cells = _sales(runs), with_range([run["first_second"] for run in runs]), _buyers_cores(runs)
        rows.append([f"{rate:,}", TITLES[system], str(workers), *cells])
    titles = ["Buyers/s", "System", "Workers", "Sales/s", "Sales in the first second", "Cores for the buyers"]
    return markdown(titles, rows)


def clients(results: Results) -> str:
    groups, rows = grouped(results, plan.CLIENTS, "client", "wait_s", "max_waiting"), []
    titles = {client.name: client.title for client in plan.ALL_CLIENTS}
    for (client, wait_s, limit), runs in groups.items():
        load = titles[client], f"{runs[0]['rate']:,}", f"{wait_s:g}", str(limit or "none")
        pairs = zip(runs, groups[client, plan.CALM.wait_s, 0], strict=True)
        share = _hundredths([run["sales_per_s"] / (calm["sales_per_s"] or math.nan) for run, calm in pairs])
        nodes = _hundredths([run["server_cpu_s"] / run["seconds"] for run in runs])
        unused = number(max(run["unused_percent"] for run in runs))
        rows.append([*load, _sales(runs), share, _buyers_cores(runs), nodes, unused])
    costs = "Cores for the buyers", "Cores for the nodes", "Unused grants, %"
    return markdown(["Client", "Buyers/s", "Wait, s", "Limit", "Sales/s", "Share", *costs], rows)


def crash(results: Results) -> str:
    runs = grouped(results, plan.CRASH, "rate", "wait_s")
    rows = [[f"{rate:,}", f"{wait_s:g}", _sales(each)] for (rate, wait_s), each in runs.items()]
    return markdown(["Buyers/s", "Wait, s", "Sales/s"], rows)


def side_effects(results: Results) -> str:
    """Add up all of ticketing's rushes of each kind."""
    columns: dict[str, Runs] = {}
    for (part, system), runs in results.grouped("rushes", "part", "system").items():
        if system in (ThreeNodes.name, ThreeNodesLimited.name):
            columns.setdefault("Leader killed" if part == plan.CRASH else "No fault", []).extend(runs)

    def total(*names: str) -> Callable[[Runs], float]:
        return lambda runs: sum(run[name] for run in runs for name in names)

    lines = {
        "Buyers": total("served", "timeout", "busy", "unavailable", "other_errors"),
        "Buyers refused as busy": total("busy"),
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


BY_PART = {plan.PEERS: peers, plan.CLIENTS: clients, plan.CRASH: crash}
